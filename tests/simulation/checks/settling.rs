//! Ends all faults, and waits for a state that satisfies the invariants. Nobody helps a member to get there.

use spinney::internals::lineage::StopKind;

use super::lineage::DivergenceChecker;
use super::log_time::LogTimeChecker;
use super::raft::ElectionChecker;
use super::reference_log::ReferenceLog;
use super::scope::Scope;
use crate::invariants::Invariant;
use crate::world::oracle::{CoveragePoint, MemberFacts};
use crate::world::{Exit, MACHINES, World, machine_at};

/// Number of ticks that a linearizable read may take in a settled cluster.
const READ_TICKS: u64 = 30;

/// Maximum number of rounds of reads until the cluster has settled: 30 s.
const SETTLE_ROUNDS_MAX: usize = 100;

/// Number of ticks within which a settled cluster applies the writes in progress.
const APPLY_TICKS_MAX: u64 = 20;

impl World {
    /// Returns the machines that serve afterwards.
    pub(crate) fn settle(&mut self) -> Vec<usize> {
        self.oracle.log("any faults end, and the cluster has to settle".to_owned());
        (0..MACHINES).for_each(|at| self.heal(at));

        let mut violation = None;
        for _ in 0..SETTLE_ROUNDS_MAX {
            let began = self.oracle.now;
            let acknowledged = self.oracle.acknowledged.clone();
            let before: Vec<_> = self.running().map(|at| self.facts(at)).collect();
            (0..MACHINES).for_each(|at| self.read(at));
            self.pass(READ_TICKS);

            let readers: Vec<_> = self.running().filter(|at| self.has_read_since(*at, began)).collect();
            let mut checked =
                self.check_neighbours(&readers, &before).and_then(|()| self.check_service(&readers));
            if !self.oracle.has_tampered {
                checked = checked.and_then(|()| self.check_members(&readers, &acknowledged));
            }
            match checked {
                Ok(()) => return readers,
                Err(found) => violation = Some(found),
            }
        }
        let (invariant, details) = violation.unwrap();
        invariant.fail(format!("{details}\n{}", self.describe_all()));
    }

    /// Lets the machines settle after tampering, and brings the largest cluster back into the scope.
    pub(crate) fn settle_and_resume_checks(&mut self) {
        let serving = self.settle();
        if !self.oracle.has_tampered {
            return;
        }

        for _ in 0..APPLY_TICKS_MAX {
            let clusters = serving.iter().map(|at| (*at, self.cluster_led_by(*at, &serving)));
            let Some((leader, members)) = clusters.max_by_key(|(_, members)| members.len()) else { return };
            if members.iter().all(|at| self.scope.contains(*at)) {
                return;
            }
            let last = self.process(leader).raft.last;
            if members.iter().all(|at| self.process(*at).replica(|it| it.applied()) == Some(last)) {
                return self.resume_checks(leader, &members);
            }
            self.pass(1);
        }
    }

    /// Returns a leader and its followers, or nothing if the machine does not lead.
    fn cluster_led_by(&self, leader: usize, serving: &[usize]) -> Vec<usize> {
        if !self.is_leader(leader) {
            return Vec::new();
        }
        let own = self.process(leader).raft;
        let follows = |at: &usize| {
            let Some(process) = self.awake(*at) else { return false };
            let connected = self.endpoint(*at, |it| it.connections.get(&own.id).map(|end| end.machine));
            connected == Some(Some(leader))
                && (process.raft.leader, process.raft.term) == (Some(own.id), own.term)
        };
        serving.iter().copied().filter(|at| *at == leader || follows(at)).collect()
    }

    fn resume_checks(&mut self, leader: usize, members: &[usize]) {
        self.oracle.log(format!("the checks of the log resume for {members:?}"));
        self.oracle.reach(CoveragePoint::ResumedChecks);
        self.scope = Scope::of(members);

        let raft = self.process(leader).raft;
        self.reference = self.process(leader).replica(ReferenceLog::starting_at).unwrap();
        self.log_times = LogTimeChecker::default();
        self.writes.stop_checking_earlier();
        self.elections = ElectionChecker::starting_at(raft.term, raft.id);
        self.divergence = DivergenceChecker::default();

        for &at in members {
            self.check_state(at, true);
            self.process(at).sockets.0.lock().bad_message = None;
        }
    }

