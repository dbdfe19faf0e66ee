//! Earlier content: [`Store::edits`], [`Store::history`], [`Store::get_at`] and [`Store::revert`].
//!
//! It has two sources. The history of watchers has all recent changes, and the edit log those of keys without a TTL,
//! much further back. A mirror has only the first, and asks its member for the second.

mod revert;

use std::sync::Arc;

use super::{Store, View, Waiter, parse};
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
#[cfg(feature = "connect")]
use crate::engine::mirror::protocol::{Ask, Reply};
use crate::error::Error;
use crate::state::tree::{Command, undo, undo_edits};
use crate::state::watch::{Filter, Recorded};
use revert::Revert;

/// Maximum number of tries of [`Store::revert`], if other writers change the directory at the same time.
const TRIES_MAX: usize = 200;

/// Number of tries that are refused if the directory has changed since it was read.
const STRICT_TRIES: usize = 100;

impl Store {
    /// Returns the kept edits at and below `key`, oldest first: see [`Builder::edits`](crate::Builder::edits). An edit is
    /// a write or transaction that changes keys without a TTL. Keys are selected as by [`Store::history`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`]. A mirror asks its member, and has the errors of [`Store::get_latest`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/app/port", 80).set("/app/name", "web").note("first release").commit()?;
    /// let edits = store.edits("/app").wait()?;
    /// assert_eq!((edits[0].note.as_deref(), edits[0].changes.len()), (Some("first release"), 2));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn edits(&self, key: impl AsRef<str>) -> Waiter<Vec<Edit>> {
        let (store, key) = (self.clone(), parse(key.as_ref()));
        Waiter::new(async move {
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                let Reply::Edits(edits) = mirror.ask(Ask::Edits(key?)).await? else {
                    unreachable!("the session checks the kind")
                };
                return Ok(edits.into_iter().map(|sent| sent.0).collect());
            }
            let filter = Filter { key: key?, recursive: true, hidden: false };
            Ok(store.newest_edits(&filter, store.index(), usize::MAX).1.into_iter().rev().collect())
        })
    }

    /// Returns the oldest index that the edits reach, and up to `limit` edits until the index `until`, newest first.
    pub(crate) fn newest_edits(&self, filter: &Filter, until: Index, limit: usize) -> (Index, Vec<Edit>) {
        // Writes reach the edit log before the history.
        self.view_with_history(Index::new(u64::MAX));
        let log = self.engine().state().edits();
        (log.oldest(), log.edits(until, |change| filter.matches_key(change)).take(limit).collect())
    }

    /// Returns the changes at and below `key` that the store still has, oldest first. As in a recursive watch,
    /// deletions of directories above `key` are included, renewals of TTLs and hidden keys are not.
    ///
    /// These are the [last changes](crate::Builder::history) of all keys, and before them those of the
    /// [edits](Store::edits). A mirror waits for its member to send the edits, and leaves them out if that fails.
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
        let recent = self.recorded_changes(&key, true);
        let edits = self.engine().reaches_edits().then(|| self.edits(&key).wait().unwrap_or_default());
        Ok(Self::prepend_edits(edits.into_iter().flatten(), recent))
    }

    /// Puts the changes of `edits` that are older than the result of [`Store::recorded_changes`] before it.
    pub(crate) fn prepend_edits(
        edits: impl Iterator<Item = Edit>,
        (start, recent): (Index, Vec<Arc<Change>>),
    ) -> Vec<Arc<Change>> {
        let older =
            edits.flat_map(|edit| edit.changes).filter(|change| change.index() <= start && !change.refresh);
        older.chain(recent).collect()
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
    /// Renewals are not in the history: a node that was renewed since then has its current TTL. A refresh that gives
    /// a permanent key a TTL is an edit, and is undone like any other. Before the
    /// [last changes](crate::Builder::history), the result comes from the [edits](Store::edits), and has no files with a
    /// TTL. A mirror waits for its member then.
    ///
    /// # Errors
    ///
    /// [`Error::HistoryGone`] if the edits do not reach back so far. [`Error::InvalidRequest`] if this member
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
        let (store, key, index) = (self.clone(), parse(key.as_ref())?, index.into());
        Waiter::new(async move { store.node_at(&key, index).await }).wait()
    }

    /// Does the same as [`Store::get_at`], without blocking.
    pub(crate) async fn node_at(&self, key: &Key, index: Index) -> Result<Option<Node>, Error> {
        let found = self.earlier(key, index);
        #[cfg(feature = "connect")]
        if let (Err(Error::HistoryGone { .. }), Some(mirror)) = (&found, self.engine().mirror())
            && self.engine().reaches_edits()
        {
            let reply = mirror.ask(Ask::NodeAt(key.clone(), index)).await?;
            return Ok(if let Reply::Node(node) = reply { Some(node) } else { None });
        }
        found.map(|(node, _)| node)
    }

    /// Returns the node at `key` after the change `index`, and whether it has the files with a TTL.
    fn earlier(&self, key: &Key, index: Index) -> Result<(Option<Node>, bool), Error> {
        self.engine().check_mirrored(key)?;
        let (view, recorded) = self.view_with_history(Index::new(index.get().saturating_add(1)));
        if index > view.index() {
            return Err(Error::InvalidRequest { reason: "this member has not reached the index yet" });
        }
        let recent = match index.next() < recorded.first {
            true => Err(before(recorded.first)),
            false => {
                // Watchers are not told of refreshes, so one that gave a permanent key a TTL is only in the edit log.
                let mut changes = self.engine().state().edits().refreshes(key, index, view.index());
                changes.extend(recorded.changes);
                changes.sort_by_key(|effect| effect.change.index());
                undo(view.root().clone(), changes.iter().rev())
            }
        };
        recent.map(|root| (root.descendant(key).cloned(), true)).or_else(|oldest| {
            let edits = self.engine().state().edits().between(key, index, view.index());
            let node = edits.and_then(|edits| undo_edits(view.root().clone(), &edits, key, index));
            node.map(|node| (node, false)).map_err(|kept| Error::HistoryGone { oldest: kept.min(oldest) })
        })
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
    /// other edit. On a mirror, the member runs the revert; the mirror's own guards check it first, and
    /// need `dir` to be mirrored for that.
    ///
    /// The keys of locks, leases (also of etcd's v3 API) and registrations, and other files whose TTL was renewed, belong to the processes
    /// that keep them alive. They are not restored, overwritten or deleted, and the directories above them stay.
    /// Before the [last changes](crate::Builder::history), the same holds for all files that have only had a TTL.
    ///
    /// If others write to the directory all the time, what they write at the same moment may remain.
    ///
    /// Returns the changes. There are none if nothing differs.
    ///
    /// # Errors
    ///
    /// Those of [`Store::get_at`] and [`Transaction::commit`](crate::Transaction::commit). [`Error::Busy`] if other
    /// writers were faster two hundred times. [`Error::NotADirectory`] if a key with a v3 lease is in the place of an
    /// earlier directory with permanent keys.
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
        self.revert_with_note(dir, index, "")
    }

    /// Does the same as [`Store::revert`], with a [note](crate::Transaction::note).
    pub fn revert_with_note(
        &self,
        dir: impl AsRef<str>,
        index: impl Into<Index>,
        note: &str,
    ) -> Waiter<Vec<Arc<Change>>> {
        let engine = self.engine().clone();
        self.revert_with(parse(dir.as_ref()), index.into(), note.to_owned(), move |command| {
            engine.submit(command)
        })
    }

    /// Does the same as [`Store::revert`], and submits each try by `submit`.
    pub(crate) fn revert_with<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        dir: Result<Key, Error>,
        index: Index,
        note: String,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        let store = self.clone();
        Waiter::new(async move {
            let dir = dir?;
            store.limits().note(&note)?;
            // A mirror gets no renewals, so it would take live keys for expired.
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                store.check_guards_before_revert(&dir, index).await?;
                return mirror.revert(dir, index, note).await;
            }
            // Another member may have told the caller the index.
            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            let (wanted, restores_ttls) = store.earlier(&dir, index)?;
            let mut is_strict = true;
            for tries in 0..TRIES_MAX {
                is_strict &= tries < STRICT_TRIES;
                let view = store.view();
                let mut transaction = store.txn().note(&note);
                if is_strict {
                    transaction = transaction.check_unchanged(&dir, &view);
                }
                let revert =
                    Revert { transaction, now: store.now(), is_strict, restores_ttls, has_changes: false };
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

    /// Lets the guards of a mirror refuse a revert. It also fails if they cannot check it.
    #[cfg(feature = "connect")]
    async fn check_guards_before_revert(&self, dir: &Key, index: Index) -> Result<(), Error> {
        if !self.engine().has_guard_near(dir) {
            return Ok(());
        }
        self.latest().await?;
        let wanted = self.node_at(dir, index).await?;
        for _ in 0..TRIES_MAX {
            // Guarded directories have no TTLs.
            let (view, transaction, now) = (self.view(), self.txn(), self.now());
            let revert =
                Revert { transaction, now, is_strict: true, restores_ttls: true, has_changes: false };
            let command =
                revert.restore(view.root().descendant(dir), wanted.as_ref()).transaction.into_command()?;
            match self.engine().check(&command) {
                // Another writer has created, deleted or replaced a key since it was read.
                Err(error) if error.index().is_some_and(|index| index > view.index()) => {}
                result => return result,
            }
        }
        Err(Error::Busy)
    }
}

/// Returns the index before that of the change `first`.
fn before(first: Index) -> Index {
    Index::new(first.get().saturating_sub(1))
}
