//! Replicated state machine: the tree, the applied proposals, and the watchers of this member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crossbeam_utils::sync::ShardedLockReadGuard;
use parking_lot::{Mutex, MutexGuard};

use super::apply::{Applier, ApplyObserver, CommittedCommand, STEPS_PER_LOCK};
use super::snapshot_content::{SnapshotContent, SnapshotMeta};
use super::tree_lock::TreeLock;
use crate::base::model::codec::DecodeError;
use crate::base::model::dedup::{AppliedProposals, DedupResult};
use crate::base::model::edit::{Author, Signature};
use crate::base::model::entry::{Entry, EntryId, Membership, Payload};
use crate::base::model::ids::{Index, MemberId, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::base::node::Node;
use crate::state::revisions::Revisions;
use crate::state::tree::{EditLog, Tree};
#[cfg(feature = "http")]
use crate::state::watch::Past;
use crate::state::watch::{CatchUp, History, Hub, Recorded, SlowWatchers, Watch, WatchRequest, WatchStats};

/// Tree and watchers, shared with other threads.
///
/// The locks of the tree, the edits, the hub and the revisions are never held together.
pub struct StateMachine {
    pub(super) tree: TreeLock,
    pub(super) hub: Arc<Hub>,
    revisions: Arc<Revisions>,
    edits: Mutex<EditLog>,
    /// Size of the tree after the last batch of commands. Each write checks it, and the lock of the tree would
    /// make that wait for the commands that run.
    tree_bytes: AtomicUsize,
    /// Number of nodes that have expired.
    pub(super) expired: AtomicU64,
    /// Slow watchers, once [`StateMachine::serve_watchers`] serves them.
    slow_watchers: Mutex<Option<SlowWatchers>>,
}

impl StateMachine {
    pub(crate) fn new(tree: Tree, history: History, edits: EditLog) -> Self {
        Self {
            tree_bytes: AtomicUsize::new(tree.bytes()),
            tree: TreeLock::new(tree),
            hub: Hub::new(history),
            revisions: Arc::default(),
            edits: Mutex::new(edits),
            expired: AtomicU64::new(0),
            slow_watchers: Mutex::new(None),
        }
    }

    /// Locks the tree for reading.
    ///
    /// # Panics
    ///
    /// If a command has panicked in the tree.
    pub fn tree(&self) -> ShardedLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    /// History of etcd's v3 API, with its cursors.
    pub fn revisions(&self) -> &Arc<Revisions> {
        &self.revisions
    }

    /// Locks the edit log. Writes wait meanwhile.
    pub fn edits(&self) -> MutexGuard<'_, EditLog> {
        self.edits.lock()
    }

    /// Approximate size of all nodes in bytes, after the last batch of commands.
    pub(crate) fn tree_bytes(&self) -> usize {
        self.tree_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_tree_bytes(&self, bytes: usize) {
        self.tree_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Watches `key` from `since` on, with a queue of `capacity` events.
    ///
    /// A watcher that falls behind needs [`StateMachine::serve_watchers`] or a catch-up thread.
    pub fn watch(&self, key: Key, recursive: bool, since: Option<Index>, capacity: usize) -> Watch {
        let request = WatchRequest { recursive, since, capacity, ..WatchRequest::new(key) };
        let (watch, _) = self.hub.watch(request);
        watch
    }

    /// Starts a watch. Also returns whether the watch needs [`StateMachine::run_catch_up`], in case that is
    /// not running.
    pub(crate) fn begin_watch(&self, request: WatchRequest) -> (Watch, CatchUp) {
        self.hub.watch(request)
    }

    /// Serves slow watchers on the calling thread until the state is closed.
    pub(crate) fn run_catch_up(&self) {
        self.hub.run_catch_up(&|key| self.content(key));
    }

    /// Notes that no thread could be started for [`StateMachine::run_catch_up`], so that it is requested
    /// again.
    pub(crate) fn catch_up_not_started(&self) {
        self.hub.catch_up_not_started();
    }

    /// Ends all watches after their last event.
    pub(crate) fn close(&self) {
        self.hub.close();
        self.revisions.close();
    }

    /// Returns statistics of the watches.
    pub(crate) fn watch_stats(&self) -> WatchStats {
        self.hub.stats()
    }

    /// Returns the number of nodes that have expired since this state was created.
    #[cfg(feature = "http")]
    pub(crate) fn expired(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    /// Returns the changes of the history from `index` on, with what is needed to undo them.
    pub(crate) fn recorded(&self, index: Index) -> Recorded {
        self.hub.recorded(index)
    }

    /// Returns up to `count` changes from the history, from `index` on.
    #[cfg(feature = "http")]
    pub(crate) fn past(&self, index: Index, count: usize) -> Past {
        self.hub.past(index, count)
    }

    /// Returns the newest change of the history whose index is at most `index`.
    #[cfg(feature = "http")]
    pub(crate) fn newest_until(&self, index: Index) -> Past {
        self.hub.newest_until(index)
    }

    /// Serves slow watchers once. For owners without a catch-up thread.
    pub fn serve_watchers(&self) {
        let mut slow_watchers = self.slow_watchers.lock();
        if slow_watchers.is_none() {
            *slow_watchers = self.hub.slow_watchers();
        }
        if let Some(watchers) = &mut *slow_watchers {
            watchers.serve_all(&self.hub, &|key| self.content(key));
        }
    }

    /// Whether a key has expired at `now`, in log time. Also moves timers of distant deadlines to finer
    /// wheels.
    pub fn is_anything_due(&self, now: Timestamp) -> bool {
        if self.tree().next_wake().is_none_or(|wake| wake > now) {
            return false;
        }
        while self.tree.write_again().refine_timers(now, STEPS_PER_LOCK) {}
        self.tree().next_wake().is_some_and(|wake| wake <= now)
    }

    /// Captures the current state, to write it. The caller makes sure that no change is half published. The
    /// log time is at least `time`.
    pub(crate) fn capture(&self, applied_proposals: AppliedProposals, time: Timestamp) -> SnapshotContent {
        let tree = self.tree();
        let meta = SnapshotMeta { index: tree.index(), time: tree.time().max(time) };
        let (root, files) = (tree.root().clone(), tree.file_count());
        let lineage = tree.lineage();
        drop(tree);
        let edits = Some(self.edits().clone());
        let (history, revisions) = (self.hub.history(), self.revisions.to_vec());
        let terms = TermHistory::default();
        SnapshotContent { meta, root, files, history, revisions, edits, lineage, terms, applied_proposals }
    }

    /// Returns the node at `key`, and the index of the tree.
    fn content(&self, key: &Key) -> (Index, Option<Node>) {
        let tree = self.tree();
        (tree.index(), tree.get(key).ok().cloned())
    }
}

impl Drop for StateMachine {
    fn drop(&mut self) {
        self.close();
    }
}

/// State that applying needs, besides the tree in [`StateMachine`].
pub(super) struct AppliedState {
    pub(super) applied_proposals: AppliedProposals,
    /// Membership at `applied`.
    pub(super) membership: Membership,
    pub(super) applied: EntryId,
    /// Log time of the last applied entry.
    pub(super) time: Timestamp,
    /// The terms up to `applied`.
    pub(super) terms: TermHistory,
    /// Boxed, because each call takes it out and puts it back.
    applier: Option<Box<Applier>>,
    /// Signature of each member of `membership` that has written. All its edits share it.
    signatures: BTreeMap<Option<MemberId>, Arc<Signature>>,
    /// See [`ReplicaConfig::name`](super::ReplicaConfig::name).
    pub(super) name: Option<String>,
}

impl AppliedState {
    pub(super) fn new(
        applied_proposals: AppliedProposals,
        membership: Membership,
        applied: EntryId,
        time: Timestamp,
        terms: TermHistory,
    ) -> Self {
        Self {
            applied_proposals,
            membership,
            applied,
            time,
            terms,
            applier: None,
            signatures: BTreeMap::new(),
            name: None,
        }
    }

    /// Runs committed entries, and notifies the watchers and the observer. `caller_of` returns the token of
    /// the caller that waits for an entry.
    ///
    /// Fails if the command of an entry cannot be decoded. No member with this version can have proposed it.
    pub(super) fn apply(
        &mut self,
        state: &StateMachine,
        entries: &[Entry],
        mut caller_of: impl FnMut(&Entry) -> Option<u64>,
        observer: &mut dyn ApplyObserver,
    ) -> Result<(), DecodeError> {
        let mut applier = self.applier.take().unwrap_or_default();
        let commands = entries.iter().filter_map(|entry| {
            let command = self.admit(entry)?;
            Some(CommittedCommand {
                time: entry.time,
                command,
                caller: caller_of(entry),
                member: self.proposer(entry),
            })
        });
        let applied = applier.apply_all(state, commands, observer);
        self.applier = Some(applier);
        applied
    }

    /// Returns the encoded command of an entry. `None` if it has none, or if the command is to be skipped.
    pub(super) fn admit<'a>(&mut self, entry: &'a Entry) -> Option<&'a [u8]> {
        assert!(entry.id.index == self.applied.index.next(), "entries are applied out of order");
        if entry.id.term > self.applied.term {
            self.terms.push(EntryMark::of(entry));
        }
        self.applied = entry.id;
        self.time = entry.time;
        match &entry.payload {
            Payload::Noop => None,
            Payload::Membership(membership) => {
                self.applied_proposals.follow(membership);
                self.membership = (**membership).clone();
                self.signatures.clear();
                None
            }
            Payload::Command(bytes) => {
                (self.applied_proposals.admit(entry.proposal_id) == DedupResult::Fresh).then_some(&**bytes)
            }
        }
    }

    /// Returns the signature of the member that has proposed `entry`. So a write without a user needs no bytes for it.
    pub(super) fn proposer(&mut self, entry: &Entry) -> Arc<Signature> {
        let (member, contacts) = (entry.proposal_id.map(|id| id.member), &self.membership.contacts);
        Arc::clone(self.signatures.entry(member).or_insert_with(|| {
            // The proposals of an only member have no id.
            let contact = member.map_or(contacts.values().next(), |member| contacts.get(&member));
            let name = contact.map(|contact| contact.name.clone()).filter(|name| !name.is_empty());
            Arc::new(Signature { author: name.or(self.name.clone()).map(Author::Member), note: None })
        }))
    }

    /// Captures the current state, to write it.
    pub(super) fn capture(&self, state: &StateMachine) -> SnapshotContent {
        let content = state.capture(self.applied_proposals.clone(), self.time);
        SnapshotContent { terms: self.terms.clone(), ..content }
    }

    /// Replaces the whole state by that of a snapshot.
    pub(super) fn replace(
        &mut self,
        state: &StateMachine,
        with: Self,
        tree: Tree,
        history: History,
        edits: EditLog,
    ) {
        state.set_tree_bytes(tree.bytes());
        let replaced = std::mem::replace(&mut *state.tree.write(), tree);
        let _edits = std::mem::replace(&mut *state.edits(), edits);
        let _ = state.hub.replace_history(history);
        *self = with;
        // Freeing a large tree takes long, so readers have the lock again by now.
        drop(replaced);
    }
}
