//! Raft's invariants, checked after each step.

use std::collections::{BTreeMap, BTreeSet};

use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::error::WalError;
use spinney::internals::entry::{Entry, EntryId, Membership, Payload};
use spinney::internals::member::SteppedMember;
use spinney::internals::raft::Role;
use spinney::internals::replica::Replica;

use super::replicated_state::HistoryBounds;
use crate::world::oracle::CoveragePoint;
use crate::world::{Machine, World};

/// The state of a member after one step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RaftState {
    pub(super) id: MemberId,
    pub(crate) term: Term,
    vote: Option<MemberId>,
    pub(crate) leader: Option<MemberId>,
    pub(super) is_leader: bool,
    pub(crate) last: EntryId,
    committed: LogIndex,
    pub(crate) applied: LogIndex,
    membership: LogIndex,
    is_checking_voters: bool,
}

impl RaftState {
    fn of(replica: &Replica) -> Self {
        let raft = replica.raft();
        Self {
            id: raft.id(),
            term: raft.hard_state().term,
            vote: raft.hard_state().vote,
            leader: raft.leader(),
            is_leader: raft.role() == Role::Leader,
            last: raft.last(),
            committed: raft.committed(),
            applied: replica.applied().index,
            membership: raft.membership_index(),
            is_checking_voters: raft.is_checking_voters(),
        }
    }

    fn may_follow(&self, before: &Self) -> bool {
        let keeps_vote = self.term == before.term && (before.vote.is_none() || self.vote == before.vote);
        (self.term > before.term || keeps_vote)
            && self.committed >= before.committed
            && self.applied >= before.applied
    }
}

/// The leaders and votes of all terms.
#[derive(Default)]
pub(crate) struct ElectionChecker {
    leaders: BTreeMap<Term, MemberId>,
    /// The candidate for which each member has voted in each term.
    votes: BTreeMap<(MemberId, Term), MemberId>,
}

impl ElectionChecker {
    pub(super) fn starting_at(term: Term, leader: MemberId) -> Self {
        Self { leaders: [(term, leader)].into(), votes: BTreeMap::new() }
    }

    /// Returns the number of terms that have had a leader.
    pub(crate) fn count(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn has_leader_after(&self, term: Term) -> bool {
        self.leaders.last_key_value().is_some_and(|(newest, _)| term < *newest)
    }

    fn check_leader(&mut self, term: Term, leader: MemberId) {
        let first = *self.leaders.entry(term).or_insert(leader);
        check_eq!(election_safety, first, leader, "term {term} has two leaders");
    }

    pub(super) fn check_vote(
        &mut self,
        voter: MemberId,
        term: Term,
        candidate: MemberId,
        has_lost_data: bool,
    ) {
        let earlier = self.votes.insert((voter, term), candidate);
        // A member that has lost its disk may forget a vote for itself, because the process that counted it
        // is gone.
        let is_void = earlier == Some(voter) && has_lost_data;
        check!(
            election_safety,
            is_void || earlier.is_none_or(|it| it == candidate),
            "member {voter} votes twice in term {term}"
        );
    }
}

impl World {
    /// Call this after each step, before its messages are checked.
    pub(crate) fn check_reads(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let process = machine.process.as_mut().unwrap();
        let lease_clock =
            if machine.options.has_leases { process.member(SteppedMember::log_time) } else { None };
        let mut reads = std::mem::take(&mut process.reads);
        process.replica(|replica| reads.note_step(replica.raft(), self.oracle.steps, lease_clock));
        reads.check_completed(at, self.scope.contains(at));
        process.reads = reads;
    }

    /// Returns whether the member has just been elected, or has begun a membership change.
    pub(crate) fn check_raft(&mut self, at: usize) -> bool {
        let wall = self.wall(at);
        let Machine { process, directory, .. } = &mut self.machines[at];
        let process = process.as_mut().unwrap();
        let Some(now) = process.replica(RaftState::of) else {
            directory.promises.note_step_without_member(wall);
            return false;
        };
        let applied = process.member(SteppedMember::take_applied).unwrap();
        let before = std::mem::replace(&mut process.raft, now);
        let is_new = now.id != before.id;
        check!(
            raft_state_is_monotonic,
            is_new || now.may_follow(&before),
            "m{at} goes from {before:?} to {now:?}"
        );
        if is_new
            && !process.has_started
            && let Some(log) = directory.log()
        {
            check!(
                torn_writes_are_erased,
                log.is_tail_erased(),
                "m{at} starts with bytes after the end of its log"
            );
        }
        process.catch_up.note_log(now.last.index, !is_new && !now.is_leader, process.ticks);
        if !before.is_checking_voters {
            process.messages.forget_responses();
        }

        if !now.is_leader {
            process.time_source.note_follower_step(&now, process.messages.append_sender());
        }
        process.member(|member| directory.promises.check_step(at, member, is_new, wall, &directory.disk));

        let is_elected = now.is_leader && (!before.is_leader || before.term != now.term);
        if self.scope.contains(at) {
            if now.is_leader {
                let Self { log_times, machines, scope, elections, oracle, .. } = self;
                log_times.check_leader_step(at, is_elected, machines, scope, elections, oracle);
            }
            self.check_against_reference(at, &before, &applied);
        }
        now.is_leader && self.check_leader_step(at, &before, is_elected)
    }

