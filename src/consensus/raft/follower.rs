//! A follower appends the leader's entries and answers.

use super::{AppendOutcome, COUNTER_MAX, Message, Output, Raft, State};
use crate::base::model::entry::{Entry, EntryId, LogAppend, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};
use crate::consensus::raft::interface::StopReason;

/// Heartbeat round and lease in an answer to the leader.
#[derive(Clone, Copy, Default)]
pub(super) struct HeartbeatReply {
    pub(super) round: u64,
    pub(super) lease_until: Timestamp,
}

/// Creates the answer that the entry at `prev` is missing.
pub(super) fn missing(prev: LogIndex, hint: EntryId, heartbeat: HeartbeatReply, space: u64) -> Message {
    let HeartbeatReply { round, lease_until } = heartbeat;
    Message::AppendAnswer { outcome: AppendOutcome::Missing { prev, hint }, round, lease_until, space }
}

/// Checks that a leader of `term` can have sent these entries.
pub(super) fn check_entries(prev: EntryId, entries: &[Entry], term: Term) -> Result<(), &'static str> {
    let mut before = prev;
    if prev.index.get() > COUNTER_MAX || prev.term > term {
        return Err("an entry is of a later term");
    }
    for Entry { id, .. } in entries {
        if id.index != before.index.next() || id.term < before.term || id.term > term {
            return Err("the entries are not consecutive");
        }
        before = *id;
    }
    let is_sorted = entries.is_sorted_by_key(|entry| entry.time);
    if is_sorted { Ok(()) } else { Err("log time goes back") }
}

impl Raft {
    /// Follows the leader of this term. Returns `false`, and reports a fault, if the term has another leader.
    pub(super) fn follow_leader(&mut self, leader: MemberId, outputs: &mut Vec<Output>) -> bool {
        let is_other = self.leader.is_some_and(|known| known != leader);
        if is_other || matches!(self.state, State::Leader(_)) {
            outputs.push(Output::Fault { member: leader, what: "this term has another leader" });
            return false;
        }
        if self.leader.is_none() || !matches!(self.state, State::Follower) {
            self.become_follower(self.hard_state.term, Some(leader));
        }
        self.election.note_leader(&self.config, &mut self.random);
        true
    }

    /// Appends the entries that follow `prev`, if this log has that one.
    #[expect(clippy::too_many_arguments, reason = "they are the message's fields")]
    pub(super) fn handle_append(
        &mut self,
        leader: MemberId,
        prev: EntryId,
        mut entries: Vec<Entry>,
        committed: LogIndex,
        matched: LogIndex,
        heartbeat: HeartbeatReply,
        outputs: &mut Vec<Output>,
    ) {
        if matched > self.log.last().index {
            // This member has acknowledged these entries in this term, and no leader has truncated them
            // since.
            return self.stop(Some(StopReason::LostData), outputs);
        }
        let before = self.log.before().index;
        if prev.index < before {
            // The leader does not know yet that the snapshot covers these entries.
            return self.answer_matched(leader, before, false, heartbeat, outputs);
        }
        if !self.log.has(prev) {
            let hint = self.log.newest_common(prev);
            return self.answer(leader, missing(prev.index, hint, heartbeat, self.space()), true, outputs);
        }
        let upto = entries.last().map_or(prev, |entry| entry.id).index;
        let has_entries = !entries.is_empty();
        // A late message may have fewer entries. Those that this log has already stay, and so do the ones
        // after them.
        let known = entries.iter().take_while(|entry| self.log.has(entry.id)).count();
        entries.drain(..known);
        if !self.append_new(leader, entries, committed.min(upto), outputs) {
            return;
        }
        self.answer_matched(leader, upto, has_entries, heartbeat, outputs);
        self.apply_committed(outputs);
    }

    /// Appends entries, and truncates conflicting ones first. Returns `false`, and reports a fault, if those
    /// are committed.
    fn append_new(
        &mut self,
        leader: MemberId,
        entries: Vec<Entry>,
        committed: LogIndex,
        outputs: &mut Vec<Output>,
    ) -> bool {
        let first = entries.first().map(|entry| entry.id.index);
        let truncate_from = first.filter(|first| *first <= self.log.last().index);
        if let Some(from) = truncate_from {
            if from <= self.committed {
                let what = "the entries would overwrite committed ones";
                outputs.push(Output::Fault { member: leader, what });
                return false;
            }
            self.log.truncate(from);
            self.memberships.truncate(from);
        }
        for entry in &entries {
            if let Payload::Membership(membership) = &entry.payload {
                self.memberships.push(entry.id.index, (**membership).clone());
            }
            self.log.push(entry.clone());
        }
        self.commit_to(committed);
        if !entries.is_empty() {
            self.persist(LogAppend { truncate_from, entries, ..LogAppend::default() }, outputs);
        }
        true
    }

    /// Acknowledges this log up to `upto`. The answer waits for the sync if `waits_for_sync`, and otherwise
    /// covers only what is durable.
    pub(super) fn answer_matched(
        &mut self,
        leader: MemberId,
        upto: LogIndex,
        waits_for_sync: bool,
        heartbeat: HeartbeatReply,
        outputs: &mut Vec<Output>,
    ) {
        let HeartbeatReply { round, lease_until } = heartbeat;
        let durable = self.writes.durable();
        let matched = if waits_for_sync { upto } else { upto.min(durable) };
        let outcome = AppendOutcome::Matched(matched);
        let answer = Message::AppendAnswer { outcome, round, lease_until, space: self.space() };
        self.answer(leader, answer, matched <= durable, outputs);
    }

    /// Answers the leader. Heartbeats wait for the disk only if the term is not durable yet: the answer
    /// grants a lease and confirms entries in this term, so a crash must not undo it.
    fn answer(&mut self, leader: MemberId, answer: Message, is_durable: bool, outputs: &mut Vec<Output>) {
        if is_durable && self.is_hard_state_durable() {
            self.message_sender().send(leader, answer, outputs);
        } else {
            self.send_when_durable(leader, answer, outputs);
        }
    }

    /// Returns how many more bytes of entries this member can take. Committed entries that are not applied
    /// count. Uncommitted ones do not, because the leader limits them, and committing them may take more
    /// entries.
    fn space(&self) -> u64 {
        self.config.uncommitted_bytes.saturating_sub(self.proposals.backlog)
    }
}
