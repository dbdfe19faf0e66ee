//! A member keeps the promises in its messages: its votes, acknowledgements and leases.

use std::collections::{BTreeMap, BTreeSet};

use spinney::internals::raft::{AppendOutcome, Envelope, Message, Role};
use spinney::{LogIndex, MemberId, Term, Timestamp};

use crate::world::World;
use crate::world::truth::Mark;

/// What one process has said, or was told.
#[derive(Default)]
pub(crate) struct Promises {
    /// The member whose entries or heartbeat it handles in the present step.
    pub(crate) handles_append_of: Option<MemberId>,
    /// Its term and its tick when it last answered a leader. A broken connection frees it.
    pub(crate) followed_at: Option<(Term, u64)>,
    /// Its tick when it last granted a lease, or 0 if an earlier process may have.
    pub(crate) lease_at: Option<u64>,
    /// As a leader, what it has told each follower that it has acknowledged.
    matched: BTreeMap<(Term, MemberId), LogIndex>,
    /// As a leader, who has answered it since it was asked for a change of the voters.
    pub(super) answered_by: BTreeSet<MemberId>,
}

impl World {
    /// Checks a message that the last step of the machine `at` has sent to the machine `peer`.
    pub(crate) fn check_message(&mut self, at: usize, peer: usize, envelope: &Envelope) {
        let Envelope { from, to, term, ref message } = *envelope;
        self.machines[at].process.as_mut().unwrap().read_proof.note_sent(envelope, self.truth.steps);
        self.scope.note_message(at, peer, message);
        if let Some(overheard) = &mut self.overheard {
            overheard.push((at, peer, message.clone()));
        }

        let committed =
            if self.scope.contains(at) { self.reference.committed_by(term) } else { LogIndex::default() };
        self.machines[at].directory.promises.note_sent(envelope, committed);

        let timeout = self.election_ticks(at);
        let process = self.machines[at].process.as_mut().unwrap();
        match *message {
            Message::PreVoteAnswer { granted: true, .. } => {
                let Promises { followed_at, lease_at, .. } = process.promises;
                // A member takes its first tick while it opens.
                let is_recent = |tick: u64| process.ticks + 1 - tick < timeout;
                let follows =
                    followed_at.is_some_and(|(term, tick)| term == process.raft.term && is_recent(tick));
                check!(
                    followers_stick_to_their_leader,
                    !follows,
                    "m{at} would vote, although it has a leader"
                );
                check!(
                    followers_stick_to_their_leader,
                    !lease_at.is_some_and(is_recent),
                    "m{at} would vote during a lease"
                );
            }
            Message::VoteAnswer { granted: true, .. } => self.check_vote(at, term, to),
            Message::Vote { last, .. } => {
                self.check_vote(at, term, from);
                // While the request waited for the disk, the winner of this term may have truncated the log.
                if self.process(at).replica(|it| it.raft().role()) == Some(Role::Candidate) {
                    self.check_stored(at, term, last.index);
                }
            }
            Message::Append { matched, .. } => {
                let before = process.promises.matched.insert((term, to), matched);
                check!(
                    raft_state_is_monotonic,
                    before <= Some(matched),
                    "m{at} forgets what m{peer} has acknowledged"
                );
            }
            Message::AppendAnswer { outcome, lease_until, .. } => {
                if process.promises.handles_append_of == Some(to) && process.raft.leader == Some(to) {
                    // A member that wants to replace a stuck leader promises it nothing, except by a lease.
                    if process.replica(|it| it.raft().seeks_better_leader()) == Some(false) {
                        process.promises.followed_at = Some((term, process.ticks));
                    }
                    if lease_until > Timestamp::default() {
                        process.promises.lease_at = Some(process.ticks);
                        self.truth.reach(Mark::GrantedLease);
                    }
                }
                if let Some(leader) = &mut self.machines[peer].process {
                    leader.promises.answered_by.insert(from);
                }
                if let AppendOutcome::Matched(index) = outcome
                    && self.random.one_in(4)
                    && self.is_time_for_slow_check()
                {
                    self.check_stored(at, term, index);
                }
            }
            _ => {}
        }
    }

    fn check_vote(&mut self, at: usize, term: Term, candidate: MemberId) {
        if let Some(log) = self.machines[at].durable_log() {
            let stored = log.hard_state().unwrap_or_default();
            let is_stored = stored.term > term || (stored.term, stored.vote) == (term, Some(candidate));
            check!(promises_are_durable, is_stored, "m{at} sends a vote that it has not stored");
        }
        if !self.scope.contains(at) {
            return;
        }

        let voter = self.process(at).raft.id;
        let earlier = self.truth.votes.insert((voter, term), candidate);
        // A member that has lost its disk may forget a vote for itself, because the process that counted it is gone.
        let is_void = earlier == Some(voter) && self.machines[at].directory.is_damaged;
        check!(
            election_safety,
            is_void || earlier.is_none_or(|it| it == candidate),
            "m{at} votes twice in term {term}"
        );
    }

    /// Checks that a log is durable up to `index`, unless the leader of a later term may have truncated it.
    fn check_stored(&self, at: usize, term: Term, index: LogIndex) {
        if let Some(log) = self.machines[at].durable_log().filter(|_| self.process(at).raft.term == term) {
            check!(
                promises_are_durable,
                log.last().index >= index,
                "m{at} claims entry {index}, which it has not stored"
            );
        }
    }
}
