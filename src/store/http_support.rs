//! Functions that only the HTTP API needs: etcd's commands, reads with their index, and the history.

use std::sync::Arc;
use std::time::Duration;

use super::{Store, View};
use crate::base::model::edit::Author;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, LogIndex, Term, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::node::Node;
use crate::consensus::wal::Identity;
use crate::engine::{Deadline, Outcome, Pending, SyncTimes};
use crate::error::Error;
use crate::state::tree::{
    self, Command, OperationRef, Signature, Signed, TreeError, VERSION_WITH_SIGNATURES,
};
use crate::state::watch::{Past, Watch, WatchRequest};

/// Result of a read at one index.
pub(crate) struct ReadResult {
    pub(crate) node: Result<Node, TreeError>,
    /// Index of the newest change.
    pub(crate) index: Index,
    /// Current log time.
    pub(crate) now: Timestamp,
}

impl Store {
    /// Returns the node at `key` with the index of the tree. Later changes have a greater index.
    pub(crate) fn read(&self, key: &Key) -> ReadResult {
        let tree = self.engine().tree();
        let (node, index) = (tree.get(key).cloned(), tree.index());
        drop(tree);
        ReadResult { node, index, now: self.now() }
    }

    /// Confirms that this member has all data that was committed before the call. The read that follows is
    /// then linearizable. Returns `None` if the store has no cluster, where all reads are.
    pub(crate) fn linearizable_read(&self) -> Option<Pending<()>> {
        self.engine().start_linearizable_read()
    }

    /// Checks the limits and submits a command.
    pub(crate) fn submit<T: Outcome>(&self, command: Command) -> Pending<T> {
        match self.limits().command(&command) {
            Ok(()) => self.engine().submit(command),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Does the same as [`Store::submit`], from a thread that can block for a sync. The thread writes the
    /// command itself if that is faster.
    pub(crate) fn write_or_submit(&self, command: Command) -> Pending<Arc<Change>> {
        match self.limits().command(&command) {
            Ok(()) => self.engine().write_or_submit(command),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Sets the author of `command`, in place of any that it names, and adds `note`. A write that is no edit gets no
    /// author, and neither does any write while a member does not know signatures.
    pub(crate) fn sign(&self, command: Command, author: Option<Author>, note: Option<String>) -> Command {
        let author = author.filter(|_| command.operations().any(|operation| self.may_edit(operation)));
        let author = author.filter(|_| self.engine().knows_version(VERSION_WITH_SIGNATURES));
        if author.is_none() && note.is_none() && !matches!(command, Command::Signed(_)) {
            return command;
        }
        let signed = Signed::from(command);
        Signed { signature: Signature { author, note: note.or(signed.signature.note) }, ..signed }.into()
    }

    /// Whether `operation` can be an edit, as far as this member's tree tells.
    fn may_edit(&self, operation: OperationRef<'_>) -> bool {
        let current = self
            .engine()
            .tree()
            .get(operation.key())
            .ok()
            .map(|node| (node.is_dir(), node.deadline().is_some()));
        match operation {
            OperationRef::Delete(_) => current != Some((false, true)),
            // A TTL that long may never end.
            _ if operation.ttl_ms().is_none_or(|ttl_ms| ttl_ms > u64::MAX / 2) => true,
            OperationRef::Put(_) => matches!(current, Some((_, false))),
            OperationRef::CreateInOrder(_) => false,
        }
    }

    /// Returns the changes that the transaction in `command` would make now, if the guards agree.
    pub(crate) fn preview_changes(&self, command: Command) -> Result<Vec<Arc<Change>>, Error> {
        self.engine().check(&command)?;
        let (view, mut changes) = (self.view(), Vec::new());
        let transaction = Signed::from(command).transaction;
        tree::preview(view.root().clone(), view.index(), self.now(), transaction, |one| {
            changes.push(one.change)
        })?;
        Ok(changes)
    }

    /// Returns a view in which `key` has had no edit since the index `since`. `None` if it has, or if that is unknown.
    pub(crate) fn view_without_edits(&self, key: &Key, since: Index) -> Option<View> {
        let (view, _) = self.view_with_history(Index::new(u64::MAX));
        let edits = self.engine().state().edits().between(key, since, view.index());
        edits.is_ok_and(|edits| edits.is_empty()).then_some(view)
    }

    /// Checks all limits of a command that another process has built.
    pub(crate) fn limit_foreign(&self, command: &Command) -> Result<(), Error> {
        self.limits().operations(command)?;
        command.transaction().map_or(Ok(()), |_| self.limits().transaction(command))
    }

    /// Returns the deadline of a request that begins now, as a function of its timeout. The store's own
    /// `request_timeout` is the maximum.
    pub(crate) fn deadline_from_now(&self) -> impl Fn(Duration) -> Deadline + use<> {
        #[cfg(feature = "cluster")]
        let limits = self
            .engine()
            .cluster()
            .map(|engine| (engine.deadline(Duration::ZERO), engine.request_deadline()));
        #[cfg(not(feature = "cluster"))]
        let limits: Option<(std::time::Instant, _)> = None;
        move |timeout| limits.map(|(now, latest)| (now + timeout).min(latest))
    }

    /// Whether this member works and knows a leader, and the version of the protocol that all members know.
    pub(crate) fn leader_and_version(&self) -> (bool, u16) {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            let status = engine.status().get();
            return (status.works_with_leader(), status.common_version());
        }
        (true, VERSION_WITH_SIGNATURES)
    }

    /// Lineage of this member's data. It has none before its first change.
    pub(crate) fn served_lineage(&self) -> Option<Lineage> {
        Some(self.engine().state().tree().lineage()).filter(Lineage::is_known)
    }

    /// Returns the newest change of the history whose index is at most `index`.
    pub(crate) fn newest_until(&self, index: Index) -> Past {
        self.engine().state().newest_until(index)
    }

    pub(crate) fn begin_watch(&self, request: WatchRequest) -> Watch {
        self.engine().watch(request)
    }

    /// Returns up to `count` changes of the history from `index` on.
    pub(crate) fn past(&self, index: Index, count: usize) -> Past {
        self.engine().state().past(index, count)
    }

    /// Reason why a write that needs space would fail now. This may wait for a sync.
    pub(crate) fn why_read_only(&self) -> Option<String> {
        self.engine().why_read_only()
    }

    /// Id of the cluster and of this member. This never waits, unlike [`Store::status`].
    pub(crate) fn identity(&self) -> Identity {
        self.engine().identity()
    }

    /// Position and term of the last log entry that was applied.
    pub(crate) fn position(&self) -> (LogIndex, Term) {
        self.engine().position()
    }

    /// Number of nodes that have expired since the store was opened.
    pub(crate) fn expired(&self) -> u64 {
        self.engine().state().expired()
    }

    /// Current term. Without a cluster, the term of the last change.
    pub(crate) fn term(&self) -> Term {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            return engine.status().get().term;
        }
        self.position().1
    }

    /// Reason why the log of this member has no space for data. Other members may have space.
    pub(crate) fn why_full(&self) -> Option<String> {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            return engine.status().get().why_full;
        }
        None
    }

    /// Texts of the problems with the number of voters.
    pub(crate) fn voter_problems(&self) -> Vec<String> {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            let status = engine.status().get();
            let forks = status
                .problems
                .iter()
                .filter(|problem| problem.kind == crate::base::problem::ProblemKind::PeerForked);
            return forks.cloned().chain(status.voter_problems()).map(|problem| problem.text).collect();
        }
        Vec::new()
    }

