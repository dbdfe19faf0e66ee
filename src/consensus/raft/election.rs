//! Elections: pre-vote, vote, and the timer that starts them.
//!
//! A vote is granted in [`Raft::answer_vote`] and counted in [`Raft::count_vote`].
//!
//! A candidate first asks for pre-votes ([`Message::PreVote`]). A member that hears from a leader refuses
//! them. So a member that was disconnected, or that has an old log, comes back without raising the term of
//! the others.

use std::collections::BTreeMap;
use std::time::Duration;

use super::quorum::{VoteResult, tally};
use super::{Lease, LogSpace, Message, Output, Raft, RaftConfig, State};
use crate::base::model::entry::{EntryId, HardState};
use crate::base::model::ids::{BootId, MemberId, Term, Timestamp};
use crate::base::model::random::Random;

/// Number of election timeouts after which a member with a full log campaigns. Other voters campaign before
/// that.
const TIMEOUTS_WHILE_FULL: u32 = 3;

/// Votes or pre-votes for this member, by voter.
pub(super) type Votes = BTreeMap<MemberId, bool>;

/// Election timer of a member that does not lead.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Election {
    /// Ticks since the timer was started.
    elapsed: u32,
    /// Value of `elapsed` at which the timer ends.
    timeout: u32,
    /// Ticks since a leader was heard. The maximum if there was none.
    ticks_since_leader: u32,
    /// Whether the connection to the leader has broken. The leader then counts as silent.
    is_disconnected: bool,
    /// Number of ticks for which this member grants no vote, because it may have granted a lease before a
    /// restart.
    vote_delay: u32,
    /// Whether this member has reset its timer for another candidate, and the timer has not ended since.
    has_backed_off: bool,
    /// Whether a candidate with an older log counts on the vote of this member, and no leader was heard
    /// since.
    is_needed: bool,
    /// Number of timeouts without a campaign because the log was full, since a leader was heard.
    timeouts_deferred: u32,
}

impl Election {
    pub(super) fn new(config: &RaftConfig, random: &mut Random, term: Term) -> Self {
        let mut election = Self {
            elapsed: 0,
            timeout: 0,
            ticks_since_leader: u32::MAX,
            is_disconnected: false,
            vote_delay: 0,
            has_backed_off: false,
            is_needed: false,
            timeouts_deferred: 0,
        };
        // A member without a term has granted no lease, because it answers a leader only in a durable term.
        if term > Term::default() {
            election.delay_votes(config);
        }
        election.restart(config, random);
        election
    }

    /// Grants no vote for as long as an unknown lease may last.
    pub(super) fn delay_votes(&mut self, config: &RaftConfig) {
        self.vote_delay = config.election_ticks_min;
    }

    /// Restarts the timer with a random timeout, so that members rarely campaign at the same time. The
    /// timeout is shorter while the connection to the leader is broken.
    pub(super) fn restart(&mut self, config: &RaftConfig, random: &mut Random) {
        let RaftConfig { failover_ticks_max, election_ticks_min, election_ticks_max, .. } = *config;
        let (min, max) = match self.is_disconnected {
            true => (failover_ticks_max, election_ticks_min),
            false => (election_ticks_min, election_ticks_max),
        };
        self.elapsed = 0;
        self.timeout = random.between(min, max);
    }

    /// Restarts the timer with a very short timeout.
    fn shorten_timeout(&mut self, config: &RaftConfig, random: &mut Random) {
        self.is_disconnected = true;
        self.elapsed = 0;
        self.timeout = random.between(0, config.failover_ticks_max);
    }

    /// Restarts the timer so that another candidate can win. This happens only once until the timer ends or a
    /// leader is heard. Otherwise, repeated pre-votes could keep the only electable member from campaigning.
    fn back_off(&mut self, config: &RaftConfig, random: &mut Random) {
        if !self.has_backed_off {
            self.has_backed_off = true;
            self.restart(config, random);
        }
    }

