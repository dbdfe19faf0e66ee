//! Admission control: which writes the replica accepts, delays or refuses when the log or the disk is full.
//!
//! Log segments and snapshots are prepared on other threads, and a step never waits for them. Proposals
//! without space yet are blocked until there is space. Proposals for which there will be none are refused.
//!
//! ```text
//!   a proposal, a Forward ──► Ready: accepted · NotYet: blocked until a flush finds space · None: refused
//!   an Append             ──► Ready: accepted · else: handled as lost, and the leader learns of it
//! ```
//! A full log accepts deletes only. Its leader transfers leadership to a member with space, and holds other
//! writes until then. If too few members have space, the leader refuses them, and reports the reason to all
//! members.

use std::collections::VecDeque;
use std::sync::Arc;

use super::log_space::Availability;
use super::step::answer;
use super::{Answer, Outputs, Replica};
use crate::base::model::codec;
use crate::base::model::entry::{Entry, Payload};
use crate::base::model::ids::Timestamp;
use crate::consensus::raft::{self, Envelope, Message, ProposalError, Role};
use crate::consensus::wal::Reserve;
use crate::state::tree;

/// Maximum size of an entry in a record without its payload: id, time, proposal id, kind and length.
const ENTRY_BYTES: usize = 80;

/// Proposal with the token of its caller, if one waits.
type Proposed = (Option<u64>, raft::Proposal);

/// Proposals that wait for space, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct BlockedProposals {
    waiting: VecDeque<Blocked>,
    commands: usize,
    bytes: usize,
}

#[derive(Debug)]
enum Blocked {
    Proposed(Vec<Proposed>),
    Forwarded(Envelope),
}

impl BlockedProposals {
    /// Returns the number of waiting commands of this member's callers.
    pub(super) fn len(&self) -> usize {
        self.commands
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn push(&mut self, waiting: Blocked, bytes: usize) {
        if let Blocked::Proposed(all) = &waiting {
            self.commands += all.len();
        }
        self.waiting.push_back(waiting);
        self.bytes += bytes;
    }
}

impl Replica {
    /// Handles a message, with as many of its entries or commands as there is space for. The others are
    /// handled as if they were lost, so they come again.
    pub(super) fn receive(&mut self, now: Timestamp, mut envelope: Envelope, outputs: &mut dyn Outputs) {
        let mut reserve = Reserve::Ordinary;
        if let Message::Forward { commands, .. } = &mut envelope.message
            && self.raft.role() == Role::Leader
        {
            let size_of_all = |commands: &[raft::Command]| {
                commands.iter().map(|command| command.0.len() + ENTRY_BYTES).sum::<usize>()
            };
            // The sender's log may have larger segments.
            while commands.len() > 1 && size_of_all(commands) > self.record_bytes_max() {
                halve(commands);
            }
            let bytes = size_of_all(commands);
            match self.space_behind_others(bytes) {
                Availability::Ready => {}
                Availability::NotYet => {
                    if self.may_block(bytes) {
                        self.blocked.push(Blocked::Forwarded(envelope), bytes);
                    }
                    return;
                }
                Availability::None(why) => {
                    reserve = Reserve::Freeing;
                    self.withdraw_data(commands);
                    // The message with the entries reports the reason to the member that forwarded the
                    // commands.
                    self.report_refusal(&why);
                }
            }
        }
        let mut missing_bytes = 0;
        while !self.has_space(&envelope.message, reserve) {
            let brought = match &mut envelope.message {
                Message::Append { entries, .. } => {
                    missing_bytes = entries.first().map_or(0, size_of);
                    halve(entries)
                }
                Message::Forward { commands, .. } => halve(commands),
                _ => 0,
            };
            if brought > 0 {
                missing_bytes = 0;
            } else if missing_bytes == 0 {
                return;
            }
        }
        if let Message::Append { .. } = envelope.message {
            self.report_space(now, missing_bytes, outputs);
        }
        self.step_raft(now, raft::Input::Receive(envelope), outputs);
    }

