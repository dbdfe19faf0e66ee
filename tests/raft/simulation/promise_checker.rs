//! Checks that votes, leases and acknowledgements hold, even after restarts.

use std::collections::BTreeMap;

use spinney::internals::raft::{Envelope, Message};
use spinney::{LogIndex, MemberId, Term, Timestamp};

use super::machine::Condition;
use super::network::Place;
use super::world::World;

/// Statements that count for a whole term.
#[derive(Debug, Default)]
pub struct Statements {
    /// Vote of each member in each term.
    votes: BTreeMap<(MemberId, Term), MemberId>,
    /// Last entry that each member has acknowledged to the leader of a term.
    matched: BTreeMap<(MemberId, Term, MemberId), LogIndex>,
}

impl World {
    /// Notes a message from the leader of `term` that the member at `place` has accepted.
    pub(super) fn note_leader_message(&mut self, place: Place, leader: Place, term: Term) {
        let leader = self.machines[leader.0].member();
        let machine = &mut self.machines[place.0];
        let raft = machine.replica.as_ref().map(|replica| replica.raft());
        let has_taken =
            raft.is_some_and(|raft| raft.leader() == Some(leader) && raft.hard_state().term == term);
        // A member that wants to replace a stuck leader promises it nothing, except by granting a lease.
        let is_bound = self.has_granted_lease || raft.is_some_and(|raft| !raft.seeks_better_leader());
        machine.has_followed |= has_taken;
        if has_taken && is_bound {
            machine.heard = Some((term, machine.ticks));
            // A leader relies on each lease that it receives, whatever the follower's options are.
            if self.has_granted_lease || machine.options.raft.lease.is_some() {
                machine.lease_granted_at = Some(machine.ticks);
            }
        }
    }

    /// Notes a broken connection to the leader. The member may then vote for others, unless it has granted a
    /// lease.
    pub(super) fn note_disconnect(&mut self, place: Place, peer: MemberId) {
        let machine = &mut self.machines[place.0];
        if machine.replica.as_ref().is_some_and(|replica| replica.raft().leader() == Some(peer)) {
            machine.heard = None;
        }
    }

    /// Checks an answer that a member sends, and notes whether it grants a lease.
    pub(super) fn check_answer(&mut self, place: Place, message: &Message) {
        match message {
            Message::PreVoteAnswer { granted: true, .. } => self.check_pre_vote(place),
            Message::AppendAnswer { lease_until, .. } => {
                self.has_granted_lease |= *lease_until > Timestamp::default()
            }
            _ => {}
        }
    }

    /// Checks that a member grants no pre-vote while it hears from a leader or may have granted a lease.
    fn check_pre_vote(&self, place: Place) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        let timeout = u64::from(machine.options.raft.election_ticks_min);
        let is_recent = |ticks: u64| machine.ticks - ticks < timeout;
        let has_heard = machine
            .heard
            .is_some_and(|(term, ticks)| term == replica.raft().hard_state().term && is_recent(ticks));
        let is_bound = has_heard || machine.lease_granted_at.is_some_and(is_recent);
        self.require(machine.ticks >= machine.no_vote_until && !is_bound, || {
            format!(
                "{} would vote at tick {}, but must not before {}; leader heard: {:?}, lease granted: {:?}",
                machine.member(),
                machine.ticks,
                machine.no_vote_until,
                machine.heard,
                machine.lease_granted_at
            )
        });
    }

    /// Checks that a message does not contradict earlier ones, even those of earlier processes.
    pub(super) fn check_statement(&mut self, place: Place, envelope: &Envelope) {
        let Envelope { from, to, term, ref message } = *envelope;
        // A member with an old copy of its disk may contradict itself until that is noticed. A member with a
        // lost disk must not.
        if !matches!(self.machines[place.0].condition, Condition::Sound | Condition::Unverified) {
            return;
        }
        match *message {
            Message::VoteAnswer { granted: true, .. } => self.check_vote(from, term, to),
            Message::Vote { .. } => self.check_vote(from, term, from),
            Message::Append { matched, .. } => {
                let before = self.statements.matched.insert((from, term, to), matched).unwrap_or_default();
                self.require(matched >= before, || {
                    format!(
                        "{from} says in term {term} that {to} has acknowledged {matched}, and {before} before"
                    )
                });
            }
            _ => {}
        }
    }

    /// Forgets the votes that a member with a lost disk has given to itself, because the process that counted
    /// them is gone. Its votes for others still count.
    pub(super) fn forget_own_votes(&mut self, member: MemberId) {
        self.statements.votes.retain(|(voter, _), candidate| *voter != member || *candidate != member);
    }

    fn check_vote(&mut self, voter: MemberId, term: Term, candidate: MemberId) {
        let first = *self.statements.votes.entry((voter, term)).or_insert(candidate);
        self.require(first == candidate, || {
            format!("{voter} votes for {candidate} in term {term} after a vote for {first}")
        });
    }
}
