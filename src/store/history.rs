//! Earlier content: [`Store::history`], [`Store::get_at`] and [`Store::revert`].

mod revert;

use std::sync::Arc;

use super::{Store, View, Waiter, parse};
use crate::error::Error;
use crate::model::event::Change;
use crate::model::ids::Index;
use crate::model::key::Key;
use crate::node::Node;
use crate::tree::{Command, undo};
use crate::watch::{Filter, Recorded};
use revert::Revert;

/// Maximum number of tries of [`Store::revert`], if other writers change the directory at the same time.
const TRIES_MAX: usize = 200;

/// Number of tries that are refused if the directory has changed since it was read.
const STRICT_TRIES: usize = 100;

impl Store {
    /// Returns the changes at and below `key` that the history still has, oldest first. As in a recursive watch,
    /// deletions of directories above `key` are included, renewals of TTLs and hidden keys are not.
    ///
    /// The history has a limited length: see [`Builder::history`](crate::Builder::history).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/port", 80)?;
    /// store.set("/other", 1)?;
    /// store.set("/app/port", 8080)?;
    /// let ports: Vec<u16> = store.history("/app")?.iter().filter_map(|change| change.node.parse()).collect();
    /// assert_eq!(ports, [80, 8080]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn history(&self, key: impl AsRef<str>) -> Result<Vec<Arc<Change>>, Error> {
        let key = parse(key.as_ref())?;
        self.engine().check_mirrored(&key)?;
        Ok(self.recorded_changes(&key, true).1)
    }

    /// Returns the changes at `key`, and below it if `recursive`. They come with the index of the state before
    /// the oldest change in the history.
    pub(crate) fn recorded_changes(&self, key: &Key, recursive: bool) -> (Index, Vec<Arc<Change>>) {
        let filter = Filter { key: key.clone(), recursive, hidden: false };
        let recorded = self.engine().state().recorded(Index::default());
        let changes = recorded.changes.into_iter().map(|recorded| recorded.change);
        (before(recorded.first), changes.filter(|change| filter.matches(change)).collect())
    }

    /// Returns the node that was at `key` after the change `index`. `None` if there was none.
    ///
    /// Renewals are not in the history: a node that was renewed since then has its current TTL.
    ///
    /// # Errors
    ///
    /// [`Error::HistoryGone`] if the history does not reach back so far. [`Error::InvalidRequest`] if this member
    /// has not reached `index` yet.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let first = store.set("/app/port", 80)?.index();
    /// store.remove("/app").recursive().send()?;
    /// assert_eq!(store.get_at("/app/port", first)?.and_then(|port| port.parse()), Some(80));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn get_at(&self, key: impl AsRef<str>, index: impl Into<Index>) -> Result<Option<Node>, Error> {
        let (key, index) = (parse(key.as_ref())?, index.into());
        self.engine().check_mirrored(&key)?;
        let (view, recorded) = self.view_with_history(Index::new(index.get().saturating_add(1)));
        if index > view.index() {
            return Err(Error::InvalidRequest { reason: "this member has not reached the index yet" });
        }
        if index.next() < recorded.first {
            return Err(Error::HistoryGone { oldest: before(recorded.first) });
        }
        let changes = recorded.changes.iter().rev();
        let root = undo(view.root().clone(), changes).map_err(|oldest| Error::HistoryGone { oldest })?;
        Ok(root.descendant(&key).cloned())
    }

    /// Returns a view, and its changes from the index `from` on, as far as the history has them.
    pub(crate) fn view_with_history(&self, from: Index) -> (View, Recorded) {
        let (view, state) = (self.view(), self.engine().state());
        let mut recorded = state.recorded(from);
        // A change is applied first, and then published to the history, by the same thread.
        while recorded.last < view.index() {
            std::thread::yield_now();
            recorded = state.recorded(from);
        }
        recorded.changes.retain(|effect| effect.change.index() <= view.index());
        (view, recorded)
    }

    /// Restores the directory or file `dir` as it was after the change `index`, in one transaction. Keys with a
    /// TTL get the rest of it, and are deleted if it has ended. [Guards](Store::guard) check the result like any
    /// other edit. On a mirror, the member runs the revert; the mirror's own guards check it first, if the mirror has
    /// `dir` and its history.
    ///
    /// The keys of locks, leases and registrations, and other files whose TTL was renewed, belong to the processes
    /// that keep them alive. They are not restored, overwritten or deleted, and the directories above them stay.
    ///
    /// If others write to the directory all the time, what they write at the same moment may remain.
    ///
    /// Returns the changes. There are none if nothing differs.
    ///
    /// # Errors
    ///
    /// Those of [`Store::get_at`] and [`Transaction::commit`](crate::Transaction::commit). [`Error::Busy`] if other
    /// writers were faster two hundred times.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let good = store.txn().set("/app/port", 80).set("/app/name", "web").commit()?[1].index();
    /// store.txn().set("/app/port", "http").delete("/app/name").commit()?;
    /// store.revert("/app", good).wait()?;
    /// assert_eq!(store.get("/app/port")?.text(), Some("80"));
    /// assert_eq!(store.get("/app/name")?.text(), Some("web"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn revert(&self, dir: impl AsRef<str>, index: impl Into<Index>) -> Waiter<Vec<Arc<Change>>> {
        let engine = self.engine().clone();
        self.revert_with(parse(dir.as_ref()), index.into(), move |command| engine.submit(command))
    }

    /// Does the same as [`Store::revert`], and submits each try by `submit`.
    pub(crate) fn revert_with<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        dir: Result<Key, Error>,
        index: Index,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        let store = self.clone();
        Waiter::new(async move {
            let dir = dir?;
            // A mirror gets no renewals, so it would take live keys for expired.
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                store.check_guards_before_revert(&dir, index).await?;
                return mirror.revert(dir, index).await;
            }
            // Another member may have told the caller the index.
            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            let wanted = store.get_at(&dir, index)?;
            let mut is_strict = true;
            for tries in 0..TRIES_MAX {
                is_strict &= tries < STRICT_TRIES;
                let view = store.view();
                let mut transaction = store.txn();
                if is_strict {
                    transaction = transaction.check_unchanged(&dir, &view);
                }
                let revert = Revert { transaction, now: store.now(), is_strict, has_changes: false };
                let revert = revert.restore(view.root().descendant(&dir), wanted.as_ref());
                if !revert.has_changes {
                    return Ok(Vec::new());
                }
                let result = submit(revert.transaction.into_command()?);
                match result.await {
                    Err(Error::CompareFailed { .. }) => {}
                    // Another writer has created, deleted or replaced a key since it was read.
                    Err(error) if !is_strict && error.index().is_some() => {}
                    // Without the condition, the last writer wins.
                    Err(Error::NotUpgraded { .. }) if is_strict => is_strict = false,
                    result => return result,
                }
            }
            Err(Error::Busy)
        })
    }

    /// Lets the guards of a mirror refuse a revert. The member finds all other errors.
    #[cfg(feature = "connect")]
    async fn check_guards_before_revert(&self, dir: &Key, index: Index) -> Result<(), Error> {
        let view = self.latest().await?;
        let Ok(wanted) = self.get_at(dir, index) else { return Ok(()) };
        let revert = Revert { transaction: self.txn(), now: self.now(), is_strict: true, has_changes: false };
        let command = revert.restore(view.root().descendant(dir), wanted.as_ref()).transaction.into_command();
        match command.and_then(|command| self.engine().check(&command)) {
            Err(refusal @ Error::Refused { .. }) => Err(refusal),
            _ => Ok(()),
        }
    }
}

/// Returns the index before that of the change `first`.
fn before(first: Index) -> Index {
    Index::new(first.get().saturating_sub(1))
}
