//! Linearizable reads without a log entry (ReadIndex), and reads by lease.
//!
//! A read must see all writes that were answered before it began. So the leader notes its commit index and
//! confirms with a round of heartbeats that it still leads. The read is ready when its member has applied the
//! log up to that index. One round serves all reads that came before it. Reads that arrive during a round
//! wait for the next.
//!
//! ```text
//!   caller ─► unsent ─► requested {number} ── ReadIndex ──► leader: waiting ─► round {number, index}
//!                                                                                   │ a quorum answers
//!   ReadReady ◄─ applied ◄─ confirmed {index} ◄── ReadIndexAnswer ──────────────────┘
//! ```
//! The leader numbers the rounds, and each member numbers its requests. So a late answer never confirms a
//! newer read. A request that is repeated because of a slow answer keeps its number, and either answer is
//! valid.
//!
//! With [`RaftConfig::lease`](super::RaftConfig::lease) a leader answers without a round while a quorum has
//! granted it a lease.

use std::collections::VecDeque;

use super::quorum::{is_quorum, quorum_value};
use super::{Message, Output, ProposalError, Raft, State};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Timestamp};

/// End of the lease that a leader grants itself.
const FOREVER: Timestamp = Timestamp::new(u64::MAX);

/// Reads of this member's callers, by token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    /// Reads that are not yet part of a request to a leader.
    unsent: Vec<u64>,
    /// Request to the leader that has no answer yet.
    requested: Option<ReadIndexRequest>,
    /// Reads with a known index that this member has not applied yet, in order.
    confirmed: VecDeque<(LogIndex, Vec<u64>)>,
    /// Number of the newest request.
    number: u64,
    count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadIndexRequest {
    number: u64,
    tokens: Vec<u64>,
    age: u32,
    /// Whether the request is to be sent now.
    is_due: bool,
}

/// Rounds of heartbeats that confirm the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rounds {
    /// Reads for the next round.
    waiting: Vec<Reader>,
    /// Round in progress.
    round: Option<Round>,
    newest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    /// Commit index when the round began.
    index: LogIndex,
    readers: Vec<Reader>,
}

/// Receiver of the index that a round has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Reader {
    /// Callers of this member, by token.
    Local(Vec<u64>),
    /// Another member, with the number of its request.
    Peer { member: MemberId, boot: BootId, number: u64 },
}

impl Rounds {
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }
}

impl Reads {
    /// Puts reads back whose request may be lost, because the leader or the connection has changed.
    pub(super) fn reset_sent(&mut self) {
        if let Some(requested) = self.requested.take() {
            self.unsent.extend(requested.tokens);
        }
    }

    /// Puts this member's own reads back when it stops leading.
    pub(super) fn requeue(&mut self, rounds: Rounds) {
        let under_way = rounds.round.into_iter().flat_map(|round| round.readers);
        for reader in under_way.chain(rounds.waiting) {
            if let Reader::Local(tokens) = reader {
                self.unsent.extend(tokens);
            }
        }
    }

    pub(super) fn tick(&mut self, timeout: u32) {
        if let Some(requested) = &mut self.requested {
            requested.age += 1;
            if requested.age >= timeout {
                (requested.age, requested.is_due) = (0, true);
            }
        }
    }

    /// Returns the number of the request to send now, if there is one.
    fn next_request(&mut self) -> Option<u64> {
        if self.requested.is_none() && !self.unsent.is_empty() {
            self.number += 1;
            let tokens = std::mem::take(&mut self.unsent);
            self.requested = Some(ReadIndexRequest { number: self.number, tokens, age: 0, is_due: true });
        }
        let requested = self.requested.as_mut()?;
        std::mem::take(&mut requested.is_due).then_some(requested.number)
    }

    fn confirm(&mut self, index: LogIndex, tokens: Vec<u64>, applied: LogIndex, outputs: &mut Vec<Output>) {
        let index = self.confirmed.back().map_or(index, |(newest, _)| index.max(*newest));
        self.confirmed.push_back((index, tokens));
        self.applied(applied, outputs);
    }

    /// Answers all reads that wait for an index up to `applied`.
    pub(super) fn applied(&mut self, applied: LogIndex, outputs: &mut Vec<Output>) {
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied)
            && let Some((_, tokens)) = self.confirmed.pop_front()
        {
            self.count -= tokens.len();
            outputs.extend(tokens.into_iter().map(|token| Output::ReadReady { token }));
        }
    }

    pub(super) fn refuse_all(&mut self, outputs: &mut Vec<Output>) {
        self.reset_sent();
        let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, tokens)| tokens);
        let tokens = std::mem::take(&mut self.unsent).into_iter().chain(confirmed);
        outputs.extend(tokens.map(|token| Output::ReadRefused { token, reason: ProposalError::Stopped }));
        self.count = 0;
    }
}