    /// Tells leaders whether there is space for a single entry. Otherwise a leader would send the same entry
    /// again after every answer. `short_of` is the size of the entry that did not fit, or 0.
    fn report_space(&mut self, now: Timestamp, missing_bytes: usize, outputs: &mut dyn Outputs) {
        let was_short = self.missing_bytes > 0;
        if missing_bytes > 0 || !was_short || self.has_space_to_follow(self.missing_bytes) {
            self.missing_bytes = missing_bytes;
        }
        let is_short = self.missing_bytes > 0;
        if is_short != was_short {
            let backlog = if is_short { u64::MAX } else { 0 };
            self.step_raft(now, raft::Input::Backlog(backlog), outputs);
        }
    }

    /// Replaces each forwarded command that needs space by one that does nothing. The log must not lack the
    /// number of a proposal, and the member that forwarded it learns in this way that it was refused.
    fn withdraw_data(&self, commands: &mut [raft::Command]) {
        for command in commands.iter_mut().filter(|command| !is_freeing(&command.0)) {
            command.0 = Arc::clone(&self.config.raft.noop_command);
        }
    }

    fn has_space(&mut self, message: &Message, reserve: Reserve) -> bool {
        match message {
            Message::Append { entries, .. } if !entries.is_empty() => {
                let estimate = entries.iter().map(size_of).sum();
                self.has_space_to_follow(estimate)
                    // The estimate is too high for many small entries, and a message may be as large as a
                    // record.
                    || self.has_space_to_follow(codec::encoded_len(entries) + ENTRY_BYTES)
            }
            Message::Forward { commands, .. } => {
                let bytes = commands.iter().map(|command| command.0.len() + ENTRY_BYTES).sum();
                match reserve {
                    Reserve::Ordinary => matches!(self.space(bytes, reserve), Availability::Ready),
                    Reserve::Freeing => self.has_space_to_free(bytes),
                }
            }
            _ => true,
        }
    }

    /// Whether there is space for data after all proposals that are held: in the log of the leader, and in
    /// that of this member, which has to apply the data.
    fn space_behind_others(&mut self, bytes: usize) -> Availability {
        if self.failure.is_some() || self.raft.is_stopped() {
            // The core refuses it.
            return Availability::Ready;
        }
        if !self.blocked.is_empty() {
            return Availability::NotYet;
        }
        let leads = self.raft.role() == Role::Leader;
        match self.space(bytes, Reserve::Ordinary) {
            Availability::NotYet if !self.has_waited_for_long() => Availability::NotYet,
            Availability::NotYet => self.why_read_only().map_or(Availability::NotYet, Availability::None),
            // No log has space for this, however much is free.
            Availability::None(why) if bytes > self.record_bytes_max() => Availability::None(why),
            Availability::None(why) if leads => {
                self.note_refusal(bytes);
                // The next leader gets the proposal.
                if self.raft.can_hand_over() { Availability::NotYet } else { Availability::None(why) }
            }
            Availability::Ready if leads => {
                self.why_no_quorum().map_or(Availability::Ready, Availability::None)
            }
            // A follower with a full disk accepts data while it can still follow the leader.
            _ => self.why_read_only().map_or(Availability::Ready, Availability::None),
        }
    }

