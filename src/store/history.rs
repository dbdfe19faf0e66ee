//! Reading and restoring earlier content: [`Store::edits`], [`Store::get_at`] and [`Store::revert`].
//!
//! Earlier content is computed by undoing changes, which come from two sources. The *watch history* contains
//! all recent changes. The *edit log* leaves out the keys that a process keeps alive, and reaches much
//! further back. A mirror keeps only a watch history, and queries its member for anything that requires the
//! edit log.

use std::pin::pin;
use std::sync::Arc;

use super::parts::PartWriter;
use super::revert::{Revert, queues_below};
use super::{Store, View, Waiter, block_on, parse, parts, tickets};
use crate::base::collections::sort;
use crate::base::model::codec;
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::os::waiting;
use crate::engine::Retries;
use crate::error::Error;
use crate::state::tree::{
    AttributedTransaction, Command, ForgottenKeys, Operation, Purpose, RebuiltNode, Transaction,
    possible_queues, undo,
};
use crate::state::watch::{Filter, UndoableHistory};

/// The first attempts of a revert are strict: they fail if the directory has changed since it was read. After
/// this many attempts, the revert drops that condition, so that it can succeed in a busy directory.
const STRICT_ATTEMPTS: usize = 100;

/// A node as it was at an earlier index, and what the history has forgotten about it.
#[derive(Default)]
struct EarlierNode {
    /// `None` if the node did not exist at that index.
    node: Option<Node>,
    /// The files with a TTL that `node` may lack.
    forgotten: ForgottenKeys,
    /// See [`RebuiltNode::lacks_edited_file`].
    lacks_edited_file: bool,
    /// If this is set, the parts of queues in `node` are wrong. They can only be rebuilt from this index on.
    queues_known_from: Option<Index>,
}

impl EarlierNode {
    /// Returns the node, unless the parts of queues in it are wrong.
    fn with_queues(self) -> Result<Option<Node>, Error> {
        self.queues_known_from.map_or(Ok(self.node), |oldest| Err(Error::HistoryGone { oldest }))
    }
}