    fn check_against_reference(&mut self, at: usize, before: &RaftState, applied: &[Entry]) {
        let now = self.process(at).raft;
        let is_new = now.id != before.id;
        if is_new {
            let expected = self.machines[at].directory.last_before_corruption.take();
            check!(
                corruption_is_detected,
                Some(now.last) >= expected,
                "m{at} opens a corrupt log, and drops entries"
            );
            self.check_applied_at_start(at);
        } else if now.last.index < before.last.index {
            let dropped = self.reference.slot(now.last.index.next());
            let was_committed = before.is_leader && dropped.is_some_and(|slot| slot.known_in <= before.term);
            check!(commits_are_durable, !was_committed, "m{at} drops a committed entry");
        }
        applied.iter().for_each(|entry| self.check_applied(entry, now.term));
        let has_skipped_entries = now.applied.get() > before.applied.get() + applied.len() as u64;
        if now.applied != before.applied {
            let is_thorough = has_skipped_entries || self.is_time_for_slow_check();
            self.check_state(at, is_thorough);
            if is_thorough && let Some(store) = &self.process(at).store {
                check_eq!(
                    status_is_accurate,
                    store.status().log.unwrap().applied,
                    now.applied,
                    "m{at} shows an old position"
                );
            }
        }

        if (now.last, now.term) != (before.last, before.term) && self.is_time_for_slow_check() {
            let process = self.machines[at].process.as_ref().unwrap();
            process.replica(|replica| self.divergence.check(replica, &mut self.random));
        }

        for (point, is_reached) in [
            (CoveragePoint::TruncatedLog, now.last.index < before.last.index),
            (CoveragePoint::TruncatedMembership, now.membership < before.membership),
            (CoveragePoint::InstalledSnapshot, !is_new && has_skipped_entries),
        ] {
            if is_reached {
                self.oracle.reach(point);
            }
        }
    }

    /// Compares the index of a member's tree, and if `is_thorough` all its replicated state.
    pub(super) fn check_state(&mut self, at: usize, is_thorough: bool) {
        let history = HistoryBounds { len: self.options.history, dropped: &self.oracle.dropped_histories };
        let process = self.machines[at].process.as_ref().unwrap();
        process.replica(|replica| self.reference.compare(replica, history, is_thorough));
    }

    /// Reading disks and comparing whole trees takes long, so only some steps do it.
    pub(super) fn is_time_for_slow_check(&mut self) -> bool {
        self.random.one_in(if self.is_chaotic { 12 } else { 100 })
    }

    /// A sole voter applies its whole log while it opens, with entries that no earlier process has come to
    /// apply.
    fn check_applied_at_start(&mut self, at: usize) {
        let RaftState { term, applied, .. } = self.process(at).raft;
        let first = self.reference.last_index().next();
        if applied < first {
            return;
        }
        let replayed = self.machines[at].directory.log().unwrap().replay(first, |entry| {
            if entry.id.index <= applied {
                self.check_applied(&entry, term);
            }
            Ok::<(), ()>(())
        });
        assert!(replayed.is_ok());
    }

    fn check_applied(&mut self, entry: &Entry, term: Term) {
        if entry.id.index <= self.reference.base() {
            return;
        }
        if let Some(slot) = self.reference.slot(entry.id.index) {
            check!(
                state_machine_safety,
                slot.entry == *entry,
                "{:?} is applied in place of {:?}",
                entry.id,
                slot.entry.id
            );
            return;
        }
        self.log_times.check_entry_time(entry, &self.reference, &self.machines, self.oracle.now);
        if let Some(command) = self.reference.push(entry, term, &mut self.oracle)
            && let Some(began) = self.writes.check_applied(entry.id, command, &self.machines)
        {
            self.log_times.check_appended_by(entry, began + self.request_ticks(), &self.machines);
        }
    }

