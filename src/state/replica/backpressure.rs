//! Backpressure: which writes the replica accepts, delays or refuses when the log or the disk is full.
//!
//! Log segments and snapshots are prepared on other threads, and a member of a cluster never waits for them
//! during a step. If such work is about to provide space, a proposal is *delayed*: it waits in a queue. If no
//! space is to be expected, the proposal is refused.
//!
//! ```text
//!                               Ready       NotYet                             Full
//!   a proposal, a Forward ──►   accepted    delayed until a flush finds space  refused
//!   an Append             ──►   accepted    entries dropped, leader told       entries dropped, leader told
//! ```
//! A full log accepts only commands that free space, such as deletes. A leader whose log is full is
//! replaced by a member with space, and delays other writes until then. If too few members have space, the
//! leader refuses these writes, and reports the reason to all members.

use std::collections::VecDeque;
use std::sync::Arc;

use super::log_space::SpaceAvailability;
use super::step::respond;
use super::{CallerResponse, Outputs, Replica};
use crate::base::model::codec;
use crate::base::model::entry::{Entry, Payload};
use crate::base::model::ids::{Term, Timestamp};
use crate::consensus::raft::{self, Envelope, Message, ProposalError, Role};
use crate::consensus::wal::WriteClass;
use crate::state::tree;

/// Maximum number of bytes that a log entry needs in addition to its payload, for its id, time, proposal id,
/// kind and length.
const ENTRY_OVERHEAD_BYTES: usize = 80;

/// A proposal and the token that identifies its caller. The token is `None` if the replica made the proposal
/// itself, to expire keys.
type CallerProposal = (Option<u64>, raft::Proposal);

/// An entry for which a follower has no space.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissingEntry {
    pub(super) bytes: usize,
    /// The term of the leader that has sent it. A later leader may not have the entry.
    term: Term,
}

/// Proposals that wait for space, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct DelayedProposals {
    waiting: VecDeque<DelayedWrite>,
    commands: usize,
    bytes: usize,
}

#[derive(Debug)]
enum DelayedWrite {
    Proposed(Vec<CallerProposal>),
    Forwarded(Envelope),
}

impl DelayedProposals {
    /// Returns the number of delayed commands from local callers. Commands forwarded by peers are not
    /// counted.
    pub(super) fn len(&self) -> usize {
        self.commands
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn push(&mut self, waiting: DelayedWrite, bytes: usize) {
        if let DelayedWrite::Proposed(all) = &waiting {
            self.commands += all.len();
        }
        self.waiting.push_back(waiting);
        self.bytes += bytes;
    }
}

impl Replica {
    /// Passes a peer's message to the Raft core, after dropping the entries or commands that do not fit into
    /// the log. To the sender this looks like a lost message, so it sends them again.
    pub(super) fn receive(&mut self, now: Timestamp, mut envelope: Envelope, outputs: &mut dyn Outputs) {
        let mut class = WriteClass::Ordinary;

        // A leader forwards its own writes to itself, so these are checked here, too.
        if let Message::Forward { commands, .. } = &mut envelope.message
            && self.raft.role() == Role::Leader
        {
            // The batch may be too large for one record here, because the sender may be configured with
            // larger log segments.
            while commands.len() > 1 && commands_size(commands) > self.record_bytes_max() {
                halve(commands);
            }
            let bytes = commands_size(commands);
            match self.space_for_new_write(bytes) {
                SpaceAvailability::Ready => {}
                SpaceAvailability::NotYet => {
                    if self.may_block(bytes) {
                        self.delayed.push(DelayedWrite::Forwarded(envelope), bytes);
                    }
                    return;
                }
                SpaceAvailability::Full(why) => {
                    class = WriteClass::Freeing;
                    self.withdraw_data(commands);
                    // The reason travels to the forwarding member with the message that replicates the no-op
                    // entries.
                    self.report_refusal(&why);
                }
            }
        }

        // Halve the message until it fits. If nothing fits, a `Forward` is dropped, while an `Append` is
        // still handled, without its entries.
        let mut missing_bytes = 0;
        while !self.has_space(&envelope.message, class) {
            let remaining = match &mut envelope.message {
                Message::Append { entries, .. } => {
                    missing_bytes = entries.first().map_or(0, entry_size);
                    halve(entries)
                }
                Message::Forward { commands, .. } => halve(commands),
                _ => 0,
            };
            if remaining > 0 {
                missing_bytes = 0;
            } else if missing_bytes == 0 {
                return;
            }
        }

        if missing_bytes > 0 {
            self.set_missing(now, Some(MissingEntry { bytes: missing_bytes, term: envelope.term }), outputs);
        }
        self.step_raft(now, raft::Input::Receive(envelope), outputs);
    }

    /// Tells the leader, through the Raft core, when this follower runs out of log space and when it has
    /// space again. Otherwise the leader would resend the same entry after every response.
    fn set_missing(&mut self, now: Timestamp, missing: Option<MissingEntry>, outputs: &mut dyn Outputs) {
        self.missing = missing;
        self.step_raft(now, raft::Input::AppendBlocked(missing.is_some()), outputs);
    }

