//! [`Entries`]: a typed subscription to the children of a directory, or to one key.
//!
//! A watch only wakes the subscriber. Each batch is the difference between the node that the subscriber saw
//! last and the current node. The two share everything that has not changed, so comparing them is cheap.

use std::fmt;
use std::sync::Arc;
use std::task::Waker;

use serde::de::DeserializeOwned;

use super::convert::de::read_entry;
use super::convert::names;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::{Children, Node};
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::Store;
use crate::store::receiver::{NoItem, receiver, take_signal};

/// A subscription to typed entries, from [`Table::watch`](crate::Table::watch), [`Store::watch_entries`] or
/// [`Store::watch_entry`].
///
/// The first batch is the current content, even if that is empty. Each later batch has the entries that differ
/// from what you have received, sorted by key. A batch never contains half a transaction. A slow subscriber
/// skips intermediate values, so use [`Table::changes`](crate::Table::changes) or a [`Watch`] if you need each change. Neither a TTL renewal nor a write
/// of the same bytes is a change.
///
/// The subscription does not keep the store open. If the store closes, or its member stops, you receive the
/// final state, and then the subscription ends.
///
/// A member or mirror that is cut off from its cluster is silent. To find out, call [`Store::latest`]. If that
/// succeeds, [`Entries::try_recv`] brings you up to date.
///
/// A subscription has no thread and no queue. It keeps the version of the directory that you received last, so
/// values that were replaced since then stay in memory until you receive the next batch.
#[must_use = "dropping it ends the subscription"]
pub struct Entries<T> {
    watch: Watch,
    scope: EntryScope,
    read: Arc<ReadEntry<T>>,
    /// The watched node at `index`. The subscriber has received all of it, once `has_started`.
    node: Option<Node>,
    index: Index,
    has_started: bool,
}

pub(super) type ReadEntry<T> = dyn Fn(&Node) -> Result<T, Error> + Send + Sync;

/// Which nodes are the entries of a subscription.
#[derive(Clone, Copy)]
pub(super) enum EntryScope {
    /// Each visible child of the watched directory.
    Children,
    /// Those children whose names are encoded as a table encodes them, so that no two have the same name.
    Table,
    /// The watched node itself.
    Key,
}

impl EntryScope {
    /// Whether a visible node with this `name` can be an entry.
    pub(super) fn includes(self, name: &str) -> bool {
        match self {
            Self::Children | Self::Key => true,
            Self::Table => names::normalize(name) == name,
        }
    }
}

/// The new state of one entry, from [`Entries`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Entry<T> {
    /// Key of the entry's file or directory.
    pub key: Key,
    /// Last part of the key, percent-decoded like a map key in [`Node::deserialize`].
    pub name: String,
    /// The value, `None` if the entry does not exist, or [`Error::Unreadable`].
    pub value: Result<Option<T>, Error>,
}

