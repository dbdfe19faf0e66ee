//! [`Live::update`]: edits settings as a Rust value, and writes only what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use super::directory;
use super::guard::Guard;
use super::live::{Live, Shared};
use super::read_error::DUPLICATE;
use super::ser::{self, Content};
use super::write::{self, Changes};
use crate::engine::VERSION_WITH_UNCHANGED;
use crate::error::Error;
use crate::key::{self, Key};
use crate::node::Node;
use crate::store::{Store, Transaction, View, Waiter};
use crate::types::Index;

/// Maximum number of tries without an effect on other writers. If they were faster each time, those of this member
/// have to wait for the update.
const FREE_TRIES_MAX: usize = 10;

/// Content of a directory by name.
type Children = BTreeMap<String, Content>;

impl<T: Send + Sync + 'static> Live<T> {
    /// Edits the value, and writes the keys that `edit` has changed in one transaction. So defaults, and the
    /// values of environment variables and the file, stay out of the store. Returns the index of the store
    /// with the change; the new value is in force here by then.
    ///
    /// If another writer changes the directory at the same time, `edit` runs again on the new value. While
    /// members run an earlier version, this holds only for the keys that `edit` changes.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if the result does not pass the check, if an environment variable replaces a
    ///   changed key on this member, or if the file below the store has a key that `edit` deletes. Nothing is
    ///   written then.
    /// - [`Error::Busy`] if writers at other members of the cluster were faster a thousand times.
    /// - Those of [`Transaction::commit`](crate::Transaction::commit).
    ///
    /// ```
    /// use std::collections::BTreeMap;
    ///
    /// let store = spinney::Store::in_memory();
    /// let limits = store.settings::<BTreeMap<String, u32>>("/limits").start().wait()?;
    /// limits.update(|limits| { limits.insert("free".to_owned(), 100); }).wait()?;
    /// assert_eq!(store.get("/limits/free")?.text(), Some("100"));
    /// assert_eq!(limits.load()["free"], 100);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn update(&self, edit: impl Fn(&mut T) + Send + 'static) -> Waiter<Index>
    where
        T: Serialize + Clone,
    {
        let shared = Arc::clone(&self.0);
        Waiter::new(async move {
            // The edit must see all writes that were done before the call. Otherwise, it could find nothing to
            // change in an old value.
            shared.store.upgrade().ok_or(Error::Closed)?.latest().await?;
            for _ in 0..FREE_TRIES_MAX {
                let store = shared.store.upgrade().ok_or(Error::Closed)?;
                let view = store.view();
                let Some(transaction) = shared.edited(&store, &view, &edit)? else { return Ok(view.index()) };
                match transaction.submit().await {
                    Ok(_) => return Ok(shared.apply_newest(&store)),
                    Err(Error::CompareFailed { .. } | Error::NotUpgraded { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let turns = Arc::new(Guard::take_turns(&store, shared.dir.clone())?);
            let (caller, editor) = (Arc::downgrade(&turns), Arc::clone(&shared));
            let written = store.engine().submit_prepared::<()>(move || {
                if caller.strong_count() == 0 {
                    // It does not wait any more.
                    return Ok(None);
                }
                let store = editor.store.upgrade().ok_or(Error::Closed)?;
                editor.edited(&store, &store.view(), &edit)?.map(Transaction::into_command).transpose()
            });
            written.await?;
            drop(turns);
            Ok(shared.apply_newest(&store))
        })
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Returns the transaction that writes what `edit` changes in `view`. `None` if it changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the result does not pass the check.
    fn edited<'a>(
        &self,
        store: &'a Store,
        view: &View,
        edit: &impl Fn(&mut T),
    ) -> Result<Option<Transaction<'a>>, Error>
    where
        T: Serialize + Clone,
    {
        let mut changes = self.changes(view, edit)?;
        let is_strict = store.engine().knows_version(VERSION_WITH_UNCHANGED);
        let transaction = |changes: &Changes| changes.add_to(store.txn(), &self.dir, view, is_strict);
        while let Some(root) = transaction(&changes).preview() {
            match self.check(&root, view.index()) {
                Err(Error::Refused { key, reason }) if reason == DUPLICATE => {
                    let is_solved = |changes: &Changes| {
                        let result =
                            transaction(changes).preview().map(|root| self.check(&root, view.index()));
                        !matches!(result, Some(Err(Error::Refused { key: other, reason }))
                            if other == key && reason == DUPLICATE)
                    };
                    if !changes.remove_former_name(&key, &root, is_solved) {
                        return Err(Error::Refused { key, reason });
                    }
                }
                result => {
                    result?;
                    break;
                }
            }
        }
        Ok((!changes.is_empty()).then(|| transaction(&changes)))
    }

    /// Puts the newest values in force, and returns their index.
    fn apply_newest(self: &Arc<Self>, store: &Store) -> Index {
        let view = store.view();
        self.apply(store, &view);
        view.index()
    }
}

impl<T> Shared<T> {
    /// Runs `edit` on the value in `view`, and returns what it has changed. If that value is bad, `edit` runs on
    /// the value in force.
    fn changes(&self, view: &View, edit: impl Fn(&mut T)) -> Result<Changes, Error>
    where
        T: Serialize + Clone,
    {
        let node = self.node(view.root());
        let present = self.reader.snapshot(node.clone(), view.index());
        let before = present.map_or_else(|_| self.current.load().value.clone(), |snapshot| snapshot.value);
        let mut after = before.clone();
        edit(&mut after);
        let content = |value| ser::content(value).map_err(|error| self.refused(&self.dir, error.to_string()));
        let file = self.reader.with_file(&directory::empty(&self.dir));
        let (before, after) = self.without_layers(&self.dir, &file, content(&before)?, content(&after)?)?;
        let mut changes = Changes::default();
        changes.merge(&self.dir, Some(&node), before.as_ref(), after.as_ref())?;
        Ok(changes)
    }

    /// Removes the values from `before` and `after` that have not changed, and that the environment or the
    /// file has. So they are not copied to the store, where all members could read them. `file` has the
    /// values of the file.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] for a change that would have no effect, because of the environment or the file.
    fn without_layers(
        &self,
        key: &Key,
        file: &Node,
        before: Option<Content>,
        after: Option<Content>,
    ) -> Result<(Option<Content>, Option<Content>), Error> {
        let (before, after) = match (before, after) {
            (Some(Content::Directory(before)), Some(Content::Directory(after))) => {
                return self.directory_without_layers(key, file, before, after);
            }
            contents => contents,
        };
        let variable = self.reader.variable_for_whole(key);
        let is_in_file = key::below(key, &self.dir).is_some_and(|path| file.descendant(path).is_some());
        if before == after {
            let is_elsewhere = variable.is_some() || is_in_file;
            return Ok(if is_elsewhere { (None, None) } else { (before, after) });
        }
        let reason = match variable {
            Some(name) => format!("the environment variable {name} replaces this value on this member"),
            None if is_in_file && after.is_none() => {
                let origin = self.reader.origin(&directory::empty(&self.dir), file, key);
                format!("delete this value in the {origin}")
            }
            None => return Ok((before, after)),
        };
        Err(self.refused(key, reason))
    }

    /// Applies [`Shared::without_layers`] to each child. A directory that has no other values is removed, too.
    fn directory_without_layers(
        &self,
        key: &Key,
        file: &Node,
        mut before: Children,
        mut after: Children,
    ) -> Result<(Option<Content>, Option<Content>), Error> {
        let names: BTreeSet<String> = before.keys().chain(after.keys()).cloned().collect();
        for name in &names {
            let (old, new) = (before.remove(name), after.remove(name));
            let (old, new) = self.without_layers(&write::child(key, name)?, file, old, new)?;
            before.extend(old.map(|content| (name.clone(), content)));
            after.extend(new.map(|content| (name.clone(), content)));
        }
        if !names.is_empty() && before.is_empty() && after.is_empty() {
            return Ok((None, None));
        }
        Ok((Some(Content::Directory(before)), Some(Content::Directory(after))))
    }

    /// Checks the settings below `root`, which is not in the store yet.
    fn check(&self, root: &Node, index: Index) -> Result<(), Error> {
        let result = self.reader.snapshot(self.node(root), index);
        result.map(drop).map_err(|problem| Error::Refused { key: problem.key, reason: problem.reason })
    }

    fn refused(&self, key: &Key, reason: String) -> Error {
        Error::Refused { key: key.clone(), reason }
    }
}