    /// Lets the leader send entries again if the missing one fits now, or its leader is gone.
    pub(super) fn check_missing(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        let Some(MissingEntry { bytes, term }) = self.missing else { return };
        if term < self.raft.hard_state().term || self.has_space_to_follow(bytes) {
            self.set_missing(now, None, outputs);
        }
    }

    /// Refuses forwarded commands by replacing them with no-ops, except for commands that free space.
    ///
    /// The commands cannot simply be dropped, because a member's proposal numbers must appear in the log
    /// without a gap. The no-op also tells the forwarding member that its command was refused.
    fn withdraw_data(&self, commands: &mut [raft::Command]) {
        for command in commands.iter_mut().filter(|command| !is_freeing(&command.0)) {
            command.0 = Arc::clone(&self.config.raft.noop_command);
        }
    }

    /// Whether the log has space for all entries or commands in `message`.
    fn has_space(&mut self, message: &Message, class: WriteClass) -> bool {
        match message {
            // Without a new leader's first entry there are no reads, so even a log at its maximum size
            // accepts that entry.
            Message::Append { entries, .. }
                if matches!(entries[..], [Entry { payload: Payload::Noop, .. }]) =>
            {
                self.has_space_to_free(ENTRY_OVERHEAD_BYTES)
            }
            Message::Append { entries, .. } if !entries.is_empty() => {
                let estimate = entries.iter().map(entry_size).sum();
                self.has_space_to_follow(estimate)
                    // The estimate is too high for many small entries, and could rule out a message that just
                    // fits into a record. So try the exact size, too.
                    || self.has_space_to_follow(codec::encoded_len(entries) + ENTRY_OVERHEAD_BYTES)
            }
            Message::Forward { commands, .. } => {
                let bytes = commands_size(commands);
                match class {
                    WriteClass::Ordinary => matches!(self.space(bytes, class), SpaceAvailability::Ready),
                    WriteClass::Freeing => self.has_space_to_free(bytes),
                }
            }
            _ => true,
        }
    }

    /// Decides whether a new write of `bytes` bytes can be proposed now, has to wait, or is refused.
    ///
    /// It has to wait if earlier proposals are still waiting. It also needs space both in the leader's log
    /// and in the log of this member, which has to apply it.
    fn space_for_new_write(&mut self, bytes: usize) -> SpaceAvailability {
        if self.failure.is_some() || self.raft.is_stopped() {
            // Let the write through, because a stopped Raft core refuses it anyway.
            return SpaceAvailability::Ready;
        }
        if !self.delayed.is_empty() {
            return SpaceAvailability::NotYet;
        }

        let leads = self.raft.role() == Role::Leader;
        match self.space(bytes, WriteClass::Ordinary) {
            SpaceAvailability::NotYet if !self.has_space_wait_timed_out() => SpaceAvailability::NotYet,
            SpaceAvailability::NotYet => {
                self.why_read_only().map_or(SpaceAvailability::NotYet, SpaceAvailability::Full)
            }
            // The write is larger than a log record can be, so neither waiting nor another leader would help.
            SpaceAvailability::Full(why) if bytes > self.record_bytes_max() => SpaceAvailability::Full(why),
            SpaceAvailability::Full(why) if leads => {
                self.note_refusal(bytes);
                // If a member with space will take over as leader, hold the proposal for that member.
                let is_replaced = self.raft.has_healthy_peer_quorum() && !self.has_space_for_small_write();
                if is_replaced { SpaceAvailability::NotYet } else { SpaceAvailability::Full(why) }
            }
            SpaceAvailability::Ready if leads => {
                self.why_no_quorum().map_or(SpaceAvailability::Ready, SpaceAvailability::Full)
            }
            // Even if its own disk is nearly full, a follower accepts writes as long as it can still store
            // the leader's entries.
            _ => self.why_read_only().map_or(SpaceAvailability::Ready, SpaceAvailability::Full),
        }
    }

