//! Commits entries once a quorum has stored them, and hands them out to be applied.
//!
//! The leader advances the commit index in [`Raft::advance_commit_index`]. Followers learn it from the
//! leader's messages.

use std::sync::Arc;

use super::quorum::quorum_value;
use super::{Output, Raft, RoleState, StopCause};
use crate::base::model::entry::{Entry, EntryId, Membership, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

impl Raft {
    /// Advances the leader's commit index to the last entry that is durable on a quorum.
    pub(super) fn advance_commit_index(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let RoleState::Leader(leader) = &mut self.state else { return };
        let durable = self.writes.durable();
        let quorum_index =
            quorum_value(self.memberships.current(), |member| match leader.peers.get(&member) {
                _ if member == self.id => durable,
                Some(progress) => progress.matched,
                None => LogIndex::default(),
            });

        // Entries of earlier terms are committed only along with an entry of this term. Until then, another
        // leader may overwrite them even if a quorum has them (Raft paper, figure 8).
        if quorum_index <= self.committed || quorum_index < leader.first {
            return;
        }

        leader.ticks_without_commit = 0;
        self.commit_latency.note_commit(quorum_index);
        // The commit frees capacity for proposals that were refused.
        self.proposals.backoff = 0;
        self.commit_to(quorum_index);
        self.continue_change(now, outputs);
    }

    /// A fast path for a store that waits for no fsync: appends and commits `command` in one call. Returns the number
    /// of the append and its entry, which the caller has to write to its log, if it has one, and then to apply.
    ///
    /// The effect is the same as [`Input::Propose`](super::Input::Propose) followed by
    /// [`Input::Persisted`](super::Input::Persisted). It requires that this member leads a cluster of one,
    /// and that no earlier write is pending. Otherwise the command is returned as the error.
    pub(crate) fn commit_at_once(
        &mut self,
        now: Timestamp,
        command: Arc<[u8]>,
    ) -> Result<(u64, Entry), Arc<[u8]>> {
        let has_no_peers = matches!(&self.state, RoleState::Leader(leader) if leader.peers.is_empty());
        let is_idle = self.applied == self.log.last() && self.writes.newest().is_none();
        if !(has_no_peers && is_idle && self.proposes_unnumbered()) {
            return Err(command);
        }

        let id = EntryId { term: self.hard_state.term, index: self.applied.index.next() };
        let entry =
            Entry { id, time: self.log_time(now), proposal_id: None, payload: Payload::Command(command) };
        self.log.push_applied(&entry);
        let sequence = self.writes.push_durable(id.index);
        self.commit_to(id.index);
        self.applied = id;
        Ok((sequence, entry))
    }

    /// Raises the commit index to `index`, unless it is higher already.
    pub(super) fn commit_to(&mut self, index: LogIndex) {
        if index > self.committed {
            self.committed = index;
            self.memberships.forget_before(index);
        }
    }

    /// Handles the leader's announcement that the log is committed up to `upto`. If the local log lacks that
    /// entry, an [`Append`](super::Message::Append) is delayed or lost. The announcement is then ignored,
    /// because the next `Append` repeats the commit index.
    pub(super) fn handle_committed(&mut self, upto: EntryId, outputs: &mut Vec<Output>) {
        if self.log.contains(upto) {
            self.commit_to(upto.index);
            self.apply_committed(outputs);
        }
    }

    /// Hands out the entries that have become both committed and durable, so that they are applied. Stops
    /// this member if it has been removed from the cluster.
    pub(super) fn apply_committed(&mut self, outputs: &mut Vec<Output>) {
        self.apply(outputs);
        // Check for a removal even if no entry was applied just now: it may have arrived in a snapshot, or
        // have been applied before a restart.
        if !self.memberships.current().contains(self.id) && self.is_removed(self.id) {
            self.stop(Some(StopCause::Removed), outputs);
        }
    }

    fn apply(&mut self, outputs: &mut Vec<Output>) {
        let upto = self.committed.min(self.writes.durable());
        let Some(last) = self.log.id_at(upto).filter(|last| last.index > self.applied.index) else { return };
        let first = self.applied.index.next();
        let first_in_memory = self.log.first_in_memory();
        self.applied = last;

        // The older part of the range may exist only on disk, and the newer part in memory.
        if first < first_in_memory {
            outputs.push(Output::ApplyStored { first, last: upto.min(first_in_memory.previous()) });
        }

        if first_in_memory <= upto {
            let entries = self.take_committed(first.max(first_in_memory), upto);
            self.proposals.note_applied(self.id, &entries);
            outputs.push(Output::Apply(entries));
        }
        self.reads.applied(upto, outputs);
    }

    /// Returns the entries from `first` through `upto` so that they can be applied. A member without peers
    /// moves them out of memory. Any other member keeps up to `cache_bytes` of them for peers that lag.
    fn take_committed(&mut self, first: LogIndex, upto: LogIndex) -> Vec<Entry> {
        if self.memberships.current().is_alone(self.id) {
            let mut entries = self.log.take(upto);
            let already_applied = entries.iter().take_while(|entry| entry.id.index < first).count();
            entries.drain(..already_applied);
            return entries;
        }
        let entries =
            self.log.entries_from(first).take_while(|entry| entry.id.index <= upto).cloned().collect();
        self.log.evict(upto, self.config.cache_bytes);
        entries
    }

    /// Whether this member leads and has committed an entry of its own term. Until then, its commit index may
    /// be behind what earlier leaders have committed.
    pub(super) fn has_committed_in_term(&self) -> bool {
        matches!(&self.state, RoleState::Leader(leader) if self.committed >= leader.first)
    }

    /// Whether `member` was removed by a committed membership.
    #[must_use]
    pub fn is_removed(&self, member: MemberId) -> bool {
        let (index, membership) = self.memberships.as_of(self.applied.index);
        joined_at(member) <= index && !membership.contains(member) && *membership != Membership::default()
    }
}

/// A member that is added to a running cluster gets this number plus the log index of the entry that adds it
/// as its id. All lower ids belong to the members that formed the cluster.
const FIRST_ADDED_MEMBER: u64 = 1 << 32;

/// Whether `member` is one of those that formed the cluster.
#[must_use]
pub const fn is_initial_member(member: MemberId) -> bool {
    member.get() < FIRST_ADDED_MEMBER
}

/// Returns the id for the member that is added by the entry at `index`. Deriving it from the index ensures
/// that ids are never reused.
pub(super) const fn added_member_id(index: LogIndex) -> MemberId {
    MemberId::new(FIRST_ADDED_MEMBER + index.get())
}

/// Returns the log index of the entry that added `member`, or 0 for an initial member.
pub(super) fn joined_at(member: MemberId) -> LogIndex {
    LogIndex::new(member.get().saturating_sub(FIRST_ADDED_MEMBER))
}
