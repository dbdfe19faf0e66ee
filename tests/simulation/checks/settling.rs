//! Ends all faults, and waits for a state that keeps the rules in `mod.rs`. Nobody helps a member to get there.

use spinney::internals::lineage::StopKind;

use crate::world::truth::{Facts, Mark};
use crate::world::{Exit, MACHINES, World, machine_at};

/// Number of ticks that a linearizable read may take in a settled cluster.
const READ_TICKS: u64 = 30;

/// Maximum number of rounds of reads until the cluster has settled: 30 s.
const SETTLE_ROUNDS_MAX: usize = 100;

impl World {
    /// Returns the machines that serve afterwards.
    pub(crate) fn settle(&mut self) -> Vec<usize> {
        self.truth.log("any faults end, and the cluster has to settle".to_owned());
        (0..MACHINES).for_each(|at| self.heal(at));

        let mut problem = String::new();
        for _ in 0..SETTLE_ROUNDS_MAX {
            let began = self.truth.now;
            let acknowledged = self.truth.acknowledged.clone();
            let before: Vec<_> = self.running().map(|at| self.facts(at)).collect();
            (0..MACHINES).for_each(|at| self.read(at));
            self.pass(READ_TICKS);

            let readers: Vec<_> = self.running().filter(|at| self.has_read_since(*at, began)).collect();
            let mut checked =
                self.check_neighbours(&readers, &before).and_then(|()| self.check_service(&readers));
            if !self.truth.has_tampered {
                checked = checked.and_then(|()| self.check_members(&readers, &acknowledged));
            }
            match checked {
                Ok(()) => return readers,
                Err(found) => problem = found,
            }
        }
        panic!("{problem}\n{}", self.describe_all());
    }

    pub(crate) fn has_read_since(&self, at: usize, tick: u64) -> bool {
        self.awake(at).is_some_and(|process| process.answered_read >= Some(tick))
    }

    pub(crate) fn describe_all(&self) -> String {
        let describe = |at| {
            let problems = self.store(at).map(|store| store.status().problems).unwrap_or_default();
            format!("{} {problems:?}\n", self.describe(at))
        };
        (0..MACHINES).map(describe).collect()
    }

    /// Checks rule 5. `readers` have answered a linearizable read, and `before` is from the start of those reads.
    fn check_neighbours(&mut self, readers: &[usize], before: &[Facts]) -> Result<(), String> {
        for &reader in readers {
            let read = self.facts(reader);
            for earlier in before.iter().filter(|earlier| self.machines[earlier.machine].process.is_some()) {
                let other = earlier.machine;
                let is_covered = earlier.agrees_with(&read) && read.writes.starts_with(&earlier.writes);
                if is_covered || !(self.looks_for(reader, other) || self.looks_for(other, reader)) {
                    continue;
                }
                let is_settled = if earlier.has_leader {
                    [reader, other].iter().all(|at| self.awake(*at).unwrap().reports_second_cluster())
                } else {
                    earlier.supersedes(&read) || readers.iter().any(|at| self.facts(*at).agrees_with(earlier))
                };
                if !is_settled {
                    return Err(format!("rule 5: m{other} runs beside m{reader}, which serves other data"));
                }
                if earlier.has_leader {
                    self.truth.reach(Mark::ReportedSecondCluster);
                }
            }
        }
        Ok(())
    }

    /// Checks rules 6 and 7.
    fn check_service(&self, readers: &[usize]) -> Result<(), String> {
        for at in self.truth.healthy.iter().filter(|at| !readers.contains(at)) {
            // A member that has met a later start of its leader, from a copy, refuses that leader. The others serve.
            let refuses_leader =
                readers.iter().any(|it| self.is_leader(*it) && self.knows_later_boot(*at, *it));
            if !refuses_leader || !self.truth.healthy.iter().any(|at| readers.contains(at)) {
                return Err(format!("rule 7: m{at} does not serve"));
            }
        }

        for at in self.others(readers) {
            let machine = &self.machines[at];
            if machine.exit.is_none()
                && !machine.process.as_ref().is_some_and(|process| process.explains_wait())
            {
                return Err(format!("rule 6: m{at} does not serve, and does not say why"));
            }
        }
        Ok(())
    }

    /// Checks what holds while nobody has tampered with a disk: rules 8 and 9.
    fn check_members(&self, readers: &[usize], acknowledged: &[u64]) -> Result<(), String> {
        if readers.is_empty() {
            return Err("no member serves".to_owned());
        }
        for &at in readers {
            let read = self.facts(at);
            assert!(
                acknowledged.iter().all(|write| read.writes.contains(write)),
                "{read:?} has lost a write"
            );

            // The first leader can answer a read just before it applies the stamp.
            if read.history.is_none() {
                return Err(format!("rule 3: the cluster of m{at} has no stamp to tell it from strangers"));
            }

            let member = read.identity.unwrap().member;
            assert_eq!(self.store(at).unwrap().status().member, member, "m{at} shows another id");
            match (self.truth.demoted.get(&member), self.membership(at).voters.contains(&member)) {
                (_, true) if self.machines[at].options.is_learner => {
                    panic!("rule 9: the learner m{at} votes")
                }
                _ if self.machines[at].options.is_learner => {}
                (Some(true), true) => return Err(format!("rule 8: m{at} was demoted, but votes")),
                (None, false) if self.options.voters.is_none() => {
                    return Err(format!("rule 9: m{at} gets no vote"));
                }
                _ => {}
            }
        }

        let willing = readers.iter().filter(|at| !self.machines[**at].options.is_learner).count();
        if self.options.voters.is_some_and(|count| willing >= count && self.voters(readers).len() < count) {
            return Err("rule 9: a standby gets no vote".to_owned());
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
                return Err(format!("rule 9: m{at} neither serves nor has learned of its removal"));
            }
        }
        Ok(())
    }

    fn facts_are_empty(&self, at: usize) -> bool {
        self.stored_facts(at).history.is_none()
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
            known.extend(self.machines[at].options.machines(self.options.founders));
        }
        known
    }

    /// Whether the member on a machine has a reason to contact the machine `other`, and to care about the data there.
    fn looks_for(&self, at: usize, other: usize) -> bool {
        let (own, theirs) = (self.facts(at), self.facts(other));
        let (Some(history), Some(their_history)) = (own.history, theirs.history) else { return false };
        // Addresses are reused, so an unrelated cluster matters only if clients would take the two for one.
        let has_same_id = own.identity.unwrap().cluster == theirs.identity.unwrap().cluster;
        let lists_peers = self.machines[at].options.join.is_empty() && self.options.founders > 1;
        if history.origin != their_history.origin && !has_same_id && !lists_peers {
            return false;
        }
        let asks = !own.has_leader || self.is_leader(at) && history.number > 0;
        self.known_machines(at, asks).contains(&other)
    }
}
