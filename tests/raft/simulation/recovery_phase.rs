//! Phases of a run: faults, recovery, and checks of the recovered cluster.

use std::collections::BTreeSet;

use spinney::internals::entry::Membership;
use spinney::internals::raft::Role;
use spinney::{LogIndex, MemberId};

use super::Outcome;
use super::invariants::{Image, show};
use super::machine::{Condition, Machine};
use super::network::Place;
use super::plan::{MS, SECOND, Time};
use super::world::{Event, World};

/// Time after the last fault within which a cluster must recover.
const RECOVERY_MAX: Time = 60 * SECOND;

/// Number of entries below which a run proves little.
const DULL_ENTRIES: u64 = 30;

impl World {
    /// Runs all phases.
    pub(super) fn run(&mut self) {
        let end = self.now + self.plan.chaos;
        while self.now < end {
            let pause = 500 * MS;
            self.run_until((self.now + pause).min(end));
            self.check_matching();
        }
        self.heal();
        let healed = self.now;
        self.run_until(self.now + 10 * MS);
        if self.plan.is_busy {
            let target = self.reference_log.last();
            self.wait_until("caught up", |world| world.has_caught_up(target));
            self.coverage.reach("a cluster recovered while clients made calls");
            self.clients.is_open = false;
        }
        self.wait_until("recovered", Self::has_recovered);
        self.report.recovery_ms = (self.now - healed) / MS;
        // Duplicated frames may arrive late, even one that starts an election, and a leadership transfer may
        // be in progress.
        self.wait_for_timeouts();
        self.wait_until("idle", Self::has_recovered);
        if self.run_lasting_faults() {
            self.wait_until("recovered from lasting faults", Self::has_recovered);
            // Members retry after a second what a full disk has refused, and report space a second later.
            self.run_until(self.now + 3 * SECOND);
            self.wait_for_timeouts();
            self.wait_until("idle", Self::has_recovered);
        }
        // The cluster is idle, then it works, and then it is idle again.
        self.check_idle();
        self.probe();
        self.check_expiry();
        self.check_idle();
        self.check_end();
    }