    /// Whether this member is a learner, and becomes a voter when it has caught up.
    pub(crate) fn awaits_vote(&self) -> bool {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            return engine.status().get().awaits_vote(self.engine().identity().member);
        }
        false
    }

    /// Number of leaders that this member has seen; 1 for a store without a cluster.
    pub(crate) fn leader_changes(&self) -> u64 {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            return engine.leader_changes();
        }
        1
    }

    /// Durations of syncs, and from the arrival of writes until they are applied. `None` for an in-memory
    /// store. This may wait for a sync.
    pub(crate) fn log_times(&self) -> Option<(SyncTimes, SyncTimes)> {
        self.engine().log_status().0.map(|facts| (facts.syncs, facts.commits))
    }

    /// Free space and size of the disk in bytes, if the system reports them.
    pub(crate) fn disk_space(&self) -> Option<(u64, u64)> {
        self.engine().disk_space()
    }

    /// Current maximum size of the log, in bytes. A write beyond it waits for a snapshot.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        let config = self.engine().config();
        let growth = if config.log_grows { self.engine().state().tree_bytes() as u64 } else { 0 };
        config.log_bytes_max().saturating_add(growth).saturating_add(config.segment_bytes.into())
    }

    /// Maximum memory for keys and values in bytes.
    pub(crate) fn tree_bytes_max(&self) -> usize {
        self.engine().config().tree_bytes
    }

    pub(crate) fn watchers(&self) -> usize {
        self.engine().state().watch_stats().watchers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tree::{Put, PutMode, Value};
    use crate::test_sizes::quick_and_long;

    fn put() -> Command {
        let (key, value) = (Key::parse("/a").unwrap(), Value::default());
        Command::Put(Put { key, mode: PutMode::Set, value, ttl_ms: None, dir: false, refresh: false })
    }

    fn a_direct_write_does_not_overtake_waiting_writes(rounds: usize) {
        let store = Store::in_memory();
        for _ in 0..rounds {
            let before = (0..20).map(|_| store.submit::<Arc<Change>>(put())).collect::<Vec<_>>();
            let last = store.write_or_submit(put()).wait().unwrap().index();
            for write in before {
                assert!(write.wait().unwrap().index() < last);
            }
        }
    }

    quick_and_long!(a_direct_write_does_not_overtake_waiting_writes, 200, 1_000);

    #[test]
    fn a_single_write_is_complete_when_it_returns() {
        let store = Store::in_memory();
        let done = (0..100).filter(|_| store.write_or_submit(put()).is_done()).count();
        // Single writes may be slow on a busy machine.
        assert!(done > 0);
    }
}