    /// Whether any proposals are waiting for space in the log. If so, new proposals queue up behind them.
    pub(crate) fn has_delayed_writes(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Proposes commands together, or one by one if the log has no space for all of them.
    ///
    /// `all` is generic so that a single write can be passed as an array, without allocating a `Vec`.
    pub(super) fn propose<A>(&mut self, now: Timestamp, all: A, outputs: &mut dyn Outputs)
    where
        A: AsRef<[CallerProposal]> + IntoIterator<Item = CallerProposal>,
    {
        let entry_bytes: usize =
            all.as_ref().iter().map(|(_, proposal)| proposal.command.len() + ENTRY_OVERHEAD_BYTES).sum();
        let bytes = entry_bytes + ENTRY_OVERHEAD_BYTES;

        // A proposal without a caller expires keys. That frees space, so it may use the log's reserve.
        let has_caller = all.as_ref().iter().any(|(token, _)| token.is_some());
        let space =
            if has_caller { self.space_for_new_write(bytes) } else { self.space(bytes, WriteClass::Freeing) };

        match space {
            SpaceAvailability::Ready => self.propose_now(now, all, outputs),
            // A proposal that expires keys can be dropped, because the next tick makes it again.
            SpaceAvailability::NotYet if !has_caller => {}
            SpaceAvailability::NotYet if self.may_block(bytes) => {
                self.delayed.push(DelayedWrite::Proposed(Vec::from_iter(all)), bytes)
            }
            SpaceAvailability::NotYet => {
                for (token, _) in all {
                    respond(token, CallerResponse::Refused(ProposalError::Busy), outputs);
                }
            }
            SpaceAvailability::Full(why) => match all.as_ref() {
                [(_, proposal)] if is_freeing(&proposal.command) && self.has_space_to_free(bytes) => {
                    self.propose_now(now, all, outputs);
                }
                [(token, _)] => respond(*token, CallerResponse::NoSpace(why), outputs),
                _ => {
                    for proposal in all {
                        self.propose(now, [proposal], outputs);
                    }
                }
            },
        }
    }

    /// Registers the callers as waiting, and passes their proposals to the Raft core without checking for
    /// space.
    fn propose_now(
        &mut self,
        now: Timestamp,
        all: impl IntoIterator<Item = CallerProposal>,
        outputs: &mut dyn Outputs,
    ) {
        let is_unnumbered = self.raft.proposes_unnumbered();
        let term = self.raft.hard_state().term;
        let add = |(token, proposal): CallerProposal| {
            if is_unnumbered {
                self.proposals.add_unnumbered(term, token);
            } else {
                self.proposals.add_numbered(token, proposal.deadline);
            }
            proposal
        };
        let proposals = all.into_iter().map(add).collect();
        self.step_raft(now, raft::Input::Propose(proposals), outputs);
    }

    /// Whether [`Replica::propose`] would pass `command` to Raft right now.
    pub(super) fn has_space_for(&mut self, command: &[u8]) -> bool {
        let bytes = command.len() + 2 * ENTRY_OVERHEAD_BYTES;
        self.delayed.is_empty() && matches!(self.space(bytes, WriteClass::Ordinary), SpaceAvailability::Ready)
    }

    /// Whether `bytes` more bytes fit into the queue of proposals that wait for space. The queue uses Raft's
    /// limit for uncommitted bytes, but an empty queue accepts any size.
    fn may_block(&self, bytes: usize) -> bool {
        self.delayed.is_empty() || (self.delayed.bytes + bytes) as u64 <= self.config.raft.uncommitted_bytes
    }

    /// Retries the proposals that are waiting for log space, in order. A proposal is refused if its deadline
    /// has passed, and queued again if it still has to wait.
    pub(super) fn retry_delayed(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        for waiting in std::mem::take(&mut self.delayed).waiting {
            match waiting {
                DelayedWrite::Proposed(mut all) => {
                    let time = self.raft.deadline_time(now);
                    let is_late = |(_, proposal): &mut (_, raft::Proposal)| {
                        proposal.deadline.is_some_and(|deadline| deadline < time)
                    };
                    for (token, _) in all.extract_if(.., is_late) {
                        respond(token, CallerResponse::Refused(ProposalError::Late), outputs);
                    }
                    if all.is_empty() {
                        continue;
                    }

                    if self.raft.leader().is_some() {
                        self.propose(now, all, outputs);
                    } else {
                        // Without a leader, let the Raft core refuse the proposals. If they stayed in this
                        // queue, they could overtake earlier ones that were refused and will be retried.
                        self.propose_now(now, all, outputs);
                    }
                }
                DelayedWrite::Forwarded(envelope) => self.receive(now, envelope, outputs),
            }
        }
    }

    /// Refuses all proposals that are waiting for log space. Called when the member stops or its log fails.
    pub(super) fn refuse_delayed(&mut self, outputs: &mut dyn Outputs) {
        for waiting in std::mem::take(&mut self.delayed).waiting {
            if let DelayedWrite::Proposed(all) = waiting {
                for (token, _) in all {
                    respond(token, CallerResponse::Refused(ProposalError::Stopped), outputs);
                }
            }
        }
    }
}

/// Whether an encoded command of the tree only frees space.
fn is_freeing(command: &[u8]) -> bool {
    codec::decode::<tree::Command>(command).is_ok_and(|command| command.is_freeing())
}

/// Truncates `all` to half its length, rounded down, and returns the new length.
fn halve<T>(all: &mut Vec<T>) -> usize {
    all.truncate(all.len() / 2);
    all.len()
}

/// Returns an upper bound for the bytes that `commands` take in the log.
fn commands_size(commands: &[raft::Command]) -> usize {
    commands.iter().map(|command| command.0.len() + ENTRY_OVERHEAD_BYTES).sum()
}

/// Returns an upper bound for the bytes that `entry` takes in the log.
fn entry_size(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Command(bytes) => bytes.len() + ENTRY_OVERHEAD_BYTES,
        Payload::Membership(membership) => codec::encoded_len(membership) + ENTRY_OVERHEAD_BYTES,
        Payload::Noop => ENTRY_OVERHEAD_BYTES,
    }
}