    /// Whether proposals wait for space. A later one waits behind them.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Proposes commands together, or one by one if the log has no space for all of them.
    ///
    /// `all` is a `Vec`, or an array, which saves a single write an allocation.
    pub(super) fn propose<A>(&mut self, now: Timestamp, all: A, outputs: &mut dyn Outputs)
    where
        A: AsRef<[Proposed]> + IntoIterator<Item = Proposed>,
    {
        let bytes =
            all.as_ref().iter().map(|(_, proposal)| proposal.command.len() + ENTRY_BYTES).sum::<usize>()
                + ENTRY_BYTES;
        let is_wanted = all.as_ref().iter().any(|(token, _)| token.is_some());
        let space =
            if is_wanted { self.space_behind_others(bytes) } else { self.space(bytes, Reserve::Freeing) };
        match space {
            Availability::Ready => self.propose_now(now, all, outputs),
            // The next tick proposes the expiry again.
            Availability::NotYet if !is_wanted => {}
            Availability::NotYet if self.may_block(bytes) => {
                self.blocked.push(Blocked::Proposed(Vec::from_iter(all)), bytes)
            }
            Availability::NotYet => {
                for (token, _) in all {
                    answer(token, Answer::Refused(ProposalError::Busy), outputs);
                }
            }
            Availability::None(why) => match all.as_ref() {
                [(_, proposal)] if is_freeing(&proposal.command) && self.has_space_to_free(bytes) => {
                    self.propose_now(now, all, outputs);
                }
                [(token, _)] => answer(*token, Answer::NoSpace(why), outputs),
                _ => all.into_iter().for_each(|one| self.propose(now, [one], outputs)),
            },
        }
    }

    fn propose_now(
        &mut self,
        now: Timestamp,
        all: impl IntoIterator<Item = Proposed>,
        outputs: &mut dyn Outputs,
    ) {
        let is_unnumbered = self.raft.proposes_unnumbered();
        let term = self.raft.hard_state().term;
        let add = |(token, proposal)| {
            if is_unnumbered {
                self.proposals.add_unnumbered(term, token);
            } else {
                self.proposals.add_numbered(token);
            }
            proposal
        };
        let proposals = all.into_iter().map(add).collect();
        self.step_raft(now, raft::Input::Propose(proposals), outputs);
    }

    /// Whether more proposals may be blocked. The limit is that of the core, and one is always allowed.
    fn may_block(&self, bytes: usize) -> bool {
        self.blocked.is_empty() || (self.blocked.bytes + bytes) as u64 <= self.config.raft.uncommitted_bytes
    }

    /// Continues with the blocked proposals, as far as there is space now.
    pub(super) fn retry_blocked(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        for waiting in std::mem::take(&mut self.blocked).waiting {
            match waiting {
                Blocked::Proposed(mut all) => {
                    let time = self.raft.deadline_time(now);
                    let is_late = |(_, proposal): &mut (_, raft::Proposal)| {
                        proposal.deadline.is_some_and(|deadline| deadline < time)
                    };
                    for (token, _) in all.extract_if(.., is_late) {
                        answer(token, Answer::Refused(ProposalError::Late), outputs);
                    }
                    match self.raft.leader() {
                        _ if all.is_empty() => {}
                        Some(_) => self.propose(now, all, outputs),
                        // The core refuses them. One that stayed here would overtake those that are proposed again.
                        None => self.propose_now(now, all, outputs),
                    }
                }
                Blocked::Forwarded(envelope) => self.receive(now, envelope, outputs),
            }
        }
    }

    /// Refuses all blocked proposals, because nothing more is written.
    pub(super) fn refuse_blocked(&mut self, outputs: &mut dyn Outputs) {
        for waiting in std::mem::take(&mut self.blocked).waiting {
            if let Blocked::Proposed(all) = waiting {
                all.into_iter()
                    .for_each(|(token, _)| answer(token, Answer::Refused(ProposalError::Stopped), outputs));
            }
        }
    }
}

/// Whether an encoded command of the tree only frees space.
fn is_freeing(command: &[u8]) -> bool {
    codec::decode::<tree::Command>(command).is_ok_and(|command| command.is_freeing())
}

/// Keeps the first half. Returns its length.
fn halve<T>(all: &mut Vec<T>) -> usize {
    all.truncate(all.len() / 2);
    all.len()
}

fn size_of(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Command(bytes) => bytes.len() + ENTRY_BYTES,
        Payload::Membership(membership) => codec::encoded_len(membership) + ENTRY_BYTES,
        Payload::Noop => ENTRY_BYTES,
    }
}