    /// Checks for a split brain. `readers` have served a linearizable read, and `before` is from the start of
    /// those reads.
    fn check_neighbours(
        &mut self,
        readers: &[usize],
        before: &[MemberFacts],
    ) -> Result<(), (Invariant, String)> {
        for &reader in readers {
            let read = self.facts(reader);
            for earlier in before.iter().filter(|earlier| self.machines[earlier.machine].process.is_some()) {
                let other = earlier.machine;
                let is_covered = earlier.agrees_with(&read) && read.writes.starts_with(&earlier.writes);
                if is_covered || !(self.looks_for(reader, other) || self.looks_for(other, reader)) {
                    continue;
                }
                let is_settled = if earlier.has_leader {
                    self.is_split_brain_reported(reader, other) && self.is_split_brain_reported(other, reader)
                } else {
                    earlier.supersedes(&read) || readers.iter().any(|at| self.facts(*at).agrees_with(earlier))
                };
                if !is_settled {
                    return Err((
                        Invariant::split_brain_ends_or_is_reported,
                        format!("m{other} runs beside m{reader}, which serves other data"),
                    ));
                }
                if earlier.has_leader {
                    self.oracle.reach(CoveragePoint::ReportedSplitBrain);
                }
            }
        }
        Ok(())
    }

    /// Whether the side of the machine `at` reports its split brain with the machine `other`.
    fn is_split_brain_reported(&self, at: usize, other: usize) -> bool {
        if self.process(at).reports_split_brain() {
            return true;
        }

        // A follower may have compared logs before it received the entries that diverge. It then still counts the
        // other member as reachable, and its leader has to report.
        let members = self.store(at).map(|store| store.cluster().unwrap().members()).unwrap_or_default();
        let has_admitted = members.iter().any(|it| it.id == self.member_at(other) && it.is_reachable);
        let mut leaders = (0..MACHINES).filter(|leader| self.cluster_led_by(*leader, &[at]).contains(&at));
        has_admitted && leaders.any(|leader| self.process(leader).reports_split_brain())
    }

    /// Checks that the healthy majority serves, and that each member which does not serve says why.
    fn check_service(&self, readers: &[usize]) -> Result<(), (Invariant, String)> {
        for at in self.oracle.healthy.iter().filter(|at| !readers.contains(at)) {
            // A member that has met a later start of its leader, from a copy, refuses that leader. The others
            // serve.
            let refuses_leader =
                readers.iter().any(|it| self.is_leader(*it) && self.knows_later_boot(*at, *it));
            if !refuses_leader || !self.oracle.healthy.iter().any(|at| readers.contains(at)) {
                return Err((Invariant::healthy_majority_never_stops, format!("m{at} does not serve")));
            }
        }

        for at in self.others(readers) {
            let machine = &self.machines[at];
            if machine.exit.is_none()
                && !machine.process.as_ref().is_some_and(|process| process.explains_wait())
            {
                return Err((
                    Invariant::waiting_member_says_why,
                    format!("m{at} does not serve, and does not say why"),
                ));
            }
        }
        Ok(())
    }

