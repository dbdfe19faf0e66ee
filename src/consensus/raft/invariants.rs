//! Invariants of one member, checked after every step. Those that protect against lost or diverging data are
//! checked in every build, and the others only with debug assertions.
//!
//! | invariant | checked by |
//! | --- | --- |
//! | `before <= applied <= committed <= last`, `applied <= durable` beyond the snapshot, `durable <= last` | [`Raft::check_invariants`], in every build |
//! | terms never decrease along the log; the entries in memory have no gap | `Log::check_invariants` |
//! | `matched < next <= last + 1`; the bytes in flight are counted correctly | `Progress::check_invariants` |
//! | a leader has voted for itself, durably | [`Raft::check_invariants`] |
//! | a leader that has committed in its term has at most one uncommitted membership | [`Raft::check_invariants`] |
//! | term, commit index, applied index and snapshot never go back; no entry is applied twice | [`StateBefore::check`] |
//! | a vote does not change within a term; the minimum log position never goes back | [`StateBefore::check`] |
//! | only a truncation loses durable entries, and none loses committed ones | [`StateBefore::check`] |
//! | a leader truncates nothing before it steps down, and installs no snapshot | [`StateBefore::check_write`] |
//! | the numbers of log appends have no gap; none touches a committed entry | [`StateBefore::check_write`] |
//! | no entry is written before its term | [`StateBefore::check_write`] |
//! | votes, requests for them, acknowledgements, leases and boot ids are durable before they are sent | [`Raft::check_message`] |
//!
//! Two more invariants hold by construction: a leader counts only durable entries as its own acknowledgement
//! (`commit`), and a membership is joint exactly if it has outgoing voters. A follower cannot check that
//! there is only one uncommitted membership, because it learns the commit index late. Properties of several
//! members are checked by the tests in `tests/raft`: at most one leader per term (Election Safety), Log
//! Matching, and committed entries on a quorum of disks.

use super::{AppendOutcome, Message, Output, Raft, RoleState};
use crate::base::model::entry::{EntryId, HardState, LogAppend};
use crate::base::model::ids::{LogIndex, Timestamp};

/// A copy of the key values of a member before a step, to check afterwards that the step changed them
/// legally.
#[derive(Clone, Copy)]
pub(super) struct StateBefore {
    hard_state: HardState,
    committed: LogIndex,
    applied: EntryId,
    last_snapshot: EntryId,
    durable: LogIndex,
    next_write: u64,
    is_leader: bool,
    is_stopped: bool,
}

impl Raft {
    pub(super) fn check_invariants(&self) {
        let before = self.log.before().index;
        let last = self.log.last().index;
        let durable = self.writes.durable();
        let applied = self.applied.index;
        assert!(before <= applied, "the snapshot is ahead of the tree");
        assert!(applied <= self.committed, "an uncommitted entry is applied");
        assert!(self.committed <= last, "the commit index is beyond the log");
        assert!(
            applied <= durable.max(self.last_snapshot.index),
            "an entry is applied before it is durable here"
        );
        assert!(durable <= last, "the durable index is beyond the log");
        debug_assert!(before <= self.last_snapshot.index && self.last_snapshot.index <= applied);
        debug_assert!(self.log.last().term <= self.hard_state.term, "the log has an entry of a later term");
        debug_assert!(self.memberships.index() <= last);
        self.log.check_invariants();
        if let RoleState::Leader(leader) = &self.state {
            debug_assert!(self.leader == Some(self.id) && self.hard_state.vote == Some(self.id));
            debug_assert!(self.is_hard_state_durable(), "a member leads before its own vote is durable");
            debug_assert!(leader.first <= last);
            let changing = self.memberships.uncommitted(self.committed);
            debug_assert!(
                changing <= 1 || !self.has_committed_in_term(),
                "{changing} uncommitted memberships"
            );
            for progress in leader.peers.values() {
                progress.check_invariants(last);
            }
        }
    }

    /// Notes the state before a step.
    pub(super) fn before_step(&self) -> StateBefore {
        StateBefore {
            hard_state: self.hard_state,
            committed: self.committed,
            applied: self.applied,
            last_snapshot: self.last_snapshot,
            durable: self.writes.durable(),
            next_write: self.writes.next_sequence(),
            is_leader: matches!(self.state, RoleState::Leader(_)),
            is_stopped: self.is_stopped,
        }
    }

