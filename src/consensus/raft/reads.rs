//! Linearizable reads without a log entry (ReadIndex), and reads by lease.
//!
//! A read must see all writes that were acknowledged before it began. So the leader notes its commit index
//! and confirms with a round of heartbeats that it still leads. The read is ready when its member has applied
//! the log up to that index. One round serves all reads that came before it. Reads that arrive during a round
//! wait for the next.
//!
//! ```text
//!   caller ─► unsent ─► requested {number} ── ReadIndex ──► leader: waiting ─► round {number, index}
//!                                                                                   │ a quorum responds
//!   ReadReady ◄─ applied ◄─ confirmed {index} ◄── ReadIndexResponse ────────────────┘
//! ```
//! The leader numbers the rounds, and each member numbers its requests. So a late response never confirms a
//! newer read. A request that is retried because of a slow response keeps its number, and either response is
//! valid.
//!
//! With [`RaftConfig::lease`](super::RaftConfig::lease) a leader serves reads without a round while a quorum
//! has granted it a lease.

use std::collections::VecDeque;

use super::quorum::{is_quorum, quorum_value};
use super::{Message, Output, ProposalError, Raft, RoleState};
use crate::base::model::ids::{BootId, LogIndex, MemberId, Timestamp};

/// The expiry time that a leader uses for itself when it checks whether a quorum's leases are still valid.
const FOREVER: Timestamp = Timestamp::new(u64::MAX);

/// The pending linearizable reads of local callers. Each read is represented by the token that its caller
/// chose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    /// Reads that are not yet part of a request to a leader.
    unsent: Vec<u64>,
    /// Request to the leader that has no response yet.
    requested: Option<ReadIndexRequest>,
    /// Reads that the leader has confirmed, grouped by the log index that must be applied before they can
    /// run. Sorted by that index.
    confirmed: VecDeque<(LogIndex, Vec<u64>)>,
    /// Number of the newest request.
    number: u64,
    /// The total number of pending reads, in all stages.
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

/// The rounds of heartbeats with which a leader confirms that it still leads, before it serves linearizable
/// reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReadRounds {
    /// Reads that wait for the next round of heartbeats to begin.
    waiting: Vec<Reader>,
    /// Round in progress.
    round: Option<ReadRound>,
    /// The number of the most recent round of heartbeats.
    newest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadRound {
    /// Commit index when the round began.
    index: LogIndex,
    readers: Vec<Reader>,
}

/// A requester that waits for the leader to confirm the log index for a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Reader {
    /// The tokens of reads that were started on the leader itself.
    Local(Vec<u64>),
    /// Another member, with the number of its request.
    Peer { member: MemberId, boot: BootId, number: u64 },
}

impl ReadRounds {
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }
}

impl Reads {
    /// Marks the requested reads as unsent again. Their request may be lost, because the leader or the
    /// connection has changed.
    pub(super) fn reset_sent(&mut self) {
        if let Some(requested) = self.requested.take() {
            self.unsent.extend(requested.tokens);
        }
    }

    /// When this member stops leading, takes its own unconfirmed reads out of `rounds`, and queues them for
    /// the next leader.
    pub(super) fn requeue(&mut self, rounds: ReadRounds) {
        let in_progress = rounds.round.into_iter().flat_map(|round| round.readers);
        for reader in in_progress.chain(rounds.waiting) {
            if let Reader::Local(tokens) = reader {
                self.unsent.extend(tokens);
            }
        }
    }

    pub(super) fn tick(&mut self, timeout: u32) {
        if let Some(requested) = &mut self.requested {
            requested.age += 1;
            if requested.age >= timeout {
                requested.age = 0;
                requested.is_due = true;
            }
        }
    }

    /// Returns the number of the `ReadIndex` request to send now, or `None` if nothing is due. Only one
    /// request is outstanding at a time, and a new one covers all unsent reads.
    fn next_request(&mut self) -> Option<u64> {
        if self.requested.is_none() && !self.unsent.is_empty() {
            self.number += 1;
            let tokens = std::mem::take(&mut self.unsent);
            self.requested = Some(ReadIndexRequest { number: self.number, tokens, age: 0, is_due: true });
        }

        let requested = self.requested.as_mut()?;
        if !requested.is_due {
            return None;
        }

        requested.is_due = false;
        Some(requested.number)
    }

    fn confirm(&mut self, index: LogIndex, tokens: Vec<u64>, applied: LogIndex, outputs: &mut Vec<Output>) {
        let index = self.confirmed.back().map_or(index, |(newest, _)| index.max(*newest));
        self.confirmed.push_back((index, tokens));
        self.applied(applied, outputs);
    }

