//! [`Changes`]: each change of a table, with its old and its new value.
//!
//! The store records a [version](crate::state::replica::versions) of the table's directory after each command. The
//! changes are the differences between successive versions. A watch only wakes the subscriber.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::task::Waker;

use super::iter::EntryReader;
use super::{Table, TableIter};
use crate::base::model::ids::Index;
use crate::base::node::{Children, Node};
use crate::error::Error;
use crate::state::replica::versions::{FellBehind, Version, VersionQueue};
use crate::state::watch::{Watch, WatchedTree};
use crate::store::receiver::{NoItem, receiver, take_signal};
use crate::typed::convert::names;
use crate::typed::entries::{EntryScope, changed_children};

/// A subscription to each change of a table, from [`Table::changes`].
///
/// The first event is a [`Resync`](TableEvent::Resync) with the entries at the start. Then each transaction follows with
/// one [`Change`](TableEvent::Change) per entry, so the old value is always the one that you received last. Neither a TTL
/// renewal nor a write of the same value is a change.
///
/// Writers never wait for a subscriber. One that is 4,096 transactions or 32 MiB behind gets another `Resync`, and so
/// does one whose store has needed a new copy of the data. When a mirror has reconnected, the transactions that it has
/// missed arrive as one.
///
/// The subscription has no thread, and does not keep the store open. It ends after the store's last change.
#[must_use = "dropping it ends the subscription"]
#[doc(alias = "TableChanges")]
pub struct Changes<T> {
    reader: EntryReader<T>,
    watch: Watch,
    versions: Arc<VersionQueue>,
    /// What the subscriber has once it has received the events that are due.
    current: Version,
    is_resync_due: bool,
    /// The old and the new node of each change that is due.
    due: VecDeque<(Option<Node>, Option<Node>)>,
}

/// An event of [`Changes`].
#[derive(Debug)]
pub enum TableEvent<T> {
    /// An entry was inserted, updated or removed, or has expired.
    #[non_exhaustive]
    Change {
        /// The name of the entry.
        name: String,
        /// The store's index after the transaction. All changes of a transaction have the same.
        index: Index,
        /// The value before, `None` if the entry is new, or [`Error::Unreadable`].
        old: Result<Option<T>, Error>,
        /// The value after, `None` if the entry is gone, or [`Error::Unreadable`].
        new: Result<Option<T>, Error>,
        /// Whether this change completes its transaction. Until then, the next event is ready at once.
        is_last: bool,
    },
    /// All entries. They replace whatever you have received before.
    Resync(TableIter<T>),
}

impl<T> Table<T> {
    /// Subscribes to each change, with its old and its new value. If you only need the current values,
    /// [`Table::watch`] is cheaper.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::watch_entries`](crate::Store::watch_entries).
    ///
    /// ```
    /// use spinney::TableEvent;
    ///
    /// let sizes = spinney::Store::in_memory().table::<u64>("/sizes")?;
    /// let mut changes = sizes.changes()?;
    /// sizes.insert("a", &5).wait()?;
    /// sizes.insert("a", &3).wait()?;
    ///
    /// let mut total = 0;
    /// while let Ok(event) = changes.try_recv() {
    ///     total = match event {
    ///         TableEvent::Change { old, new, .. } => total - old?.unwrap_or(0) + new?.unwrap_or(0),
    ///         TableEvent::Resync(all) => all.map(|entry| entry.map(|(_, size)| size)).sum::<Result<_, _>>()?,
    ///     };
    /// }
    /// assert_eq!(total, 3);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "events", alias = "subscribe")]
    pub fn changes(&self) -> Result<Changes<T>, Error> {
        self.store.engine().check_process()?;
        self.store.engine().check_has_data()?;
        let watch = self.store.watch(&self.dir).recursive().hidden().signal().start()?;
        let state = self.store.engine().state();
        let versions = state.versions.subscribe(&self.dir);
        let current = state.content(&self.dir);
        Ok(Changes {
            reader: EntryReader::of(self),
            watch,
            versions,
            current,
            is_resync_due: true,
            due: VecDeque::new(),
        })
    }
}

receiver! {
    impl[T] Changes<T> {
        type Item = TableEvent<T>;
        type IntoIter = ChangesIter;

        /// Waits for the next event. Returns `None` after the store's last change.
        fn recv;

        /// The events of each write of this store that has returned are ready.
        fn try_recv;
    }
}

impl<T> Changes<T> {
    fn next_item(&mut self, waker: Option<&Waker>) -> Result<TableEvent<T>, NoItem> {
        if let Some(event) = self.next_event() {
            return Ok(event);
        }

        let no_item = take_signal(&self.watch, waker);
        self.next_event().ok_or(no_item)
    }

    fn next_event(&mut self) -> Option<TableEvent<T>> {
        while !self.is_resync_due && self.due.is_empty() {
            match self.versions.pop() {
                Ok(version) => self.advance(version?),
                Err(FellBehind) => {
                    self.current = self.watch.content()?;
                    self.is_resync_due = true;
                }
            }
        }

        let (index, dir) = &self.current;
        if std::mem::take(&mut self.is_resync_due) {
            let entries = TableIter::new(self.reader.clone(), dir.clone().filter(Node::is_dir), *index, &..);
            return Some(TableEvent::Resync(entries.expect("only a file has no entries")));
        }

        let (old, new) = self.due.pop_front()?;
        Some(TableEvent::Change {
            name: names::decode(new.as_ref().or(old.as_ref())?.name()).into_owned(),
            index: *index,
            old: old.as_ref().map(&*self.reader.read).transpose(),
            new: new.as_ref().map(&*self.reader.read).transpose(),
            is_last: self.due.is_empty(),
        })
    }

    fn advance(&mut self, version: Version) {
        if version.0 <= self.current.0 {
            return;
        }
        let empty = Children::default();
        let [before, after] =
            [&self.current, &version].map(|(_, dir)| dir.as_ref().and_then(Node::entries).unwrap_or(&empty));
        let changed =
            changed_children(before, after).filter(|(key, _)| EntryScope::Table.includes(key.name()));
        self.due.extend(changed.map(|(key, new)| (before.get(key.name()).cloned(), new.cloned())));
        self.current = version;
    }
}

impl<T> Drop for Changes<T> {
    fn drop(&mut self) {
        // A forked child may find the lock taken forever.
        if let Some(store) = self.reader.store.upgrade_in_background()
            && store.engine().check_process().is_ok()
        {
            store.engine().state().versions.unsubscribe(self.watch.key(), &self.versions);
        }
    }
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("dir", self.watch.key()).finish_non_exhaustive()
    }
}
