//! The entry point for messages from other members. It validates each message, compares its term with the
//! current term, and dispatches it to its handler.

use super::events::{Ballot, RaftEvent, StepDownReason, VoteRefusal};
use super::message::{Envelope, Message};
use super::{COUNTER_MAX, Output, Raft, follower};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{LogIndex, MemberId, Term, Timestamp};

impl Raft {
    /// Validates a message and dispatches it to its handler. Most messages from an older term are rejected or
    /// dropped.
    pub(super) fn receive(&mut self, now: Timestamp, envelope: Envelope, outputs: &mut Vec<Output>) {
        let Envelope { from, to, term, message } = envelope;
        if self.is_stopped {
            return;
        }
        if let Err(what) = self.check_envelope(from, to, term, &message) {
            return outputs.push(Output::Fault { member: from, what });
        }
        if self.is_bootstrapping() {
            return self.note_term_while_bootstrapping(from, term, outputs);
        }

        // Two messages are valid even from an older term: the response to a pre-vote, because a voter that is
        // behind responds in its own term, and the notice of a removal, because a removal is final.
        let is_valid_in_any_term =
            matches!(message, Message::PreVoteResponse { .. } | Message::Removed { .. });
        if term < self.hard_state.term && !is_valid_in_any_term {
            return self.reject_stale_message(from, message, outputs);
        }
        if term > self.hard_state.term && !self.follow_newer_term(from, term, &message) {
            return;
        }

        // From here on the terms are equal, or the message does not depend on them.
        match message {
            Message::PreVote { term, last } => self.handle_pre_vote_request(from, term, last, outputs),
            Message::PreVoteResponse { term, granted } => {
                self.handle_pre_vote_response(from, term, granted, outputs)
            }
            Message::Vote { boot, last, is_transfer } => {
                self.handle_vote_request(from, boot, last, is_transfer, outputs);
            }
            Message::VoteResponse { boot, granted } => {
                self.handle_vote_response(now, from, boot, granted, outputs)
            }
            Message::Append { prev, entries, committed, matched, round, clock } => {
                if self.follow_leader(from, outputs) {
                    let heartbeat = follower::HeartbeatAck { round, lease_until: self.grant_lease(clock) };
                    self.handle_append(from, prev, entries, committed, matched, heartbeat, outputs);
                }
            }
            Message::AppendResponse { outcome, round, lease_until, space } => {
                let heartbeat = follower::HeartbeatAck { round, lease_until };
                self.handle_append_response(now, from, outcome, heartbeat, space, outputs);
            }
            Message::Forward { boot, first, applied_sequence, commands, deadline } => {
                self.handle_forward(now, from, boot, first, applied_sequence, commands, deadline, outputs);
            }
            Message::ForwardResponse { boot, next } => self.handle_forward_response(from, boot, next),
            Message::ReadIndex { boot, number } => self.handle_read_index(from, boot, number),
            Message::ReadIndexResponse { boot, number, index } => {
                self.handle_read_index_response(from, boot, number, index, outputs);
            }
            Message::SnapshotOffer { snapshot } => {
                if self.follow_leader(from, outputs) {
                    self.handle_snapshot_offer(from, snapshot, outputs);
                }
            }
            Message::SnapshotRequest { snapshot, offset } => {
                self.send_chunk(from, snapshot, offset, outputs);
            }
            Message::SnapshotChunk { snapshot, offset, bytes, is_last } => {
                if self.follow_leader(from, outputs) {
                    self.handle_chunk(snapshot, offset, bytes, is_last, outputs);
                }
            }
            Message::TimeoutNow { last } => {
                if self.follow_leader(from, outputs) {
                    self.campaign_after_transfer(last, outputs);
                }
            }
            Message::LeaderRequest { token, request } => {
                self.handle_forwarded_request(now, from, token, request, outputs)
            }
            Message::LeaderResponse { token, result } => {
                self.handle_leader_response(from, token, result, outputs)
            }
            Message::Removed { committed } => self.handle_removal(committed, outputs),
            Message::Committed { upto } => {
                if self.follow_leader(from, outputs) {
                    self.handle_committed(upto, outputs);
                }
            }
        }
    }

    /// Rejects a message that no correct member could have sent, such as one with an impossibly high term.
    /// The local log is not consulted.
    fn check_envelope(
        &self,
        from: MemberId,
        to: MemberId,
        term: Term,
        message: &Message,
    ) -> Result<(), &'static str> {
        let is_forwarding = matches!(message, Message::Forward { .. } | Message::ForwardResponse { .. });
        if to != self.id || (from == self.id && !is_forwarding) {
            return Err("the message is for another member");
        }
        if term.get() > COUNTER_MAX {
            return Err("the term is impossibly high");
        }

        match message {
            Message::Append { prev, entries, .. } => follower::check_entries(*prev, entries, term),
            Message::Committed { upto } => follower::check_entries(*upto, &[], term),
            Message::PreVote { term, .. } if term.get() > COUNTER_MAX => Err("the term is impossibly high"),
            Message::Forward { first, .. } if *first == 0 || *first > COUNTER_MAX => {
                Err("the number of a proposal is impossible")
            }
            Message::SnapshotOffer { snapshot } | Message::SnapshotChunk { snapshot, .. }
                if snapshot.index.get() > COUNTER_MAX || snapshot.term > term =>
            {
                Err("the snapshot is of a later term or an impossibly high index")
            }
            Message::SnapshotChunk { offset, .. } if *offset > COUNTER_MAX => {
                Err("the snapshot is impossibly long")
            }
            _ => Ok(()),
        }
    }

    /// Handles a message from a newer term, which normally makes this member a follower in that term. Returns
    /// `false` if the message must be ignored.
    fn follow_newer_term(&mut self, from: MemberId, term: Term, message: &Message) -> bool {
        let leader = match message {
            // A pre-vote only proposes a term, so it never changes the receiver's term.
            Message::PreVote { .. } => return true,
            // This member hears from a leader, or may have granted a lease before a restart. A candidate must
            // not disturb that leader.
            Message::Vote { is_transfer: false, .. } if self.has_active_leader() => {
                let decision = Err(VoteRefusal::ActiveLeader);
                self.record(RaftEvent::VoteDecided { ballot: Ballot::Vote, candidate: from, decision });
                return false;
            }
            Message::Append { .. }
            | Message::Committed { .. }
            | Message::SnapshotOffer { .. }
            | Message::SnapshotChunk { .. }
            | Message::TimeoutNow { .. } => Some(from),
            _ => None,
        };
        self.record_step_down(StepDownReason::NewerTerm { member: from, term });
        self.become_follower(term, leader);
        true
    }

    /// Rejects a message from an older term, so that a stale leader steps down and a candidate catches up.
    fn reject_stale_message(&self, from: MemberId, message: Message, outputs: &mut Vec<Output>) {
        let response = match message {
            Message::PreVote { term, .. } => Message::PreVoteResponse { term, granted: false },
            Message::Vote { boot, .. } => Message::VoteResponse { boot, granted: false },
            Message::Append { .. } | Message::SnapshotOffer { .. } | Message::SnapshotChunk { .. } => {
                follower::append_rejection(
                    LogIndex::default(),
                    EntryId::default(),
                    follower::HeartbeatAck::default(),
                    0,
                )
            }
            _ => return,
        };
        self.message_sender().send(from, response, outputs);
    }
}