    /// Releases all reads that wait for an index up to `applied`.
    pub(super) fn applied(&mut self, applied: LogIndex, outputs: &mut Vec<Output>) {
        while let Some((_, tokens)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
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
    /// Queues a linearizable read of a local caller. Refuses it if this member has stopped, or too many reads
    /// are waiting.
    pub(super) fn read(&mut self, token: u64, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            outputs.push(Output::ReadRefused { token, reason: ProposalError::Stopped });
        } else if self.reads.count >= self.config.reads {
            outputs.push(Output::ReadRefused { token, reason: ProposalError::Busy });
        } else {
            // `send_reads` sends the request at the end of the step.
            self.reads.count += 1;
            self.reads.unsent.push(token);
        }
    }

    /// On the leader, queues a follower's read request for the next round of heartbeats.
    pub(super) fn handle_read_index(&mut self, member: MemberId, boot: BootId, number: u64) {
        let is_member = self.memberships.current().contains(member);
        if let RoleState::Leader(leader) = &mut self.state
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

    /// Gets new reads confirmed: a follower sends the leader a `ReadIndex` request, and a leader starts a
    /// round of heartbeats.
    pub(super) fn send_reads(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let is_boot_id_durable = self.is_boot_id_durable();
        match (&mut self.state, self.leader) {
            (RoleState::Leader(leader), _) => {
                if !self.reads.unsent.is_empty() {
                    leader.rounds.waiting.push(Reader::Local(std::mem::take(&mut self.reads.unsent)));
                }
                let has_readers = leader.rounds.round.is_some() || !leader.rounds.waiting.is_empty();
                // Count the current round again even without a new response, because it may have been waiting
                // for members that are no longer voters.
                if has_readers && !self.count_round(now, outputs) {
                    self.begin_round(now, outputs);
                }
            }
            (_, Some(leader)) if is_boot_id_durable => {
                if let Some(number) = self.reads.next_request() {
                    let boot = self.hard_state.boot;
                    self.message_sender().send(leader, Message::ReadIndex { boot, number }, outputs);
                }
            }
            _ => {}
        }
    }

    /// Starts a round of heartbeats for the waiting reads, unless one is in progress. A leader that holds a
    /// lease confirms the reads at once instead.
    fn begin_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let RoleState::Leader(leader) = &self.state else { return };
        let is_needed = !leader.rounds.waiting.is_empty() && leader.rounds.round.is_none();

        // The leader may not know all committed entries before it has committed an entry of its own term.
        if !is_needed || !self.has_committed_in_term() {
            return;
        }

        let index = self.committed;
        let has_lease = self.has_lease(now);
        let RoleState::Leader(leader) = &mut self.state else { return };
        let readers = std::mem::take(&mut leader.rounds.waiting);
        if has_lease {
            return self.confirm_readers(index, readers, outputs);
        }

        leader.rounds.newest += 1;
        leader.rounds.round = Some(ReadRound { index, readers });

        // If the leader is a quorum by itself, the round completes without any heartbeat.
        if !self.count_round(now, outputs) {
            self.confirm_leadership(now, outputs);
        }
    }

    /// Sends heartbeats with a new round number, without waiting for the round in progress. The reads of that
    /// round are then confirmed by the new round, which is safe because it also began after them.
    pub(super) fn send_extra_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let RoleState::Leader(leader) = &mut self.state else { return };
        leader.rounds.newest += 1;
        self.confirm_leadership(now, outputs);
    }

    /// If a quorum has acknowledged the current round of heartbeats, confirms its reads, starts the next
    /// round if needed, and returns `true`.
    pub(super) fn count_round(&mut self, now: Timestamp, outputs: &mut Vec<Output>) -> bool {
        let me = self.id;
        let membership = self.memberships.current();
        let RoleState::Leader(leader) = &mut self.state else { return false };
        let newest = leader.rounds.newest;
        let confirms =
            |member| member == me || leader.peers.get(&member).is_some_and(|peer| peer.round >= newest);
        if leader.rounds.round.is_none() || !is_quorum(membership, confirms) {
            return false;
        }

        if let Some(ReadRound { index, readers }) = leader.rounds.round.take() {
            self.confirm_readers(index, readers, outputs);
        }

        self.begin_round(now, outputs);
        true
    }

    fn confirm_readers(&mut self, index: LogIndex, readers: Vec<Reader>, outputs: &mut Vec<Output>) {
        for reader in readers {
            match reader {
                Reader::Local(tokens) => self.reads.confirm(index, tokens, self.applied.index, outputs),
                Reader::Peer { member, boot, number } => {
                    self.message_sender().send(
                        member,
                        Message::ReadIndexResponse { boot, number, index },
                        outputs,
                    );
                }
            }
        }
    }

    /// Handles the leader's response to a read request.
    pub(super) fn handle_read_index_response(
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
        if self.config.lease.is_none() {
            return false;
        }

        let RoleState::Leader(leader) = &self.state else { return false };
        let lease_until =
            quorum_value(self.memberships.current(), |member| match leader.peers.get(&member) {
                _ if member == self.id => FOREVER,
                Some(peer) => peer.lease_until,
                None => Timestamp::default(),
            });
        !leader.has_sent_timeout_now && now < lease_until
    }
}
