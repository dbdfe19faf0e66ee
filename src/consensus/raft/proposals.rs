//! Proposals: commands of callers. A leader appends them, and other members forward them to it. Each is
//! applied once.
//!
//! A member numbers its proposals and keeps them, in order, until it has applied them. It sends them to each
//! new leader again, starting with the first that is not applied. A leader accepts the proposals of one
//! member only in order: if one is lost, it waits for it. So in every log, the proposals of one boot are in
//! order, although some may be there twice.
//!
//! A proposal has a deadline ([`Proposal::deadline`]), which each forward converts to the log time of that
//! leader. No leader appends it after that. Otherwise an old write could overwrite a newer one that was
//! acknowledged meanwhile. The log must not skip its number, so the member proposes a command without effect
//! under that number. If an earlier leader has appended the proposal in time, and that entry is committed, the
//! members skip the second entry.
//!
//! ```text
//!   applied │ waiting: sent … │ not sent …          sent again from the first when the leader changes
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use super::{COUNTER_MAX, Command, DeadlineClock, Message, Output, Proposal, ProposalError, Raft, State};
use crate::base::model::entry::{Entry, Payload, ProposalId};
use crate::base::model::ids::{BootId, MemberId, Timestamp};

/// Approximate size of a proposal in memory, without its command.
const PROPOSAL_BYTES: u64 = 64;

/// Proposals of this member's callers that are not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Proposals {
    boot: BootId,
    /// Number of the last applied proposal.
    applied_sequence: u64,
    /// Proposals after that one, in order.
    waiting: VecDeque<Proposal>,
    bytes: u64,
    /// Number of waiting proposals that were sent to the current leader.
    sent: usize,
    /// Ticks until proposals are sent again, because the leader had no space.
    backoff: u32,
    /// Ticks since a proposal was applied or sent, if this member does not lead.
    idle: u32,
    /// Bytes of entries that the owner has not applied yet.
    pub(super) backlog: u64,
    /// Newest reading. Without one, deadlines are in log time.
    clock: Option<DeadlineClock>,
}

/// Proposals of one member that a leader has accepted in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Accepted {
    boot: BootId,
    /// Number of the next proposal.
    next: u64,
}

impl Proposals {
    pub(super) fn new(boot: BootId) -> Self {
        Self {
            boot,
            applied_sequence: 0,
            waiting: VecDeque::new(),
            bytes: 0,
            sent: 0,
            backoff: 0,
            idle: 0,
            backlog: 0,
            clock: None,
        }
    }

    fn add(&mut self, proposals: Vec<Proposal>) {
        self.bytes += weight(&proposals);
        self.waiting.extend(proposals);
    }

    /// Replaces each proposal that is not sent yet, and whose deadline is before `now`, by `noop_command`.
    fn replace_expired(&mut self, now: Timestamp, noop_command: &Arc<[u8]>) {
        let is_late = |proposal: &&mut Proposal| proposal.deadline.is_some_and(|deadline| deadline < now);
        for proposal in self.waiting.range_mut(self.sent..).filter(is_late) {
            self.bytes += noop_command.len() as u64;
            self.bytes -= proposal.command.len() as u64;
            *proposal = Arc::clone(noop_command).into();
        }
    }

    /// Marks all proposals as not sent, because they may be lost or the leader has changed.
    pub(super) fn reset_sent(&mut self) {
        self.sent = 0;
        self.backoff = 0;
        self.idle = 0;
    }

    /// Removes the proposals that these entries contain.
    pub(super) fn note_applied(&mut self, member: MemberId, entries: &[Entry]) {
        for proposal_id in entries.iter().filter_map(|entry| entry.proposal_id) {
            if proposal_id.member == member && proposal_id.boot == self.boot {
                self.note_applied_upto(proposal_id.sequence);
            }
        }
    }

    /// Removes the proposals up to this number.
    pub(super) fn note_applied_upto(&mut self, sequence: u64) {
        let count = sequence.saturating_sub(self.applied_sequence).min(self.waiting.len() as u64) as usize;
        if count > 0 {
            self.bytes -= self.waiting.drain(..count).map(|proposal| weight(&[proposal])).sum::<u64>();
            self.sent = self.sent.saturating_sub(count);
            self.applied_sequence += count as u64;
            self.idle = 0;
        }
    }

    /// Counts a tick. `is_leader` is for a member that appends its proposals itself, so that none can be
    /// lost.
    fn tick(&mut self, is_leader: bool) {
        self.backoff = self.backoff.saturating_sub(1);
        self.idle = if self.waiting.is_empty() || is_leader { 0 } else { self.idle.saturating_add(1) };
    }

