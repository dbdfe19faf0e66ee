//! Checks what has entitled a member to answer a linearizable read.
//!
//! A wrongly confirmed read is stale only if another leader commits at that very moment. So the value proves little.
//! Instead, each read needs proof that a leader still had its quorum after the read began. Moments are counted in
//! steps of the world.

use std::collections::{BTreeMap, BTreeSet};

use spinney::internals::entry::Membership;
use spinney::internals::member::SteppedMember;
use spinney::internals::raft::{Envelope, Message, Raft, Role};
use spinney::{MemberId, Term, Timestamp};

use crate::world::World;

/// What the messages to one process have proved.
#[derive(Default)]
pub(crate) struct ReadProof {
    /// The process may answer the reads that began up to this step.
    confirmed_step: u64,
    leadership: Option<Leadership>,
}

#[derive(Default)]
struct Leadership {
    term: Term,
    /// The membership after the previous step.
    membership: Membership,
    /// The step that has first sent each round of heartbeats.
    rounds: BTreeMap<u64, u64>,
    answers: BTreeMap<MemberId, Answer>,
    /// Voters ignore their leases in the election of a transfer.
    has_begun_transfer: bool,
}

/// The best that a peer has answered in one term.
#[derive(Default)]
struct Answer {
    round_step: u64,
    lease_until: Timestamp,
}

impl World {
    /// Call this after each step, before its reads and messages are checked.
    pub(crate) fn update_read_proof(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let process = machine.process.as_mut().unwrap();
        let lease_clock =
            if machine.options.has_leases { process.member(SteppedMember::log_time) } else { None };
        let mut proof = std::mem::take(&mut process.read_proof);
        process.replica(|replica| proof.note_step(replica.raft(), self.truth.steps, lease_clock));
        process.read_proof = proof;
    }
}

impl ReadProof {
    pub(crate) fn confirmed_step(&self) -> u64 {
        self.confirmed_step
    }

    pub(super) fn note_sent(&mut self, envelope: &Envelope, step: u64) {
        let Some(leadership) = self.leadership_in(envelope.term) else { return };
        match envelope.message {
            Message::Append { round, .. } => {
                leadership.rounds.entry(round).or_insert(step);
            }
            Message::TimeoutNow { .. } => leadership.has_begun_transfer = true,
            _ => {}
        }
    }

    /// `sender_step` is the sender's [confirmed step](Self::confirmed_step) when it sent the message.
    pub(crate) fn note_received(&mut self, envelope: &Envelope, sender_step: u64) {
        match envelope.message {
            Message::ReadIndexAnswer { .. } => self.confirmed_step = self.confirmed_step.max(sender_step),
            Message::AppendAnswer { round, lease_until, .. } => {
                let Some(leadership) = self.leadership_in(envelope.term) else { return };
                let round_step = leadership.rounds.get(&round).copied().unwrap_or_default();
                let answer = leadership.answers.entry(envelope.from).or_default();
                answer.round_step = answer.round_step.max(round_step);
                answer.lease_until = answer.lease_until.max(lease_until);
            }
            _ => {}
        }
    }

    fn leadership_in(&mut self, term: Term) -> Option<&mut Leadership> {
        self.leadership.as_mut().filter(|leadership| leadership.term == term)
    }

    /// `lease_clock` is the log time, if the member may use leases.
    fn note_step(&mut self, raft: &Raft, step: u64, lease_clock: Option<Timestamp>) {
        let term = raft.hard_state().term;
        let is_leader = raft.role() == Role::Leader;
        if is_leader && self.leadership_in(term).is_none() {
            self.leadership =
                Some(Leadership { term, membership: raft.membership().clone(), ..Default::default() });
        }
        let Some(leadership) = &mut self.leadership else { return };

        // The step may have confirmed reads before it changed the members, or before the leader stepped down.
        self.confirmed_step = self.confirmed_step.max(leadership.quorum_step(raft.id(), step, lease_clock));
        if leadership.membership != *raft.membership() {
            leadership.membership = raft.membership().clone();
            self.confirmed_step =
                self.confirmed_step.max(leadership.quorum_step(raft.id(), step, lease_clock));
        }
        if !is_leader {
            self.leadership = None;
        }
    }
}

impl Leadership {
    /// Returns the last step at which a quorum is known to have followed the leader.
    fn quorum_step(&self, leader: MemberId, step: u64, lease_clock: Option<Timestamp>) -> u64 {
        let is_valid = |until| !self.has_begun_transfer && lease_clock.is_some_and(|now| now < until);
        let followed_at = |voter: &MemberId| match self.answers.get(voter) {
            _ if *voter == leader => step,
            Some(answer) if is_valid(answer.lease_until) => step,
            Some(answer) => answer.round_step,
            None => 0,
        };
        let majority_step = |voters: &BTreeSet<MemberId>| {
            let mut steps: Vec<_> = voters.iter().map(followed_at).collect();
            steps.sort_unstable();
            if steps.is_empty() { step } else { steps[(steps.len() - 1) / 2] }
        };
        majority_step(&self.membership.voters).min(majority_step(&self.membership.outgoing))
    }
}