    fn check_leader_step(&mut self, at: usize, before: &RaftState, is_elected: bool) -> bool {
        let now = self.process(at).raft;
        if self.scope.contains(at) {
            if is_elected {
                self.check_election(at);
            } else if now.committed > before.committed {
                self.check_commit(at);
            }
        }
        if !is_elected && now.membership <= before.membership {
            return false;
        }

        let membership = self.membership(at);
        let process = self.machines[at].process.as_mut().unwrap();
        if membership.is_joint() && is_elected {
            self.oracle.reach(CoveragePoint::ElectedInJointMembership);
        } else if membership.is_joint() {
            let works = |member| member == now.id || process.messages.has_response_from(member);
            check!(
                new_voters_are_reachable,
                is_majority(&membership.voters, works),
                "m{at} relies on voters that have not responded"
            );
        }
        process.leads_with = membership;
        true
    }

    /// Checks that a new leader is the only one of its term, and has what was committed in earlier terms.
    fn check_election(&mut self, at: usize) {
        self.oracle.reach(CoveragePoint::Elected);
        let RaftState { id, term, applied, .. } = self.process(at).raft;
        self.elections.check_leader(term, id);

        // A later leader may have committed entries before this election was decided.
        let Some(slot) = self.reference.slots.iter().rfind(|slot| slot.known_in < term) else { return };
        let needed = slot.entry.id;
        let found = self.process(at).replica(|it| it.raft().term_at(needed.index)).unwrap();
        check!(
            leader_completeness,
            applied >= needed.index || found == Some(needed.term),
            "m{at} leads without {needed:?}"
        );
    }

    /// Checks that the entry which a leader has committed would survive a power loss on a quorum of disks.
    fn check_commit(&mut self, at: usize) {
        let RaftState { term, committed, .. } = self.process(at).raft;
        let found = self.process(at).replica(|it| it.raft().term_at(committed)).unwrap();
        check_eq!(
            commits_are_durable,
            found,
            Some(term),
            "m{at} commits an entry of an earlier term by counting"
        );
        if !self.process(at).leads_with.is_joint() && !self.is_time_for_slow_check() {
            return;
        }

        // A disk that is corrupt or lost may have had the entry.
        let logs = self
            .scope
            .select(&self.machines)
            .filter(|machine| !machine.directory.is_corrupt)
            .filter_map(Machine::durable_log);
        let lacking = logs.filter(|log| log.last() < EntryId { term, index: committed });
        let lacking: Vec<_> = lacking.filter_map(|log| Some(log.identity()?.member)).collect();
        let has_stored = |member| !lacking.contains(&member);
        let is_quorum =
            |it: &Membership| is_majority(&it.voters, has_stored) && is_majority(&it.outgoing, has_stored);
        // In the same step, the leader may have appended a change before the commit, or after it.
        let is_stored = is_quorum(&self.process(at).leads_with) || is_quorum(&self.membership(at));
        check!(
            commits_are_durable,
            is_stored,
            "m{at} commits {committed}, which {lacking:?} have not stored"
        );
    }

    /// Checks that a fault explains why the log of a member has failed.
    pub(super) fn check_disk_failure(&self, at: usize) {
        let machine = &self.machines[at];
        let is_explained = self.process(at).replica(|replica| match &**replica.failure().unwrap() {
            _ if machine.directory.is_corrupt => true,
            // Elections can use up the last space of a full log. But commands must be refused before they are
            // appended.
            WalError::NoSpace { .. } => {
                let stored = machine.directory.log().unwrap().last().index;
                let unstored = (stored.get() + 1..=replica.raft().last().index.get()).map(LogIndex::new);
                let mut unstored = unstored.filter_map(|index| replica.raft().entry_in_memory(index));
                !unstored.any(|entry| matches!(entry.payload, Payload::Command(_)))
            }
            error => machine.has_bad_sync && !error.is_damage(),
        });
        check_eq!(
            stops_are_justified,
            is_explained,
            Some(true),
            "no fault explains why the log of m{at} has failed"
        );
    }
}

fn is_majority(voters: &BTreeSet<MemberId>, counts: impl Fn(MemberId) -> bool) -> bool {
    voters.is_empty() || 2 * voters.iter().filter(|member| counts(**member)).count() > voters.len()
}