    /// Asserts that everything an outgoing message promises is durable, or will be once the log append
    /// `after` is fsynced.
    fn check_message(&self, message: &Message, after: Option<u64>) {
        let hard_state = |what| {
            let is_kept =
                self.writes.is_durable(self.hard_state_write) || after >= Some(self.hard_state_write);
            assert!(is_kept && !self.is_hard_state_dirty, "{what} before the term and the vote are durable");
        };

        let log = |upto: LogIndex, what| {
            let durable = self.writes.durable_after(after).max(self.last_snapshot.index);
            assert!(upto <= durable, "{what} up to {upto}, but only {durable} will be durable");
        };

        match message {
            Message::Vote { last, .. } => {
                hard_state("a member asks for votes");
                log(last.index, "a member asks for votes with a log");
            }
            Message::VoteResponse { granted: true, .. } => hard_state("a member votes"),
            Message::AppendResponse { outcome: AppendOutcome::Matched(upto), .. } => {
                hard_state("a member acknowledges entries");
                log(*upto, "a member acknowledges entries");
            }
            Message::AppendResponse { lease_until, .. } if *lease_until > Timestamp::default() => {
                hard_state("a member grants a lease");
            }
            Message::Forward { .. } | Message::ReadIndex { .. } => {
                assert!(self.is_boot_id_durable(), "a member sends its boot id before that is durable");
            }
            _ => {}
        }
    }
}

impl StateBefore {
    /// Checks the changes and the outputs of a step.
    pub(super) fn check(mut self, raft: &Raft, outputs: &[Output]) {
        let HardState { term, vote, boot, min_log_position: floor } = raft.hard_state;
        let was = self.hard_state;
        assert!(term >= was.term, "the term goes back");
        assert!(boot == was.boot, "the boot id changes");
        assert!(floor == floor.fieldwise_max(was.min_log_position), "the minimum log position goes back");
        let is_same = term == was.term && was.vote.is_some();
        assert!(!is_same || vote == was.vote, "the vote changes within a term");
        assert!(raft.committed >= self.committed, "the commit index goes back");
        assert!(raft.applied.index >= self.applied.index, "the applied index goes back");
        assert!(
            raft.applied.index > self.applied.index || raft.applied == self.applied,
            "an entry is applied twice"
        );
        assert!(raft.last_snapshot.index >= self.last_snapshot.index, "the snapshot goes back");

        let durable_before = self.durable.max(self.last_snapshot.index);
        let durable_now = raft.writes.durable().max(raft.last_snapshot.index);
        assert!(durable_now >= durable_before.min(self.committed), "committed entries are no longer durable");
        assert!(!self.is_stopped || raft.is_stopped, "a stopped member takes part again");
        let mut truncates = false;
        for output in outputs {
            match output {
                Output::Persist { sequence, write } => {
                    truncates |= write.truncate_from.is_some();
                    self.check_write(raft, *sequence, write);
                }
                Output::Send { envelope, after } => {
                    assert!(envelope.from == raft.id && envelope.term <= term, "{envelope:?}");
                    raft.check_message(&envelope.message, *after);
                }
                _ => {}
            }
        }
        assert!(durable_now >= durable_before || truncates, "durable entries are lost without a truncation");
    }

    fn check_write(&mut self, raft: &Raft, sequence: u64, write: &LogAppend) {
        assert!(sequence == self.next_write, "the numbers of log appends have a gap");
        self.next_write += 1;

        // A snapshot beyond the commit index was received from another member. Installing it may truncate
        // committed entries, because it replaces them. Only a follower may do that.
        let is_installed = write.snapshot.is_some_and(|snapshot| snapshot.index > self.committed);
        let first = write.entries.first().map(|entry| entry.id.index);
        let truncated = if is_installed { None } else { write.truncate_from };
        let touched = [truncated, first].into_iter().flatten().min();
        assert!(
            touched.is_none_or(|touched| touched > self.committed),
            "a log append overwrites committed entries"
        );
        let discards_entries = write.truncate_from.is_some() || is_installed;
        assert!(
            !(self.is_leader && discards_entries && matches!(raft.state, RoleState::Leader(_))),
            "a leader truncates its log or installs a snapshot"
        );
        let newest = write.entries.last().map(|entry| entry.id.term);
        let is_of_this_term = newest == Some(raft.hard_state.term);
        assert!(!is_of_this_term || raft.hard_state_write <= sequence, "an entry is written before its term");
    }
}
