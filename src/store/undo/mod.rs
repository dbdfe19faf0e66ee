//! [`Store::undo`]: takes back one edit, and leaves all other keys alone.
//!
//! An undo is an ordinary transaction with conditions, so a mirror can plan and send it as a member does. This module
//! collects what the history knows about the edit, and [`plan`] compares that with the current tree.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::plan::Undo;
use super::parts::PartWriter;
use super::{Store, View, Waiter, parts};
use crate::base::model::edit::Edit;
use crate::base::model::event::{Change, Effect};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::Retries;
use crate::error::Error;
use crate::state::tree::{Command, Operation, Transaction, removes_directory, undo};

/// A mirror asks its member for this many directories of one parent singly. Beyond that, it asks once for the parent.
#[cfg(feature = "connect")]
const SIBLING_REQUESTS_MAX: usize = 16;

impl Store {
    /// Takes back `edit`, and returns the changes that this made. Only the keys that the edit has touched change,
    /// so later edits of other keys stay. A directory that the edit has created is removed if nothing else is in it.
    ///
    /// The whole edit is undone, even if [`Store::edits`] has listed only a part of its changes. Keys return with their
    /// deadlines, and secrets stay secret. Keys that would have expired by now do not come back, and neither do those of
    /// locks, registrations and leases.
    ///
    /// Each key must still have the value that the edit gave it, whatever has happened in between. So the edits of one key
    /// can be undone from the newest to the oldest.
    ///
    /// [Guards](Store::guard) check the result like any other edit. An undo that exceeds
    /// [`Builder::transaction_bytes`](crate::Builder::transaction_bytes) takes several transactions.
    ///
    /// # Errors
    ///
    /// - [`Error::CompareFailed`] if one of the keys differs from what the edit has left or is kept alive by a process now,
    ///   or if the undo would tear a queue apart, for example because a worker has claimed the task, or its id is in use again. Nothing is written then.
    /// - [`Error::HistoryGone`] if the store no longer remembers the edit.
    /// - [`Error::InvalidRequest`] if the edit is an expiry, if all that it has removed has expired, or if a mirror cannot see all its changes.
    /// - The errors of [`Transaction::commit`](crate::Transaction::commit).
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/port", 80)?;
    /// store.set("/app/port", "http")?;
    /// store.set("/app/name", "web")?;
    ///
    /// let edits = store.edits("/app").wait()?;
    /// store.undo(&edits[1]).wait()?;
    /// assert_eq!(store.get("/app/port")?.text(), Some("80"));
    /// assert_eq!(store.get("/app/name")?.text(), Some("web"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn undo(&self, edit: &Edit) -> Waiter<Vec<Arc<Change>>> {
        self.undo_with_note(edit, "")
    }

    /// Does the same as [`Store::undo`], with a [note](crate::Transaction::note).
    pub fn undo_with_note(&self, edit: &Edit, note: &str) -> Waiter<Vec<Arc<Change>>> {
        let engine = self.engine().clone();
        let bytes_max = engine.config().transaction_bytes;
        self.undo_in_parts(edit.clone(), note.to_owned(), bytes_max, move |command| engine.submit(command))
    }

    /// Like [`Store::undo_with_note`], but passes transactions of at most `bytes_max` to `submit`.
    pub(crate) fn undo_in_parts<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        edit: Edit,
        note: String,
        bytes_max: usize,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        let store = self.clone();
        Waiter::new(async move {
            store.limits().note(&note)?;

            let mut writer = PartWriter::new(submit);
            let mut retries = Retries::default();
            loop {
                let view = store.latest().await?;
                let operations = store.plan_undo(&edit, &view).await?;
                let commands = parts::split(&view, operations.clone(), &note, bytes_max);

                // Do not start an undo that a guard or a lack of space would stop halfway.
                if commands.len() > 1 {
                    let whole = Transaction::of(operations);
                    store.engine().check(&Command::Transaction(whole))?;
                }

                match writer.write(commands).await {
                    // Another client has just changed one of the keys. The next plan usually finds a conflict, unless
                    // that client keeps filling and emptying a directory.
                    Err(error)
                        if !writer.has_written() && error.index().is_some_and(|at| at > view.index()) =>
                    {
                        retries.after_conflict()?;
                    }
                    result => return writer.finish(result),
                }
            }
        })
    }

    /// Returns the operations that undo `edit` in `view`.
    pub(crate) async fn plan_undo(&self, edit: &Edit, view: &View) -> Result<Vec<Operation>, Error> {
        let (edit, effects) = self.edit_with_effects(edit).await?;
        let mut undo = Undo::of(&edit, &effects, view, self.now())?;
        let originals = self.directories_after(&edit, undo.replaced_parents(), view).await?;
        undo.add_parents(&originals)?;
        undo.into_operations(self)
    }

    /// Returns the edit that contains the change `index` with all its changes, from this member's edit log.
    pub(crate) fn whole_edit(&self, index: Index) -> Result<Edit, Error> {
        self.view_with_edits();
        let log = self.engine().state().edits();
        match log.edit_of(index).and_then(|part| log.edits(part.index, |_| true).next()) {
            Some(edit) => Ok(edit),
            None if index <= log.complete_after() => Err(Error::HistoryGone { oldest: log.complete_after() }),
            None => Err(Error::InvalidRequest { reason: "the history has no edit with this index" }),
        }
    }

    /// Returns `edit` with all its changes, and those changes with the content of the directories that they have deleted.
    async fn edit_with_effects(&self, edit: &Edit) -> Result<(Edit, Vec<Effect>), Error> {
        #[cfg(feature = "connect")]
        if self.engine().mirror().is_some() {
            let reason = "a mirror cannot see all changes of this edit: undo it at a member";
            let whole = self.complete_on_mirror(edit).ok_or(Error::InvalidRequest { reason })?;
            whole.changes.iter().try_for_each(|change| self.engine().check_mirrored(change.key()))?;

            let removals = whole.changes.iter().filter(|change| removes_directory(change));
            let dirs = removals.map(|change| change.key().clone()).collect();
            let earlier = self.directories_from_member(dirs, whole.previous).await?;
            let with_content =
                |change: &Arc<Change>| Effect::new(Arc::clone(change), earlier.get(change.key()).cloned());
            let effects = whole.changes.iter().map(with_content).collect();
            return Ok((whole, effects));
        }

        let whole = self.whole_edit(edit.index)?;
        let log = self.engine().state().edits();
        let mut effects = Vec::from_iter(log.known_between(whole.previous, whole.index).cloned());
        effects.reverse();
        let has_lost_content =
            |effect: &Effect| removes_directory(&effect.change) && effect.removed.is_none();
        if effects.len() < whole.changes.len() || effects.iter().any(has_lost_content) {
            return Err(Error::HistoryGone { oldest: whole.index });
        }
        Ok((whole, effects))
    }

    /// Returns those of `dirs` that existed just after `edit`, as they were then. They have all been removed since. A
    /// directory that went with the last key of a lock or a lease is left out.
    async fn directories_after(
        &self,
        edit: &Edit,
        dirs: BTreeSet<Key>,
        view: &View,
    ) -> Result<BTreeMap<Key, Node>, Error> {
        if dirs.is_empty() {
            return Ok(BTreeMap::new());
        }
        #[cfg(feature = "connect")]
        if self.engine().mirror().is_some() {
            return self.directories_from_member(dirs, edit.index).await;
        }

        let log = self.engine().state().edits();
        let is_wanted =
            |effect: &&Effect| removes_directory(&effect.change) && dirs.contains(effect.change.key());
        let removals = Vec::from_iter(log.known_between(edit.index, view.index()).filter(is_wanted).cloned());
        drop(log);
        let root =
            undo(view.root().clone(), removals.iter()).map_err(|oldest| Error::HistoryGone { oldest })?;

        let mut found = BTreeMap::new();
        for dir in dirs {
            match root.descendant(&dir) {
                Some(node) if node.created() <= edit.index => _ = found.insert(dir, node.clone()),
                Some(_) => {}
                None => {
                    // The log may have dropped the directory's expiry.
                    let oldest = self.engine().state().edits().oldest_for(&dir);
                    if oldest > edit.index {
                        return Err(Error::HistoryGone { oldest });
                    }
                }
            }
        }
        Ok(found)
    }

    /// Adds the changes that `edit` does not list from a mirror's watch history. Returns `None` if the mirror has
    /// not received them all, as it never does for a refresh.
    #[cfg(feature = "connect")]
    fn complete_on_mirror(&self, edit: &Edit) -> Option<Edit> {
        // Each change has an index of its own, so their number tells whether any is missing.
        let count = edit.index.get() - edit.previous.get();
        if edit.changes.iter().filter(|change| !change.refresh).count() as u64 == count {
            return Some(edit.clone());
        }

        let mut effects = self.view_with_history(edit.previous.next()).1.changes;
        effects.retain(|effect| effect.change.index() <= edit.index && !effect.change.refresh);
        let changes = effects.iter().filter(|effect| crate::state::tree::is_edit(effect));
        let changes = changes.map(|effect| Arc::clone(&effect.change)).collect();
        (effects.len() as u64 == count).then(|| Edit { changes, ..edit.clone() })
    }

    /// Returns those of `dirs` that existed at `index`, as they were then. A mirror asks its member, which knows of renewals.
    #[cfg(feature = "connect")]
    async fn directories_from_member(
        &self,
        dirs: BTreeSet<Key>,
        index: Index,
    ) -> Result<BTreeMap<Key, Node>, Error> {
        let mut found: BTreeMap<Key, Node> = BTreeMap::new();
        let Some(mirror) = self.engine().mirror() else { return Ok(found) };
        let mut by_parent: BTreeMap<Key, Vec<Key>> = BTreeMap::new();
        for dir in dirs {
            by_parent.entry(dir.parent().unwrap_or_else(Key::root)).or_default().push(dir);
        }

        // A directory sorts before its content, which it brings along.
        for (parent, siblings) in by_parent {
            let mut above = found.get(&parent).cloned();
            if above.is_none()
                && siblings.len() > SIBLING_REQUESTS_MAX
                && self.engine().check_mirrored(&parent).is_ok()
            {
                above = mirror.node_at(parent, index).await.ok().flatten();
            }
            for dir in siblings {
                let node = match &above {
                    Some(above) => above.child(dir.name()).cloned(),
                    None => mirror.node_at(dir.clone(), index).await?,
                };
                found.extend(node.filter(Node::is_dir).map(|node| (dir, node)));
            }
        }
        Ok(found)
    }
}