    /// Returns proposals that are not sent yet, up to `bytes` bytes but at least one, and the number of the
    /// first.
    fn unsent(&self, bytes: u64) -> (u64, Vec<Proposal>) {
        let mut space = bytes;
        let unsent = self.waiting.range(self.sent..).enumerate().take_while(|(nth, proposal)| {
            let bytes = weight(std::slice::from_ref(proposal));
            let fits = *nth == 0 || bytes <= space;
            space = space.saturating_sub(bytes);
            fits
        });
        (self.applied_sequence + self.sent as u64 + 1, unsent.map(|(_, proposal)| proposal.clone()).collect())
    }

    fn has_unsent(&self) -> bool {
        self.sent < self.waiting.len()
    }

    fn may_send(&self) -> bool {
        self.has_unsent() && self.backoff == 0
    }
}

fn weight(proposals: &[Proposal]) -> u64 {
    proposals.iter().map(|proposal| PROPOSAL_BYTES + proposal.command.len() as u64).sum()
}

impl Raft {
    /// Sets the clock of deadlines for the next steps.
    pub fn set_deadline_clock(&mut self, clock: DeadlineClock) {
        self.proposals.clock = Some(clock);
    }

    /// Returns the time of a step by the clock of deadlines. `now` is its log time.
    #[must_use]
    pub fn deadline_time(&self, now: Timestamp) -> Timestamp {
        self.proposals.clock.map_or_else(|| self.log_time(now), |clock| clock.now)
    }

    /// Whether new proposals get no number. This is so if the leader is the only member, because it proposes
    /// nothing twice. Proposals that were numbered before and are not appended yet go first, and those after
    /// them get numbers, too.
    #[must_use]
    pub fn proposes_unnumbered(&self) -> bool {
        matches!(self.state, State::Leader(_))
            && self.memberships.current().is_alone(self.id)
            && !self.proposals.has_unsent()
    }

    pub(super) fn propose(&mut self, now: Timestamp, proposals: Vec<Proposal>, outputs: &mut Vec<Output>) {
        let reason = if self.is_stopped {
            ProposalError::Stopped
        } else if self.leader.is_none() {
            ProposalError::NoLeader
        } else if self.proposes_unnumbered() {
            let payloads = proposals.into_iter().map(|proposal| (None, Payload::Command(proposal.command)));
            return self.append(now, payloads, outputs);
        } else if self.proposals.bytes + weight(&proposals) > self.config.uncommitted_bytes
            && !self.proposals.waiting.is_empty()
        {
            ProposalError::Busy
        } else {
            // `send_proposals` sends them at the end of the step.
            return self.proposals.add(proposals);
        };
        let commands = proposals.into_iter().map(|proposal| proposal.command).collect();
        outputs.push(Output::Refuse { commands, reason });
    }

    /// Appends new proposals, or forwards them to the leader.
    pub(super) fn send_proposals(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let is_check_due = self.proposals.idle > self.config.election_ticks_max;
        if !self.proposals.may_send() && !is_check_due {
            return;
        }
        let time = self.deadline_time(now);
        self.proposals.replace_expired(time, &self.config.noop_command);
        // The time of an earlier leader may be ahead of this one's, and would extend the deadlines.
        let term = Some(self.hard_state.term);
        let has_leader_time = self.proposals.clock.is_none_or(|clock| clock.log_time_term == term);
        match (&self.state, self.leader) {
            (State::Leader(_), _) => self.append_own(now, outputs),
            (_, Some(leader)) if self.is_booted() && has_leader_time => {
                self.forward(leader, |deadline| now.after(deadline.since(time)), outputs);
            }
            _ => {}
        }
    }

    fn append_own(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        // The entries would show this boot id to others before it is durable.
        if !self.takes_proposals() || !self.is_booted() {
            return;
        }
        let (first, proposals) = self.proposals.unsent(self.uncommitted_space());
        self.proposals.sent += proposals.len();
        let proposal_id = self.proposal_id_of(self.id, self.proposals.boot);
        let numbered = proposals.into_iter().zip(first..);
        let payloads = numbered.map(|(proposal, n)| (proposal_id(n), Payload::Command(proposal.command)));
        self.append(now, payloads, outputs);
    }

    /// Sends the leader all proposals that are not sent yet.
    ///
    /// If there are none, sends a message without proposals. It arrives after those that were sent, and the
    /// leader answers if it lacks any. Sending these again at once would make a slow connection slower.
    fn forward(
        &mut self,
        leader: MemberId,
        in_log_time: impl Fn(Timestamp) -> Timestamp,
        outputs: &mut Vec<Output>,
    ) {
        loop {
            let (first, proposals) = self.proposals.unsent(self.config.message_bytes);
            self.proposals.sent += proposals.len();
            self.proposals.idle = 0;
            let Proposals { boot, applied_sequence, .. } = self.proposals;
            let deadline = proposals.iter().filter_map(|proposal| proposal.deadline).min().map(&in_log_time);
            let commands = proposals.into_iter().map(|proposal| Command(proposal.command)).collect();
            self.message_sender().send(
                leader,
                Message::Forward { boot, first, applied_sequence, commands, deadline },
                outputs,
            );
            if !self.proposals.may_send() {
                break;
            }
        }
    }

