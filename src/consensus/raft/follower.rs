//! The follower's side of replication: it appends the leader's entries to its log, and acknowledges them.

use super::{AppendOutcome, COUNTER_MAX, Message, Output, Raft, RoleState, StopCause};
use crate::base::model::entry::{Entry, EntryId, LogAppend, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};

/// The fields of a follower's response that confirm the leadership: the heartbeat round that it echoes, and
/// the end of the lease that it grants.
#[derive(Clone, Copy, Default)]
pub(super) struct HeartbeatAck {
    pub(super) round: u64,
    pub(super) lease_until: Timestamp,
}

/// Builds the response that rejects an `Append`, because the follower's log lacks the leader's entry at
/// `prev`.
pub(super) fn append_rejection(
    prev: LogIndex,
    hint: EntryId,
    heartbeat: HeartbeatAck,
    space: u64,
) -> Message {
    let HeartbeatAck { round, lease_until } = heartbeat;
    Message::AppendResponse { outcome: AppendOutcome::Missing { prev, hint }, round, lease_until, space }
}

/// Checks that a correct leader of `term` could have sent these entries: they follow `prev` without gaps,
/// their terms and times never decrease, and none is from a later term.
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
    /// Accepts `leader` as the leader of the current term, and resets the election timer unless that leader
    /// is stalled. Returns `false`, and reports a protocol violation, if the term already has another leader.
    pub(super) fn follow_leader(&mut self, leader: MemberId, outputs: &mut Vec<Output>) -> bool {
        let is_other = self.leader.is_some_and(|known| known != leader);
        if is_other || matches!(self.state, RoleState::Leader(_)) {
            outputs.push(Output::Fault { member: leader, what: "this term has another leader" });
            return false;
        }
        if self.leader.is_none() || !matches!(self.state, RoleState::Follower) {
            self.become_follower(self.hard_state.term, Some(leader));
        }
        if self.should_replace_leader() {
            self.election.note_stalled_leader(&self.config, &mut self.random);
        } else {
            self.election.note_leader(&self.config, &mut self.random);
        }
        true
    }

    /// Handles a [`Message::Append`]. Stores and acknowledges `entries` if the local log contains `prev`, the
    /// entry before them. Otherwise rejects them.
    #[expect(clippy::too_many_arguments, reason = "they are the message's fields")]
    pub(super) fn handle_append(
        &mut self,
        leader: MemberId,
        prev: EntryId,
        mut entries: Vec<Entry>,
        committed: LogIndex,
        matched: LogIndex,
        heartbeat: HeartbeatAck,
        outputs: &mut Vec<Output>,
    ) {
        if matched > self.log.last().index {
            // The log lacks entries that this member acknowledged in this term. No leader can have truncated
            // them since, so the disk must have lost them.
            return self.stop(Some(StopCause::LostData), outputs);
        }

        let before = self.log.before().index;
        if prev.index < before {
            // The leader is sending entries that this member's snapshot already covers. Tell it where the
            // snapshot ends.
            return self.acknowledge_append(leader, before, false, heartbeat, outputs);
        }

        if !self.log.contains(prev) {
            let hint = self.log.newest_common(prev);
            return self.respond(
                leader,
                append_rejection(prev.index, hint, heartbeat, self.space()),
                true,
                outputs,
            );
        }

        let upto = entries.last().map_or(prev, |entry| entry.id).index;
        let has_entries = !entries.is_empty();

        // Skip the entries that the log already contains. Truncating after `prev` would be wrong, because a
        // delayed message would then delete newer entries that have arrived in the meantime.
        let known = entries.iter().take_while(|entry| self.log.contains(entry.id)).count();
        entries.drain(..known);

        // Commit no further than `upto`, because later local entries have not been compared with the leader's
        // log.
        if !self.append_new(leader, entries, committed.min(upto), outputs) {
            return;
        }

        self.acknowledge_append(leader, upto, has_entries, heartbeat, outputs);
        self.apply_committed(outputs);
    }

    /// Appends `entries`, after truncating any local entries that conflict with them, and advances the commit
    /// index. Returns `false`, and reports a protocol violation, if that would overwrite committed entries.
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
            self.truncate(from);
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

    /// Tells the leader that the local log matches its log up to `upto`. With `waits_for_sync`, the response
    /// is held back until those entries are durable. Otherwise it acknowledges only the part that is already
    /// durable.
    pub(super) fn acknowledge_append(
        &mut self,
        leader: MemberId,
        upto: LogIndex,
        waits_for_sync: bool,
        heartbeat: HeartbeatAck,
        outputs: &mut Vec<Output>,
    ) {
        let HeartbeatAck { round, lease_until } = heartbeat;
        let durable = self.writes.durable();
        let matched = if waits_for_sync { upto } else { upto.min(durable) };
        let outcome = AppendOutcome::Matched(matched);
        let response = Message::AppendResponse { outcome, round, lease_until, space: self.space() };
        self.respond(leader, response, matched <= durable, outputs);
    }

    /// Sends `response` to the leader. `is_durable` says whether the entries that it acknowledges are already
    /// fsynced. If not, the response waits for the disk. It also waits while the current term is not durable,
    /// because it makes promises for this term that a crash must not undo.
    fn respond(&mut self, leader: MemberId, response: Message, is_durable: bool, outputs: &mut Vec<Output>) {
        if is_durable && self.is_hard_state_durable() {
            self.message_sender().send(leader, response, outputs);
        } else {
            self.send_when_durable(leader, response, outputs);
        }
    }

    /// Returns a response that acknowledges no entry, confirms no read, and grants no lease.
    pub(super) fn empty_append_response(&self) -> Message {
        let HeartbeatAck { round, lease_until } = HeartbeatAck::default();
        let outcome = AppendOutcome::Matched(LogIndex::default());
        Message::AppendResponse { outcome, round, lease_until, space: self.space() }
    }

    /// Returns how many more bytes of entries this follower is ready to receive. Uncommitted entries do not
    /// reduce the amount, because the leader already limits them, and may have to send further entries before
    /// it can commit them.
    fn space(&self) -> u64 {
        if self.is_append_blocked { 0 } else { self.config.uncommitted_bytes }
    }
}