    /// Runs the world until `holds` is true. Fails if that takes too long.
    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let began = self.now;
        // Each chunk of a snapshot takes a round trip, and a snapshot with a long history can have thousands of tiny ones.
        let limit = if self.has_tiny_chunks() { 4 * RECOVERY_MAX } else { RECOVERY_MAX };
        while !holds(self) {
            self.run_until(self.now + 50 * MS);
            let waited = self.now - began;
            self.require(waited < limit, || {
                format!("not {what} after {} s: {}", waited / SECOND, self.describe_members())
            });
        }
    }

    /// Returns the result of the run.
    pub(super) fn outcome(mut self) -> Outcome {
        self.report.seeds = 1;
        self.report.events = self.happened;
        self.report.seconds = self.now / SECOND;
        self.report.entries = self.reference_log.last().get();
        self.report.entries_each = vec![self.report.entries];
        self.report.dull = u64::from(self.report.entries < DULL_ENTRIES || self.report.elections <= 1);
        self.report.add_traffic(self.network.traffic);
        if self.reference_log.repeats() > 0 {
            self.coverage.reach("a proposal was committed twice and applied once");
        }
        if self.reference_log.grace_laws.granted > 0 {
            self.coverage.reach("a key got a grace period");
        }
        let trace = self.trace();
        self.report.coverage = self.coverage;
        Outcome { report: self.report, trace }
    }

    /// Ends all faults. Pauses last until their end. The processes continue, or are all restarted.
    fn heal(&mut self) {
        self.is_healed = true;
        self.clients.is_open = self.plan.is_busy;
        self.network.heal();
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            machine.dies_after = None;
            let (place, process) = (machine.place, machine.process);
            machine.set_capacity(None);
            machine.disk.fail_sync(u64::MAX);
            if machine.condition == Condition::OldCopy {
                self.destroy_disk(place);
            } else if self.plan.restarts
                || machine.disk.has_stopped()
                || machine.condition == Condition::Damaged
            {
                self.after(MS, Event::Die { place, process, power: false });
            } else {
                machine.disk.stop_after(u64::MAX);
            }
            self.after(2 * MS, Event::Start(place));
        }
    }

    /// Returns the leader and its membership.
    pub(super) fn settled(&self) -> Option<(Place, Membership)> {
        let leads = |machine: &&Machine| {
            machine.replica.as_ref().is_some_and(|replica| replica.raft().role() == Role::Leader)
        };
        let leader =
            self.machines.iter().filter(leads).max_by_key(|machine| {
                machine.replica.as_ref().map(|replica| replica.raft().hard_state().term)
            })?;
        let membership = leader.replica.as_ref()?.raft().membership().clone();
        Some((leader.place, membership))
    }

    /// Whether all members have applied the log up to `target`, no membership change is in progress, and all
    /// lost members are removed.
    fn has_caught_up(&self, target: LogIndex) -> bool {
        let Some((_, membership)) = self.settled() else { return false };
        let is_there = |member: MemberId| {
            let machine = self.places.get(&member).map(|place| &self.machines[place.0]);
            machine.is_some_and(|machine| {
                machine.condition == Condition::Sound
                    && machine.replica.as_ref().is_some_and(|replica| replica.applied().index >= target)
            })
        };
        !membership.is_joint() && membership.members().all(is_there)
    }

    /// Whether the cluster has recovered and is idle: it has a leader, all members are up to date, no call or
    /// sync is in progress, and all lost members are removed.
    fn has_recovered(&self) -> bool {
        let Some((leader, membership)) = self.settled() else { return false };
        let Some(first) = &self.machines[leader.0].replica else { return false };
        let last = first.raft().last();
        !membership.is_joint()
            && first.applied() == last
            && self.admin.lost_members.iter().all(|member| !membership.contains(*member))
            && membership.members().all(|member| {
                let machine = self.places.get(&member).map(|place| &self.machines[place.0]);
                machine.is_some_and(|machine| {
                    machine.condition == Condition::Sound
                        && machine.paused_until <= self.now
                        && machine.sync_since.is_none()
                        && !self.clients.waits_at(machine.place)
                        && machine.replica.as_ref().is_some_and(|replica| {
                            replica.applied() == last
                                && replica.raft().leader() == Some(self.machines[leader.0].member())
                        })
                })
            })
    }

    pub(super) fn describe_members(&self) -> String {
        let mut why = format!("{} calls in progress; {:?}", self.clients.waiting(), self.options);
        for machine in &self.machines {
            let state = match &machine.replica {
                None => format!("down, {:?}, stopped {}", machine.condition, machine.stopped),
                Some(replica) => {
                    let raft = replica.raft();
                    format!(
                        "{:?} of {:?}, last {:?}, committed {}, applied {}, leader {:?}, {} wait, stopped {}, {}, {:?}",
                        raft.role(),
                        raft.hard_state().term,
                        raft.last(),
                        raft.committed(),
                        replica.applied().index,
                        raft.leader(),
                        replica.waiting(),
                        machine.stopped,
                        show(raft.membership()),
                        replica.space_report(),
                    )
                }
            };
            why += &format!("\n  {}: {state}", machine.member());
        }
        why
    }

    /// Checks the state at the end of a run.
    fn check_end(&mut self) {
        let Some((_, membership)) = self.settled() else { return };
        let members: BTreeSet<MemberId> = membership.members().collect();
        for member in &members {
            let place = self.places[member];
            let machine = &self.machines[place.0];
            let Some(replica) = &machine.replica else { continue };
            let (applied, last) = (replica.applied().index, self.reference_log.last());
            self.require(applied == last, || format!("{member} is at {applied}, and the log ends at {last}"));
            let growth = if self.options.log_grows { replica.state().tree().bytes() as u64 } else { 0 };
            let limit = self.options.log_bytes + growth + 8 * u64::from(self.options.wal.segment_bytes);
            let bytes = replica.log_bytes();
            // A segment with overwritten entries is removed only when the log is beyond their positions.
            let is_beyond = replica.last_snapshot().index >= machine.highest;
            self.require(bytes <= limit || !is_beyond, || format!("the log of {member} has {bytes} bytes"));
            let image = Image::read(&machine.disk);
            self.require_ok(image.map(drop).map_err(|what| format!("the disk of {member}: {what}")));
        }
        self.check_matching();
        self.finish_watchers();
        self.check_histories();
    }
}