    /// Appends proposals that another member has forwarded, in order, each once in a term.
    #[expect(clippy::too_many_arguments, reason = "they are the message's fields")]
    pub(super) fn handle_forward(
        &mut self,
        now: Timestamp,
        from: MemberId,
        boot: BootId,
        first: u64,
        applied_sequence: u64,
        commands: Vec<Command>,
        deadline: Option<Timestamp>,
        outputs: &mut Vec<Output>,
    ) {
        let is_member = self.memberships.current().contains(from);
        let State::Leader(leader) = &self.state else { return };
        let accepted = leader.accepted.get(&from).filter(|accepted| accepted.boot >= boot);
        if !is_member || accepted.is_some_and(|accepted| accepted.boot > boot) {
            return;
        }
        let known = accepted.map(|accepted| accepted.next);
        // Proposals that the member has applied are in this log, even if this leader has not accepted them.
        let next = known.unwrap_or_default().max(applied_sequence.min(COUNTER_MAX) + 1);
        // The sender replaces the expired proposals and sends the others again.
        let is_late = deadline.is_some_and(|deadline| deadline < self.log_time(now));
        if first > next || is_late || !self.takes_proposals() {
            return self.message_sender().send(from, Message::ForwardAnswer { boot, next: known }, outputs);
        }
        let mut space = self.uncommitted_space();
        let is_idle = self.log.bytes_after(self.committed) == 0;
        let proposal_id = self.proposal_id_of(from, boot);
        let mut taken = Vec::new();
        let mut is_full = false;
        for (Command(command), number) in commands.into_iter().zip(first..).skip_while(|(_, n)| *n < next) {
            let bytes = PROPOSAL_BYTES + command.len() as u64;
            is_full = bytes > space && !(is_idle && taken.is_empty());
            if is_full {
                break;
            }
            space = space.saturating_sub(bytes);
            taken.push((proposal_id(number), Payload::Command(command)));
        }
        let next = next + taken.len() as u64;
        let State::Leader(leader) = &mut self.state else { return };
        leader.accepted.insert(from, Accepted { boot, next });
        if is_full {
            self.message_sender().send(from, Message::ForwardAnswer { boot, next: Some(next) }, outputs);
        }
        if !taken.is_empty() {
            self.append(now, taken.into_iter(), outputs);
        }
    }

    /// Sends proposals again, a little later, from the one that the leader expects.
    pub(super) fn handle_forward_answer(&mut self, from: MemberId, boot: BootId, next: Option<u64>) {
        if self.leader != Some(from) || boot != self.proposals.boot {
            return;
        }
        let taken = next.map_or(0, |next| next.saturating_sub(self.proposals.applied_sequence + 1));
        self.proposals.sent = self.proposals.sent.min(usize::try_from(taken).unwrap_or(usize::MAX));
        self.proposals.backoff = self.config.heartbeat_ticks;
    }

    pub(super) fn tick_callers(&mut self) {
        let is_leader = matches!(self.state, State::Leader(_));
        self.proposals.tick(is_leader);
        self.reads.tick(self.config.election_ticks_min);
        self.requests.tick();
    }

    /// Sends proposals and reads of callers that are due after this step.
    pub(super) fn serve_callers(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        self.continue_waiting_changes(now, outputs);
        if !self.is_stopped {
            self.send_proposals(now, outputs);
            self.send_reads(now, outputs);
        }
        self.expire_requests(outputs);
    }

    /// Refuses all waiting reads, because this member stops.
    pub(super) fn refuse_all(&mut self, outputs: &mut Vec<Output>) {
        self.reads.refuse_all(outputs);
    }

    /// Returns how many more bytes of proposals a leader accepts before it commits.
    fn uncommitted_space(&self) -> u64 {
        self.config.uncommitted_bytes.saturating_sub(self.log.bytes_after(self.committed))
    }

    /// Whether the leader accepts proposals. It does not during a transfer, because the successor could not
    /// catch up.
    fn takes_proposals(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let is_full = self.uncommitted_space() == 0;
        leader.transfer.is_none() && !is_full
    }

    fn proposal_id_of(&self, member: MemberId, boot: BootId) -> impl Fn(u64) -> Option<ProposalId> + use<> {
        move |sequence| Some(ProposalId { member, boot, sequence })
    }
}