impl Raft {
    /// Takes a read of a caller.
    pub(super) fn read(&mut self, token: u64, outputs: &mut Vec<Output>) {
        let reason = if self.is_stopped {
            ProposalError::Stopped
        } else if self.reads.count >= self.config.reads {
            ProposalError::Busy
        } else {
            // `send_reads` sends the request at the end of the step.
            self.reads.count += 1;
            return self.reads.unsent.push(token);
        };
        outputs.push(Output::ReadRefused { token, reason });
    }

    /// Takes a read request of another member.
    pub(super) fn handle_read_index(&mut self, member: MemberId, boot: BootId, number: u64) {
        let is_member = self.memberships.current().contains(member);
        if let State::Leader(leader) = &mut self.state
            && is_member
        {
            // A member has one request at a time, so a newer one replaces the old.
            leader
                .rounds
                .waiting
                .retain(|reader| !matches!(reader, Reader::Peer { member: m, .. } if *m == member));
            leader.rounds.waiting.push(Reader::Peer { member, boot, number });
        }
    }

    /// Sends the request for new reads, or starts a round if this member leads.
    pub(super) fn send_reads(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let is_booted = self.is_booted();
        match (&mut self.state, self.leader) {
            (State::Leader(leader), _) => {
                if !self.reads.unsent.is_empty() {
                    leader.rounds.waiting.push(Reader::Local(std::mem::take(&mut self.reads.unsent)));
                }
                let has_readers = leader.rounds.round.is_some() || !leader.rounds.waiting.is_empty();
                // The round may have waited for members that are no longer voters.
                if has_readers && !self.count_round(now, outputs) {
                    self.begin_round(now, outputs);
                }
            }
            (_, Some(leader)) if is_booted => {
                if let Some(number) = self.reads.next_request() {
                    let boot = self.hard_state.boot;
                    self.message_sender().send(leader, Message::ReadIndex { boot, number }, outputs);
                }
            }
            _ => {}
        }
    }

    fn begin_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let State::Leader(leader) = &self.state else { return };
        let is_needed = !leader.rounds.waiting.is_empty() && leader.rounds.round.is_none();
        // The leader may not know all committed entries before it has committed one of its own term.
        if !is_needed || !self.has_committed_in_term() {
            return;
        }
        let index = self.committed;
        let has_lease = self.has_lease(now);
        let State::Leader(leader) = &mut self.state else { return };
        let readers = std::mem::take(&mut leader.rounds.waiting);
        if has_lease {
            return self.answer_readers(index, readers, outputs);
        }
        leader.rounds.newest += 1;
        leader.rounds.round = Some(Round { index, readers });
        if !self.count_round(now, outputs) {
            self.confirm_leadership(now, outputs);
        }
    }

    /// Sends heartbeats with a new round number, without waiting for the round in progress. The reads of that round
    /// are then confirmed by the new one, which is safe because it also began after them.
    pub(super) fn send_extra_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let State::Leader(leader) = &mut self.state else { return };
        leader.rounds.newest += 1;
        self.confirm_leadership(now, outputs);
    }

    /// Ends the round in progress if a quorum has confirmed it. Returns whether it has.
    pub(super) fn count_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) -> bool {
        let (me, membership) = (self.id, self.memberships.current());
        let State::Leader(leader) = &mut self.state else { return false };
        let newest = leader.rounds.newest;
        let confirms =
            |member| member == me || leader.peers.get(&member).is_some_and(|peer| peer.round >= newest);
        if leader.rounds.round.is_none() || !is_quorum(membership, confirms) {
            return false;
        }
        if let Some(Round { index, readers }) = leader.rounds.round.take() {
            self.answer_readers(index, readers, outputs);
        }
        self.begin_round(now, outputs);
        true
    }

    fn answer_readers(&mut self, index: LogIndex, readers: Vec<Reader>, outputs: &mut Vec<Output>) {
        for reader in readers {
            match reader {
                Reader::Local(tokens) => self.reads.confirm(index, tokens, self.applied.index, outputs),
                Reader::Peer { member, boot, number } => {
                    self.message_sender().send(
                        member,
                        Message::ReadIndexAnswer { boot, number, index },
                        outputs,
                    );
                }
            }
        }
    }

    /// Handles the leader's answer to a read request.
    pub(super) fn handle_read_index_answer(
        &mut self,
        from: MemberId,
        boot: BootId,
        number: u64,
        index: LogIndex,
        outputs: &mut Vec<Output>,
    ) {
        let is_ours = self.leader == Some(from) && boot == self.hard_state.boot;
        if let Some(requested) =
            self.reads.requested.take_if(|requested| is_ours && requested.number == number)
        {
            self.reads.confirm(index, requested.tokens, self.applied.index, outputs);
        }
    }

    /// Whether a quorum has granted leases that still hold, so that no other leader can exist.
    fn has_lease(&self, now: Timestamp) -> bool {
        let (Some(_), State::Leader(leader)) = (self.config.lease, &self.state) else { return false };
        let lease_until =
            quorum_value(self.memberships.current(), |member| match leader.peers.get(&member) {
                _ if member == self.id => FOREVER,
                Some(peer) => peer.lease_until,
                None => Timestamp::default(),
            });
        !leader.has_sent_timeout_now && now < lease_until
    }
}