    /// Restarts the timer for an election in progress. It gets the full timeout, because disks may be slow.
    fn wait_for_votes(&mut self, config: &RaftConfig, random: &mut Random) {
        self.is_disconnected = false;
        self.restart(config, random);
    }

    /// Notes a message from the leader.
    pub(super) fn note_leader(&mut self, config: &RaftConfig, random: &mut Random) {
        self.ticks_since_leader = 0;
        self.elapsed = 0;
        self.has_backed_off = false;
        self.is_needed = false;
        self.timeouts_deferred = 0;
        if self.is_disconnected {
            self.is_disconnected = false;
            self.restart(config, random);
        }
    }

    /// Clears `is_needed` when this member wins an election.
    pub(super) fn become_leader(&mut self) {
        self.is_needed = false;
        self.timeouts_deferred = 0;
    }

    /// Counts a tick. Returns whether the timer has ended.
    fn tick(&mut self) -> bool {
        self.elapsed = self.elapsed.saturating_add(1);
        self.ticks_since_leader = self.ticks_since_leader.saturating_add(1);
        self.vote_delay = self.vote_delay.saturating_sub(1);
        let is_up = self.elapsed >= self.timeout;
        self.has_backed_off &= !is_up;
        is_up
    }
}

impl Raft {
    pub(super) fn tick(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            return;
        }
        self.writes.tick();
        self.tick_callers();
        if let State::Leader(_) = self.state {
            return self.tick_leader(now, outputs);
        }
        if self.election.tick() {
            self.election.restart(&self.config, &mut self.random);
            if self.is_promotable() {
                if !self.defers_campaign() {
                    self.start_pre_vote(outputs);
                }
            } else if !self.can_vote() {
                self.probe_removal(outputs);
            }
        }
    }

    /// Whether this member may campaign (etcd's `promotable`). It must be a voter, its log must have reached
    /// the minimum position, and its disk must be quick enough to make its own vote durable.
    fn is_promotable(&self) -> bool {
        let is_whole = !self.is_bootstrapping() && self.log.last() >= self.hard_state.min_log_position.last;
        let is_quick = self.writes.age() <= self.config.election_ticks_max;
        !self.is_stopped && self.can_vote() && is_whole && is_quick
    }

    /// Whether this member does not campaign yet because its log is full. If no other member campaigns for
    /// [`TIMEOUTS_WHILE_FULL`], it does: deletes and reads need a leader.
    fn defers_campaign(&mut self) -> bool {
        let is_deferred = self.space_of(self.id) == LogSpace::Full
            && !self.memberships.current().is_alone(self.id)
            && self.election.timeouts_deferred < TIMEOUTS_WHILE_FULL;
        self.election.timeouts_deferred += u32::from(is_deferred);
        is_deferred
    }

    /// Whether a candidate's log that ends with `last` is at least as new as the one that this member has, or
    /// may have had before it lost its disk.
    fn accepts_log(&mut self, last: EntryId) -> bool {
        self.election.is_needed |= last < self.log.last() && !matches!(self.state, State::Leader(_));
        last >= self.log.last().max(self.hard_state.min_log_position.last)
    }

    /// Whether this member may campaign under some configuration that still counts:
    ///
    /// - The newest one, or the last committed one. Until a change is committed, a voter that it leaves out
    ///   may be the only one with a log that is new enough.
    /// - The one of another candidate, which cannot win without this member's vote, and whose log is too old
    ///   for it. That candidate waits for this member to lead it out of a configuration that was undone.
    ///
    /// A leader need not be a voter of its own configuration (Ongaro, "Consensus: Bridging Theory and
    /// Practice", 2014, 4.2.2).
    fn can_vote(&self) -> bool {
        let (_, committed) = self.memberships.as_of(self.committed);
        self.memberships.current().is_voter(self.id) || committed.is_voter(self.id) || self.election.is_needed
    }

    /// Whether this member hears from a leader, leads, or may have granted a lease before a restart. It then
    /// votes for no other candidate.
    pub(super) fn has_active_leader(&self) -> bool {
        let Election { ticks_since_leader, is_disconnected, vote_delay, .. } = self.election;
        let has_heard = ticks_since_leader < self.config.election_ticks_min;
        // With leases, a broken connection does not matter, because the lease still holds.
        let counts = self.config.lease.is_some() || self.leader.is_some() && !is_disconnected;
        matches!(self.state, State::Leader(_)) || has_heard && counts || vote_delay > 0
    }

    /// Returns the end of the lease that this member grants to a leader, or 0 without leases.
    ///
    /// `sent` is when the leader sent its message, by the leader's clock. The lease counts from there, so the
    /// leader sees it end before this member does.
    pub(super) fn grant_lease(&self, sent: Timestamp) -> Timestamp {
        let duration = |lease: Lease| Duration::from_millis(lease.duration_ms(&self.config));
        self.config.lease.map_or(Timestamp::default(), |lease| sent.after(duration(lease)))
    }

    /// Shortens the election timer after the connection to the leader has broken. If the leader runs on,
    /// other members still hear from it and refuse the pre-vote.
    pub(super) fn handle_leader_disconnect(&mut self) {
        let is_waiting = matches!(self.state, State::Follower);
        if is_waiting && self.config.lease.is_none() && self.can_vote() {
            self.election.shorten_timeout(&self.config, &mut self.random);
        }
    }

    /// Asks the other voters whether they would vote for this member in the next term.
    fn start_pre_vote(&mut self, outputs: &mut Vec<Output>) {
        self.become_follower(self.hard_state.term, None);
        self.state = State::PreCandidate(Votes::from([(self.id, true)]));
        let (term, last) = (self.hard_state.term.next(), self.log.last());
        for peer in self.other_voters() {
            self.message_sender().send(peer, Message::PreVote { term, last }, outputs);
        }
        self.decide_pre_vote(outputs);
    }

    /// Asks the voters whether this learner was removed, because it hears from no leader. It sends a pre-vote
    /// for term 0. No member grants that, but a member that knows of the removal says so.
    fn probe_removal(&mut self, outputs: &mut Vec<Output>) {
        self.become_follower(self.hard_state.term, None);
        for peer in self.other_voters() {
            let question = Message::PreVote { term: Term::default(), last: EntryId::default() };
            self.message_sender().send(peer, question, outputs);
        }
    }

    pub(super) fn answer_pre_vote(
        &mut self,
        from: MemberId,
        term: Term,
        last: EntryId,
        outputs: &mut Vec<Output>,
    ) {
        if self.notify_removed(from, outputs) {
            return;
        }
        // The answer has the term of the question, because a candidate that is behind ignores older terms.
        let granted = term > self.hard_state.term && self.accepts_log(last) && !self.has_active_leader();
        if granted {
            // Two candidates at the same time would only delay each other.
            self.election.back_off(&self.config, &mut self.random);
        }
        self.message_sender().send(from, Message::PreVoteAnswer { term, granted }, outputs);
    }

    pub(super) fn count_pre_vote(
        &mut self,
        from: MemberId,
        term: Term,
        granted: bool,
        outputs: &mut Vec<Output>,
    ) {
        if let State::PreCandidate(votes) = &mut self.state
            && term == self.hard_state.term.next()
        {
            votes.insert(from, granted);
            self.decide_pre_vote(outputs);
        }
    }

    fn decide_pre_vote(&mut self, outputs: &mut Vec<Output>) {
        let State::PreCandidate(votes) = &self.state else { return };
        match tally(self.memberships.current(), |member| votes.get(&member).copied()) {
            VoteResult::Won => self.start_election(false, outputs),
            VoteResult::Lost => self.become_follower(self.hard_state.term, None),
            VoteResult::Pending => {}
        }
    }

    /// Starts an election without a pre-vote, on request of the owner.
    pub(super) fn campaign(&mut self, outputs: &mut Vec<Output>) {
        if self.is_promotable() && !matches!(self.state, State::Leader(_) | State::Candidate { .. }) {
            self.start_election(false, outputs);
        }
    }

    /// Starts an election: a new term, with a vote for itself.
    pub(super) fn start_election(&mut self, is_transfer: bool, outputs: &mut Vec<Output>) {
        self.become_follower(self.hard_state.term.next(), None);
        self.hard_state.vote = Some(self.id);
        let write = self.persist(Default::default(), outputs);
        self.state = State::Candidate { votes: Votes::new(), write };
        self.election.wait_for_votes(&self.config, &mut self.random);
        let (boot, last) = (self.hard_state.boot, self.log.last());
        for peer in self.other_voters() {
            // The request waits until term, vote and log are durable. Otherwise a crash could undo what
            // others have voted for.
            self.send_when_durable(peer, Message::Vote { boot, last, is_transfer }, outputs);
        }
    }

    pub(super) fn answer_vote(
        &mut self,
        from: MemberId,
        boot: BootId,
        last: EntryId,
        is_transfer: bool,
        outputs: &mut Vec<Output>,
    ) {
        if self.notify_removed(from, outputs) {
            return;
        }
        let HardState { term, vote, .. } = self.hard_state;
        // This member votes even if it is no voter by its own log, because the candidate may have a newer
        // configuration.
        let is_free = vote == Some(from) || vote.is_none() && self.leader.is_none();
        let is_bound = self.has_active_leader() && !is_transfer;
        if !is_free || is_bound || !self.accepts_log(last) {
            return self.message_sender().send(from, Message::VoteAnswer { boot, granted: false }, outputs);
        }
        if vote.is_none() {
            self.hard_state.vote = Some(from);
            self.is_unwritten = true;
        }
        // A late duplicate of the request must not reset the leader that it has elected.
        if self.leader.is_none() {
            self.become_follower(term, None);
            self.election.wait_for_votes(&self.config, &mut self.random);
        }
        self.send_when_durable(from, Message::VoteAnswer { boot, granted: true }, outputs);
    }

    pub(super) fn count_vote(
        &mut self,
        now: Timestamp,
        from: MemberId,
        boot: BootId,
        granted: bool,
        outputs: &mut Vec<Output>,
    ) {
        // A vote for an earlier boot was for a log that may be lost.
        if let State::Candidate { votes, .. } = &mut self.state
            && boot == self.hard_state.boot
        {
            votes.insert(from, granted);
            self.decide_vote(now, outputs);
        }
    }

    /// Counts this member's own vote once it is durable.
    pub(super) fn count_own_vote(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        if let State::Candidate { votes, write } = &mut self.state
            && self.writes.is_durable(*write)
            && votes.insert(self.id, true).is_none()
        {
            self.decide_vote(now, outputs);
        }
    }

    fn decide_vote(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let State::Candidate { votes, write } = &self.state else { return };
        match tally(self.memberships.current(), |member| votes.get(&member).copied()) {
            VoteResult::Won if self.writes.is_durable(*write) => self.become_leader(now, outputs),
            // The other votes have arrived before the confirmation of the own one.
            VoteResult::Won => {}
            VoteResult::Lost => self.become_follower(self.hard_state.term, None),
            VoteResult::Pending => {}
        }
    }

    pub(super) fn other_voters(&self) -> Vec<MemberId> {
        let membership = self.memberships.current();
        membership.members().filter(|&member| member != self.id && membership.is_voter(member)).collect()
    }
}

impl Lease {
    /// Returns the duration of a lease in milliseconds, by the clock of any leader.
    fn duration_ms(self, config: &RaftConfig) -> u64 {
        // The first tick may follow immediately, so it does not count.
        let ticks = u64::from(config.election_ticks_min - 1);
        ticks * u64::from(self.tick_ms) * u64::from(100 - self.drift_percent) / 100
    }
}