    /// Checks what holds while nobody has tampered with a disk.
    fn check_members(&self, readers: &[usize], acknowledged: &[u64]) -> Result<(), (Invariant, String)> {
        if readers.is_empty() {
            return Err((Invariant::healthy_quorum_accepts_writes, "no member serves".to_owned()));
        }
        for &at in readers {
            let read = self.facts(at);
            check!(
                acknowledged_writes_survive,
                acknowledged.iter().all(|write| read.writes.contains(write)),
                "{read:?} has lost a write"
            );

            // The first leader can serve a read just before it applies the incarnation id.
            if read.timeline.is_none() {
                return Err((
                    Invariant::foreign_clusters_stay_apart,
                    format!("the cluster of m{at} has no incarnation id"),
                ));
            }

            let member = read.identity.unwrap().member;
            check_eq!(
                status_is_accurate,
                self.store(at).unwrap().status().member,
                member,
                "m{at} shows another id"
            );
            match (self.oracle.demoted.get(&member), self.membership(at).voters.contains(&member)) {
                (_, true) if self.machines[at].options.is_learner => {
                    fail!(membership_converges, "the learner m{at} votes")
                }
                _ if self.machines[at].options.is_learner => {}
                (Some(true), true) => {
                    return Err((
                        Invariant::membership_changes_hold,
                        format!("m{at} was demoted, but votes"),
                    ));
                }
                (None, false) if self.options.voters.is_none() => {
                    return Err((Invariant::membership_converges, format!("m{at} gets no vote")));
                }
                _ => {}
            }
        }

        let willing = readers.iter().filter(|at| !self.machines[**at].options.is_learner).count();
        if self.options.voters.is_some_and(|count| willing >= count && self.voters(readers).len() < count) {
            return Err((Invariant::membership_converges, "a standby gets no vote".to_owned()));
        }

        for at in self.others(readers) {
            let machine = &self.machines[at];
            let is_out = match machine.exit {
                // With the option `voters`, it joins again at its next start.
                Some(Exit::Stopped(StopKind::Removed)) => self.options.voters.is_none(),
                Some(Exit::Stopped(StopKind::MustRejoin)) => true,
                _ => false,
            };
            let knows_reader = self.known_machines(at, true).iter().any(|known| readers.contains(known));
            if knows_reader && !(is_out && (machine.may_be_removed || self.facts_are_empty(at))) {
                return Err((
                    Invariant::membership_converges,
                    format!("m{at} neither serves nor has learned of its removal"),
                ));
            }
        }
        Ok(())
    }

    fn facts_are_empty(&self, at: usize) -> bool {
        self.stored_facts(at).timeline.is_none()
    }

    /// Iterates over the machines whose members run, and have not stopped.
    fn running(&self) -> impl Iterator<Item = usize> {
        let is_running =
            |at: &usize| self.awake(*at).is_some_and(|it| it.stop.is_none() && it.member(|_| ()).is_some());
        (0..MACHINES).filter(is_running)
    }

    /// Iterates over the machines that should run, but are not among `readers`.
    fn others(&self, readers: &[usize]) -> impl Iterator<Item = usize> {
        (0..MACHINES).filter(|at| {
            self.machines[*at].is_installed && !self.machines[*at].is_parked && !readers.contains(at)
        })
    }

    /// Returns the machines in the membership of a member, and with `in_options` those that its options name.
    fn known_machines(&self, at: usize, in_options: bool) -> Vec<usize> {
        let stored = self.awake(at).and_then(|process| {
            process.replica(|replica| {
                let raft = replica.raft();
                let others = raft.membership().contacts.iter().filter(|(id, _)| **id != raft.id());
                others
                    .flat_map(|(_, known)| &known.peer_addresses)
                    .map(|address| machine_at(address))
                    .collect()
            })
        });
        let mut known: Vec<usize> = stored.unwrap_or_default();
        if in_options {
            known.extend(self.machines[at].options.machines(self.options.initial_members));
        }
        known
    }

    /// Whether the member on a machine has a reason to contact the machine `other`, and to care about the
    /// data there.
    fn looks_for(&self, at: usize, other: usize) -> bool {
        let (own, theirs) = (self.facts(at), self.facts(other));
        let (Some(timeline), Some(their_timeline)) = (own.timeline, theirs.timeline) else { return false };
        // Addresses are reused, so an unrelated cluster matters only if clients would take the two for one.
        let has_same_id = own.identity.unwrap().cluster == theirs.identity.unwrap().cluster;
        let lists_peers = !self.machines[at].options.joins() && self.options.initial_members > 1;
        if timeline.origin != their_timeline.origin && !has_same_id && !lists_peers {
            return false;
        }
        let probes = !own.has_leader || self.is_leader(at) && timeline.number > 0;
        self.known_machines(at, probes).contains(&other)
    }
}