/// # See and undo edits
///
/// The store remembers its recent edits, with their authors and notes. [`Store::undo`] takes one back. Pass the
/// [`previous`](Edit::previous) of an edit to [`Store::get_at`] to read what it has replaced, or to [`Store::revert`] to
/// restore a whole directory as it was then.
impl Store {
    /// Returns the edits at and below `key`, oldest first. An edit is a write or transaction that changes keys, with or
    /// without a TTL. [`Builder::edits`](crate::Builder::edits) sets how many the store remembers. As in a
    /// recursive watch, deletions of directories above `key` are included, while hidden keys are not.
    ///
    /// These changes are no edits:
    ///
    /// - Those of keys that a process keeps alive, such as locks, leases and registrations, unless such a key replaces data.
    /// - A refresh or a write of the same value that only renews a TTL.
    /// - An expiry, except that of a directory with permanent keys.
    /// - Those of users, roles and the store's own settings records.
    ///
    /// To see all recent changes, start a watch [at an earlier index](crate::WatchBuilder::since).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`]. A mirror fetches the edits from its member, so it can also fail like
    /// [`Store::get_latest`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/app/port", 80).set("/app/name", "web").note("first release").commit()?;
    /// let edits = store.edits("/app").wait()?;
    /// assert_eq!((edits[0].note.as_deref(), edits[0].changes.len()), (Some("first release"), 2));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "history")]
    pub fn edits(&self, key: impl AsRef<str>) -> Waiter<Vec<Edit>> {
        let store = self.clone();
        let key = parse(key.as_ref());
        Waiter::new(async move {
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                return mirror.edits(key?).await;
            }

            let filter = Filter { key: key?, recursive: true, hidden: false };
            let (_, newest_first) = store.newest_edits(&filter, store.index(), usize::MAX);
            Ok(newest_first.into_iter().rev().collect())
        })
    }

    /// Looks up at most `limit` edits that match `filter`, going back from the index `until`. Returns the
    /// oldest index that the edit log covers, and the edits, newest first.
    pub(crate) fn newest_edits(&self, filter: &Filter, until: Index, limit: usize) -> (Index, Vec<Edit>) {
        self.view_with_edits();
        let log = self.engine().state().edits();
        (log.oldest(), log.edits(until, |change| filter.matches_key(change)).take(limit).collect())
    }

    /// Extends the result of [`Store::recorded_changes`] into the past. Returns the changes in `edits` up to
    /// the index `start`, except for TTL refreshes, followed by `recent`.
    pub(crate) fn prepend_edits(
        edits: impl Iterator<Item = Edit>,
        (start, recent): (Index, Vec<Arc<Change>>),
    ) -> Vec<Arc<Change>> {
        let older =
            edits.flat_map(|edit| edit.changes).filter(|change| change.index() <= start && !change.refresh);
        older.chain(recent).collect()
    }

    /// Looks up the recent changes at `key` in the watch history, and those below it if `recursive` is set.
    /// Returns the index just before the history begins, and the changes.
    pub(crate) fn recorded_changes(&self, key: &Key, recursive: bool) -> (Index, Vec<Arc<Change>>) {
        let filter = Filter { key: key.clone(), recursive, hidden: false };
        let recorded = self.engine().state().undoable_from(Index::default());
        let changes = recorded.changes.into_iter().map(|recorded| recorded.change);
        (before(recorded.first), changes.filter(|change| filter.matches(change)).collect())
    }

    /// Returns the node at `key` as it was right after the change `index`, or `None` if it did not exist
    /// then.
    ///
    /// If `index` is older than the [recent changes](crate::Builder::history), the node is rebuilt from the
    /// [edits](Store::edits), and lacks the files that are kept alive. It also lacks files with a TTL in directories
    /// where so many of them have changed that the store has forgotten those edits. In that case, a mirror blocks while it queries
    /// its member. After a restart, the recent changes lack the content of deleted directories, so only the
    /// edits reach back before such a deletion.
    ///
    /// Renewals of TTLs are not recorded, so a node that was renewed since `index` shows its current TTL. But
    /// a refresh that gave a permanent key a TTL counts as an edit, so the result shows such a key as
    /// permanent.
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
        let key = parse(key.as_ref())?;
        let mut read = pin!(self.node_at(&key, index.into()));
        block_on(|context| read.as_mut().poll(context))
    }

    /// Implements [`Store::get_at`] for a key that is already parsed.
    pub(crate) async fn node_at(&self, key: &Key, index: Index) -> Result<Option<Node>, Error> {
        let found = self.earlier_node(key, index).and_then(EarlierNode::with_queues);
        #[cfg(feature = "connect")]
        if let (Err(Error::HistoryGone { .. }), Some(mirror)) = (&found, self.engine().mirror())
            && self.engine().is_connected()
        {
            return mirror.node_at(key.clone(), index).await;
        }
        found
    }

    /// Like [`Store::node_at`], but never queries a member. Returns `None` as well if the history is too
    /// short.
    pub(crate) fn local_node_at(&self, key: &Key, index: Index) -> Option<Node> {
        self.earlier_node(key, index).ok()?.with_queues().ok()?
    }

    /// Whether a directory above `key` had a TTL at `index`, and is gone now. Writing `key` would create it without a TTL.
    fn has_lost_expiring_parent(&self, key: &Key, index: Index) -> Result<bool, Error> {
        for dir in std::iter::successors(key.parent(), Key::parent).take_while(|dir| self.get(dir).is_err()) {
            if self.earlier_node(&dir, index)?.node.is_some_and(|dir| dir.deadline().is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rebuilds the node at `key` as it was after the change `index`, by undoing all later changes on a copy
    /// of the tree. Uses only local data.
    fn earlier_node(&self, key: &Key, index: Index) -> Result<EarlierNode, Error> {
        self.engine().check_mirrored(key)?;
        let (view, recorded) = self.view_with_history(Index::new(index.get().saturating_add(1)));
        if index > view.index() {
            return Err(Error::InvalidRequest { reason: "this member has not reached the index yet" });
        }

        // Try the watch history first, because it covers all keys.
        let oldest_in_history = if index.next() < recorded.first {
            before(recorded.first)
        } else {
            // The watch history omits refreshes. Take the refreshes that gave a permanent key a TTL from the
            // edit log.
            let log = self.engine().state().edits();
            let is_wanted = |change: &Change| change.refresh && change.key().is_nested_with(key);
            let refreshes = log.known_between(index, view.index()).filter(|effect| is_wanted(&effect.change));
            let mut changes = Vec::from_iter(refreshes.cloned());
            drop(log);
            changes.extend(recorded.changes);
            sort::by_key(&mut changes, |effect| effect.change.index());
            match undo(view.root().clone(), changes.iter().rev()) {
                Ok(root) => {
                    return Ok(EarlierNode { node: root.descendant(key).cloned(), ..EarlierNode::default() });
                }
                Err(oldest) => oldest,
            }
        };

        // The watch history does not reach back far enough, so fall back to the edit log.
        let gone = |oldest: Index| Error::HistoryGone { oldest: oldest.min(oldest_in_history) };
        let later =
            self.engine().state().edits().between(key, index, view.root(), view.index()).map_err(gone)?;
        let RebuiltNode { node, lacks_edited_file } = later.undo(view.root(), key).map_err(gone)?;

        // A gap can be wider than the queues that have caused it.
        let mut earlier =
            EarlierNode { node, forgotten: later.forgotten, lacks_edited_file, queues_known_from: None };
        let current = view.root().descendant(key);
        if later.queues_complete_after.is_some() {
            let has_queue = current.into_iter().chain(&earlier.node).any(Node::is_queue)
                || !queues_below(current, earlier.node.as_ref()).is_empty()
                || possible_queues(key).next().is_some();
            let oldest = later.queues_complete_after.filter(|_| has_queue);
            earlier.queues_known_from = oldest.map(|oldest| oldest.min(oldest_in_history));
        }
        Ok(earlier)
    }

    /// Returns what a revert of `dir` to `index` has to restore, or the reason why there can be no such revert.
    fn revert_target(&self, dir: &Key, index: Index) -> Result<EarlierNode, Error> {
        let view = self.view();
        let is_queue_now = |path: &str| view.root().descendant(path).is_some_and(Node::is_queue);
        for queue in possible_queues(dir).map(Key::from_canonical) {
            let earlier = || self.earlier_node(&queue, index).ok()?.node;
            if is_queue_now(&queue) || earlier().is_some_and(|node| node.is_queue()) {
                let reason = format!(
                    "it is a part of the queue {queue}, which is reverted as a whole: revert {queue}"
                );
                return Err(Error::Refused { key: dir.clone(), reason });
            }
        }

        let mut wanted = self.earlier_node(dir, index)?;
        if let Some(oldest) = wanted.queues_known_from
            && (is_queue_now(dir) || wanted.node.as_ref().is_some_and(Node::is_queue))
        {
            return Err(Error::HistoryGone { oldest });
        }
        if wanted.lacks_edited_file {
            return Err(Error::HistoryGone { oldest: wanted.forgotten.complete_after() });
        }
        if wanted.node.is_some() && self.has_lost_expiring_parent(dir, index)? {
            wanted.node = None;
        }
        Ok(wanted)
    }

    /// Returns a view of the current tree, once the edit log contains all edits that have led to it.
    pub(crate) fn view_with_edits(&self) -> View {
        // Wait until the watch history has caught up with the tree. The edit log is then up to date, too,
        // because writes reach it first.
        self.view_with_history(Index::new(u64::MAX)).0
    }

    /// Returns a view of the current tree, and the changes that led to it from the index `from` on. Changes
    /// that the watch history has already dropped are missing.
    pub(crate) fn view_with_history(&self, from: Index) -> (View, UndoableHistory) {
        let view = self.view();
        let state = self.engine().state();
        let mut recorded = state.undoable_from(from);
        // A writer applies a change to the tree first, and adds it to the history right afterwards. If the
        // view was taken in between, wait for that writer.
        if recorded.last < view.index() {
            waiting::poll_until(|| {
                recorded = state.undoable_from(from);
                recorded.last >= view.index()
            });
        }
        recorded.changes.retain(|effect| effect.change.index() <= view.index());
        (view, recorded)
    }

    /// Restores the directory or file `dir` as it was after the change `index`, in one transaction. Returns
    /// the changes that this made, which are empty if nothing differs.
    ///
    /// A key that had a TTL is restored with its original deadline, or deleted if that deadline has passed.
    /// Nothing comes back that has expired, nor a key whose directory has expired.
    ///
    /// A revert that exceeds [`Builder::transaction_bytes`](crate::Builder::transaction_bytes) takes several
    /// transactions, and readers can see the states between them. Dropping the waiter can leave it
    /// unfinished. Guards and the space limit check the whole revert first, and guards check each part, too.
    /// Each part can push older edits out of the history, so export a large directory as of `index` first.
    ///
    /// Some keys belong to a process that keeps them alive: the keys of locks, registrations and leases
    /// (including those of etcd's v3 API), and any other file whose TTL was renewed. A revert does not
    /// restore, overwrite or delete such keys, and keeps the directories above them.
    ///
    /// A revert writes a [queue](Store::queue) only if `dir` is the queue's own directory. It leaves the queues below `dir`
    /// alone, whether they exist now or existed then, so finished tasks do not run again and new ones stay. Other keys in
    /// the directory of such a queue are restored.
    ///
    /// If so many keys with a TTL have changed in a directory that the store has forgotten those edits, the revert leaves
    /// alone those of them whose earlier state is unknown. But if such a key may have had another value at `index`,
    /// the revert fails with [`Error::HistoryGone`], and changes nothing.
    ///
    /// [Guards](Store::guard) check the result like any other edit. A mirror asks its member to run the
    /// revert. The mirror's own guards check the revert first, which requires `dir` to be mirrored. If the
    /// revert outlasts the mirror's `request_timeout`, or its changes exceed 60 MiB, it fails with
    /// `may_have_applied`.
    ///
    /// If another client changes the directory during the revert, the revert starts over. If that keeps
    /// happening, the revert stops checking for conflicts, so a concurrent write may survive.
    ///
    /// # Errors
    ///
    /// - The errors of [`Store::get_at`] and [`Transaction::commit`](crate::Transaction::commit).
    /// - [`Error::Unavailable`] with `may_have_applied` if only some of several transactions have succeeded.
    ///   Retry the revert to finish it.
    /// - [`Error::Refused`] if `dir` lies in a queue.
    /// - [`Error::Contended`] if two hundred attempts conflicted with other writers.
    /// - [`Error::NotADirectory`] if a directory with permanent keys cannot be restored, because a key with a
    ///   v3 lease has taken its place.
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
        let dir = self.limits().last_name(dir.as_ref()).and_then(|()| parse(dir.as_ref()));
        self.revert_with(dir, index.into(), note.to_owned(), move |command| engine.submit(command))
    }

    /// Like [`Store::revert`], but the caller decides how to submit: each transaction is passed to
    /// `submit`.
    pub(crate) fn revert_with<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        dir: Result<Key, Error>,
        index: Index,
        note: String,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        self.revert_in_parts(dir, index, note, self.engine().config().transaction_bytes, submit)
    }

    /// Like [`Store::revert_with`], with transactions of at most `bytes_max`.
    pub(crate) fn revert_in_parts<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        dir: Result<Key, Error>,
        index: Index,
        note: String,
        bytes_max: usize,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        let store = self.clone();
        Waiter::new(async move {
            let dir = dir?;
            store.limits().note(&note)?;

            // A mirror leaves the revert to its member. It does not receive renewals of TTLs, so it would
            // mistake live keys for expired ones.
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                store.check_guards_before_revert(&dir, index).await?;
                return mirror.revert(dir, index, note).await;
            }

            // Catch up first, because the caller may have learned `index` from a member that is ahead of this
            // member.
            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            let wanted = store.revert_target(&dir, index)?;

            let mut writer = PartWriter::new(submit);
            let result = store.write_revert(&dir, &wanted, &note, bytes_max, &mut writer).await;
            writer.finish(result)
        })
    }

    /// Turns `dir` into `wanted`. Each attempt starts from the current tree, so it skips what earlier attempts have restored.
    async fn write_revert<F: Future<Output = Result<Vec<Arc<Change>>, Error>>>(
        &self,
        dir: &Key,
        wanted: &EarlierNode,
        note: &str,
        bytes_max: usize,
        writer: &mut PartWriter<impl Fn(Command) -> F>,
    ) -> Result<(), Error> {
        let mut retries = Retries::default();
        loop {
            let is_strict = retries.conflicts() < STRICT_ATTEMPTS;
            let commands = self.revert_commands(dir, wanted, is_strict, note, bytes_max)?;
            match writer.write(commands).await {
                Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) => retries.after_conflict()?,
                // Another writer has created, deleted or replaced a key since it was read.
                Err(error) if !is_strict && error.index().is_some() => retries.after_conflict()?,
                result => return result,
            }
        }
    }

    /// Returns the queues below `dir` that a revert to `index` skips, whether they exist now or existed then, in the order of
    /// their keys. If the local history does not reach back to `index`, only the current queues are listed.
    pub(crate) fn queues_left_alone(&self, dir: &Key, index: Index) -> Vec<Key> {
        let earlier = self.earlier_node(dir, index).ok().and_then(|earlier| earlier.node);
        Vec::from_iter(queues_below(self.view().root().descendant(dir), earlier.as_ref()))
    }

    /// Returns the operations that turn `dir` in `view` into what it was after the change `index`.
    pub(crate) fn plan_revert(&self, dir: &Key, index: Index, view: &View) -> Result<Vec<Operation>, Error> {
        self.revert_operations(dir, &self.revert_target(dir, index)?, view, true)
    }

    fn revert_operations(
        &self,
        dir: &Key,
        wanted: &EarlierNode,
        view: &View,
        is_strict: bool,
    ) -> Result<Vec<Operation>, Error> {
        let current = view.root().descendant(dir);
        let skipped_queues = queues_below(current, wanted.node.as_ref());
        let own_queue = wanted.node.as_ref().filter(|node| node.is_queue()).map(Node::key);
        let forgotten = &wanted.forgotten;
        let revert = Revert {
            transaction: self.txn(),
            now: self.now(),
            is_strict,
            forgotten,
            skipped_queues,
            own_queue,
        };
        let operations = revert.restore(current, wanted.node.as_ref()).transaction.into_operations()?;
        Ok(tickets::arrange(view.root(), operations))
    }

    /// Returns the transactions of at most `bytes_max` that turn the current `dir` into `wanted`.
    fn revert_commands(
        &self,
        dir: &Key,
        wanted: &EarlierNode,
        is_strict: bool,
        note: &str,
        bytes_max: usize,
    ) -> Result<Vec<Command>, Error> {
        let view = self.view();
        let operations = self.revert_operations(dir, wanted, &view, is_strict)?;
        if operations.is_empty() {
            return Ok(Vec::new());
        }

        // Workers keep changing the queues that the revert skips, so each key gets a condition of its own.
        if !queues_below(view.root().descendant(dir), wanted.node.as_ref()).is_empty() {
            return self.revert_in_checked_parts(&view, operations, note, bytes_max);
        }

        let checks = if is_strict { vec![parts::unchanged(&view, dir)] } else { Vec::new() };
        let whole = parts::with_note(Transaction { checks, operations, purpose: Purpose::Edit }, note);
        if codec::encoded_len(&whole) <= bytes_max {
            return Ok(vec![whole]);
        }
        self.revert_in_checked_parts(
            &view,
            AttributedTransaction::from(whole).transaction.operations,
            note,
            bytes_max,
        )
    }

    /// Splits `operations` into transactions that fail if the keys which they write have changed since `view`.
    fn revert_in_checked_parts(
        &self,
        view: &View,
        operations: Vec<Operation>,
        note: &str,
        bytes_max: usize,
    ) -> Result<Vec<Command>, Error> {
        // Do not start a revert that a guard or a lack of space would stop halfway. An error that a
        // concurrent write has caused is ignored here, because the conditions of the parts detect such
        // writes.
        let trial = Command::Transaction(Transaction::of(operations.clone()));
        if let Err(error) = self.engine().check(&trial)
            && error.index().is_none_or(|index| index == view.index())
        {
            return Err(error);
        }
        Ok(parts::split(view, operations, note, bytes_max))
    }

    /// Before a mirror sends a revert to its member, runs the mirror's own guards on the expected result.
    /// Fails if a guard refuses, or if the result cannot be computed locally.
    #[cfg(feature = "connect")]
    async fn check_guards_before_revert(&self, dir: &Key, index: Index) -> Result<(), Error> {
        if !self.engine().has_overlapping_guard(dir) {
            return Ok(());
        }
        self.latest().await?;

        // Guards do not care whether files with a TTL are restored, because guarded directories contain none.
        let wanted = EarlierNode { node: self.node_at(dir, index).await?, ..EarlierNode::default() };
        let mut retries = Retries::default();
        loop {
            let view = self.view();
            let operations = self.revert_operations(dir, &wanted, &view, true)?;
            let command = Command::Transaction(Transaction::of(operations));
            match self.engine().check(&command) {
                // Another writer has created, deleted or replaced a key since it was read.
                Err(error) if error.index().is_some_and(|index| index > view.index()) => {
                    retries.after_conflict()?
                }
                result => return result,
            }
        }
    }
}

/// Returns the index that precedes `first`, or 0 if `first` is 0.
fn before(first: Index) -> Index {
    Index::new(first.get().saturating_sub(1))
}