/// # Watch keys as a type
impl Store {
    /// Subscribes to the children of `dir`. Each is read by [`Node::deserialize`], so it can be a value or a
    /// directory. Hidden nodes are ignored. While `dir` is missing or is a file, it has no entries.
    ///
    /// If your application also writes the entries, or looks them up by name, use [`Store::table`].
    ///
    /// # Errors
    ///
    /// The errors of [`WatchBuilder::start`](crate::WatchBuilder::start).
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let mut ports = store.watch_entries::<u16>("/ports")?;
    /// assert!(ports.recv().unwrap().is_empty());
    ///
    /// store.txn().set("/ports/api", 80).set("/ports/web", "http").commit()?;
    /// let batch = ports.recv().unwrap();
    /// assert!(matches!(batch[0].value, Ok(Some(80))) && batch[1].value.is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn watch_entries<T: DeserializeOwned>(&self, dir: impl AsRef<str>) -> Result<Entries<T>, Error> {
        Entries::start(self, dir.as_ref(), EntryScope::Children, Arc::new(|node| read_entry(node)))
    }

    /// Subscribes to the file or directory at `key` as one value. Each batch has exactly one entry, so the first
    /// batch also reports a missing key.
    ///
    /// # Errors
    ///
    /// The errors of [`WatchBuilder::start`](crate::WatchBuilder::start).
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let mut port = store.watch_entry::<u16>("/port")?;
    /// assert!(matches!(port.recv().unwrap()[0].value, Ok(None)));
    ///
    /// store.set("/port", 80)?;
    /// assert!(matches!(port.recv().unwrap()[0].value, Ok(Some(80))));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn watch_entry<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Entries<T>, Error> {
        Entries::start(self, key.as_ref(), EntryScope::Key, Arc::new(|node| read_entry(node)))
    }

    /// Like [`Store::watch_entries`], but reads each entry with `read`, on the thread that receives the batch.
    /// For values in JSON, pass `|node| serde_json::from_slice(node.value())`.
    ///
    /// # Errors
    ///
    /// The errors of [`WatchBuilder::start`](crate::WatchBuilder::start).
    pub fn watch_entries_with<T, E: fmt::Display>(
        &self,
        dir: impl AsRef<str>,
        read: impl Fn(&Node) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Entries<T>, Error> {
        Entries::start(self, dir.as_ref(), EntryScope::Children, custom_reader(read))
    }

    /// Like [`Store::watch_entry`], but reads the entry with `read`: see [`Store::watch_entries_with`].
    ///
    /// # Errors
    ///
    /// The errors of [`WatchBuilder::start`](crate::WatchBuilder::start).
    pub fn watch_entry_with<T, E: fmt::Display>(
        &self,
        key: impl AsRef<str>,
        read: impl Fn(&Node) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Entries<T>, Error> {
        Entries::start(self, key.as_ref(), EntryScope::Key, custom_reader(read))
    }
}

/// Wraps the application's `read`, so that its errors name the entry's key.
fn custom_reader<T, E: fmt::Display>(
    read: impl Fn(&Node) -> Result<T, E> + Send + Sync + 'static,
) -> Arc<ReadEntry<T>> {
    Arc::new(move |node| {
        read(node).map_err(|error| Error::Unreadable { key: node.key().clone(), reason: error.to_string() })
    })
}

receiver! {
    impl[T] Entries<T> {
        type Item = Vec<Entry<T>>;
        type IntoIter = EntriesIter;

        /// Waits for the next batch. The first call returns at once. Returns `None` after the final state.
        fn recv;

        /// The batch includes each write of this store that has returned.
        fn try_recv;
    }
}

impl<T> Entries<T> {
    pub(super) fn start(
        store: &Store,
        key: &str,
        scope: EntryScope,
        read: Arc<ReadEntry<T>>,
    ) -> Result<Self, Error> {
        // Writing a hidden key can create a visible directory above it.
        let watch = store.watch(key).recursive().hidden().signal().start()?;
        // If the store has closed already, it leaves no final content to this watch. So read the node now.
        let (index, node) = watch.content().ok_or(Error::Closed)?;
        Ok(Self { watch, scope, read, node, index, has_started: false })
    }

    /// An index at which the store contained exactly what you have received. Call this after the first batch.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    fn next_item(&mut self, waker: Option<&Waker>) -> Result<Vec<Entry<T>>, NoItem> {
        let no_item = take_signal(&self.watch, waker);
        self.next_batch().ok_or(no_item)
    }

    /// Reads the entries that have changed. Returns `None` if there is nothing to report.
    fn next_batch(&mut self) -> Option<Vec<Entry<T>>> {
        let (index, node) = match self.watch.content() {
            Some((index, node)) if index >= self.index => (index, node),
            // The store is gone, and has left nothing newer.
            _ => (self.index, self.node.clone()),
        };
        let before = if self.has_started { self.node.as_ref() } else { None };
        let after = node.as_ref();

        let batch = match self.scope {
            EntryScope::Children | EntryScope::Table => {
                let empty = Children::default();
                let before = before.and_then(Node::entries).unwrap_or(&empty);
                let after = after.and_then(Node::entries).unwrap_or(&empty);
                changed_children(before, after)
                    .filter(|(key, _)| self.scope.includes(key.name()))
                    .map(|(key, node)| self.entry(key, node))
                    .collect()
            }
            EntryScope::Key if self.has_started && has_same_content(before, after) => Vec::new(),
            EntryScope::Key => vec![self.entry(self.watch.key(), after)],
        };

        // This comes last, so that a panic in the application's reader loses no change.
        let is_due = !self.has_started || !batch.is_empty();
        self.index = index;
        self.node = node;
        self.has_started = true;
        is_due.then_some(batch)
    }

    fn entry(&self, key: &Key, node: Option<&Node>) -> Entry<T> {
        let name = names::decode(key.name()).into_owned();
        Entry { key: key.clone(), name, value: node.map(&*self.read).transpose() }
    }
}

/// Returns the key and the new node of each visible child whose content differs.
pub(super) fn changed_children<'a>(
    before: &'a Children<Node>,
    after: &'a Children<Node>,
) -> impl Iterator<Item = (&'a Key, Option<&'a Node>)> {
    before.differences(after).filter_map(|(before, after)| {
        let node = after.or(before)?;
        if has_same_content(before, after) || node.is_hidden() { None } else { Some((node.key(), after)) }
    })
}

/// Compares names and values, but neither indexes, TTLs nor hidden children. The depth of the recursion is
/// bounded by `KEY_PARTS_MAX`.
fn has_same_content(before: Option<&Node>, after: Option<&Node>) -> bool {
    let (Some(before), Some(after)) = (before, after) else { return before.is_none() && after.is_none() };
    if before.is_same(after) {
        return true;
    }
    match (before.entries(), after.entries()) {
        (Some(before), Some(after)) => changed_children(before, after).next().is_none(),
        (None, None) => before.value() == after.value(),
        _ => false,
    }
}

impl<T> fmt::Debug for Entries<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").field("key", self.watch.key()).finish_non_exhaustive()
    }
}
