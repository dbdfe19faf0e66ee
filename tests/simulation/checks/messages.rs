//! A member keeps the promises in its messages: its votes, acknowledgements and leases.

use std::collections::{BTreeMap, BTreeSet};

use spinney::Timestamp;
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::entry::EntryId;
use spinney::internals::raft::{AppendOutcome, Envelope, Message, Role};

use crate::world::World;
use crate::world::oracle::CoveragePoint;

/// What one process has promised in its messages, and who has responded to it.
#[derive(Default)]
pub(crate) struct MessageChecker {
    /// The member whose entries or heartbeat the process handles in the present step.
    append_sender: Option<MemberId>,
    /// The term and the tick of the process when it last responded to a leader.
    followed_at: Option<(Term, u64)>,
    /// The tick of the process when it last granted a lease.
    lease_at: Option<u64>,
    /// As a leader, the match index that it has last sent to each follower.
    matched: BTreeMap<(Term, MemberId), LogIndex>,
    /// As a leader, who has responded since a change of the voters was requested.
    responders: BTreeSet<MemberId>,
    /// The candidates whose log was at least as up to date as this member's when their request arrived, each
    /// with the term of its election.
    eligible_candidates: BTreeSet<(Term, MemberId)>,
}

impl MessageChecker {
    pub(crate) fn note_received(
        &mut self,
        from: MemberId,
        envelope: &Envelope,
        own_term: Term,
        own_last: EntryId,
    ) {
        let is_up_to_date = |last: EntryId| (last.term, last.index) >= (own_last.term, own_last.index);
        match envelope.message {
            Message::Append { .. } if envelope.term >= own_term => self.append_sender = Some(from),
            Message::PreVote { term, last } if is_up_to_date(last) => {
                self.eligible_candidates.insert((term, from));
            }
            Message::Vote { last, .. } if is_up_to_date(last) => {
                self.eligible_candidates.insert((envelope.term, from));
            }
            _ => {}
        }
    }

    /// Call this after the step that has handled a received message.
    pub(crate) fn note_handled(&mut self) {
        self.append_sender = None;
    }

    pub(super) fn append_sender(&self) -> Option<MemberId> {
        self.append_sender
    }

    fn note_following(&mut self, term: Term, tick: u64) {
        self.followed_at = Some((term, tick));
    }

    /// A broken connection frees a follower from its leader, but not from a lease.
    pub(crate) fn note_connection_change(&mut self) {
        self.followed_at = None;
    }

    pub(crate) fn note_lease(&mut self, tick: u64) {
        self.lease_at = Some(tick);
    }

    fn note_response(&mut self, from: MemberId) {
        self.responders.insert(from);
    }

    pub(super) fn forget_responses(&mut self) {
        self.responders.clear();
    }

    pub(super) fn has_response_from(&self, member: MemberId) -> bool {
        self.responders.contains(&member)
    }

    /// Checks that the process may grant a pre-vote at its tick `now`.
    fn check_pre_vote(&self, at: usize, own_term: Term, now: u64, election_ticks: u64) {
        // A member takes its first tick while it opens.
        let is_recent = |tick: u64| now + 1 - tick < election_ticks;
        let follows = self.followed_at.is_some_and(|(term, tick)| term == own_term && is_recent(tick));
        check!(followers_stick_to_their_leader, !follows, "m{at} would vote, although it has a leader");
        check!(
            followers_stick_to_their_leader,
            !self.lease_at.is_some_and(is_recent),
            "m{at} would vote during a lease"
        );
    }

    fn check_candidate(&self, at: usize, term: Term, candidate: MemberId) {
        check!(
            election_restriction,
            self.eligible_candidates.contains(&(term, candidate)),
            "m{at} supports member {candidate} in term {term}, whose log is behind its own"
        );
    }

    fn check_matched(&mut self, at: usize, term: Term, follower: MemberId, matched: LogIndex) {
        let before = self.matched.insert((term, follower), matched);
        check!(
            raft_state_is_monotonic,
            before <= Some(matched),
            "m{at} forgets what member {follower} has acknowledged"
        );
    }
}

impl World {
    /// Checks a message that the last step of the machine `at` has sent to the machine `peer`.
    pub(crate) fn check_message(&mut self, at: usize, peer: usize, envelope: &Envelope) {
        let Envelope { from, to, term, ref message } = *envelope;
        self.machines[at].process.as_mut().unwrap().reads.note_sent(envelope, self.oracle.steps);
        self.scope.note_message(at, peer, message);
        if let Some(captured) = &mut self.captured {
            captured.push((at, peer, message.clone()));
        }

        let committed =
            if self.scope.contains(at) { self.reference.committed_by(term) } else { LogIndex::default() };
        self.machines[at].directory.promises.note_sent(envelope, committed);

        let timeout = self.election_ticks(at);
        let process = self.machines[at].process.as_mut().unwrap();
        match *message {
            Message::PreVoteResponse { granted: true, term } => {
                process.messages.check_candidate(at, term, to);
                process.messages.check_pre_vote(at, process.raft.term, process.ticks, timeout);
            }
            Message::VoteResponse { granted: true, .. } => {
                process.messages.check_candidate(at, term, to);
                self.check_vote(at, term, to);
            }
            Message::Vote { last, .. } => {
                self.check_vote(at, term, from);
                // While the request waited for the disk, the winner of this term may have truncated the log.
                if self.process(at).replica(|it| it.raft().role()) == Some(Role::Candidate) {
                    self.check_stored(at, term, last.index);
                }
            }
            Message::Append { matched, .. } => process.messages.check_matched(at, term, to, matched),
            Message::AppendResponse { outcome, lease_until, .. } => {
                if process.messages.append_sender() == Some(to) && process.raft.leader == Some(to) {
                    // A member that wants to replace a stalled leader promises it nothing, except by a lease.
                    if process.replica(|it| it.raft().should_replace_leader()) == Some(false) {
                        process.messages.note_following(term, process.ticks);
                    }
                    if lease_until > Timestamp::default() {
                        process.messages.note_lease(process.ticks);
                        self.oracle.reach(CoveragePoint::GrantedLease);
                    }
                }
                if let Some(leader) = &mut self.machines[peer].process {
                    leader.messages.note_response(from);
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
        self.elections.check_vote(voter, term, candidate, self.machines[at].directory.is_corrupt);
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
