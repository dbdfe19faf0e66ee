//! Between ordinary faults, the operator wipes, copies, restores and recovers at any moment.

use spinney::internals::lineage::StopKind;

use crate::random::RandomExt;
use crate::world::actions::Action::{self, *};
use crate::world::oracle::CoveragePoint;
use crate::world::{Exit, INITIAL_MEMBERS, MACHINES, SPARE, World};

/// Number of periods of faults in a run. After each, the cluster has to settle.
const PERIODS: usize = 4;

/// A restored or recovered member listens for its former cluster for this long before it serves.
pub(super) const RESTORE_LISTEN_TICKS: u64 = 200;

const ORDINARY: &[Action] = &[Crash, Close, LosePower, SwitchOff, Freeze, Partition, Heal, Compact, Remove];

/// Each seed uses one of these lists. If all seeds mixed all actions, few clusters would live long enough to
/// diverge.
pub(super) const TAMPERING: [&[Action]; 4] = [
    &[Wipe, RevertDisk, CopyToSpare, Restore, Recover],
    &[RevertDisk, RevertDisk, RevertDisk, CopyToSpare],
    &[Wipe, Wipe, RevertDisk],
    &[Wipe, Restore, Recover, Revive],
];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] = &[
    CoveragePoint::Stopped(StopKind::Removed),
    CoveragePoint::Stopped(StopKind::LostData),
    CoveragePoint::Stopped(StopKind::MustRejoin),
    CoveragePoint::Stopped(StopKind::OtherCluster),
    CoveragePoint::Stopped(StopKind::Superseded),
    CoveragePoint::Stopped(StopKind::Forked),
    CoveragePoint::Stopped(StopKind::RunsElsewhere),
    CoveragePoint::StayedOut,
    CoveragePoint::Revived,
    CoveragePoint::ResumedChecks,
    CoveragePoint::ReportedLoss,
    CoveragePoint::Rejoined,
];

pub(super) fn play(world: &mut World) {
    if world.random.one_in(4) {
        world.start_without_one();
    }
    world.settle();
    for _ in 0..PERIODS {
        for _ in 0..world.random.in_range(1..=6) {
            world.act();
        }
        world.settle();
        world.replace_stopped_members();
        world.settle_and_resume_checks();
    }
}

impl World {
    /// Carries out one random action on some of the machines, and lets some time pass.
    fn act(&mut self) {
        let (chosen, others): (Vec<_>, Vec<_>) = (0..MACHINES).partition(|_| self.random.chance(600));
        let mut ticks = self.random.exponential(40);
        let mut choices = ORDINARY;
        self.take_copies();
        if self.random.one_in(3) {
            self.oracle.has_tampered = true;
            choices = TAMPERING[self.seed as usize % TAMPERING.len()];
            ticks += self.random.below(150);
            if self.random.one_in(2) {
                self.perform(Heal, &chosen);
            }
            // Most harm is done while the machines with newer data are away.
            let absence = *self.random.pick(&[SwitchOff, Freeze, Partition, Heal]);
            self.perform(absence, &others);
        }
        match *self.random.pick(choices) {
            action @ (Remove | CopyToSpare | Restore | Recover) => {
                let at = self.random.index(SPARE);
                self.perform(action, &[at]);
                if self.random.one_in(3) {
                    self.interrupt_start(at);
                } else if matches!(action, Restore | Recover) {
                    ticks += RESTORE_LISTEN_TICKS;
                }
            }
            action => self.perform(action, &chosen),
        }
        self.pass(ticks);
    }

    /// Lets a member start while it reaches nobody, and kills it soon after it has begun to listen.
    fn interrupt_start(&mut self, at: usize) {
        self.perform(Partition, &[at]);
        for _ in 0..100 {
            if !self.awake(at).is_some_and(|process| process.has_started) {
                self.pass(1);
            }
        }
        self.pass(10);
        self.perform(Crash, &[at]);
        self.perform(Heal, &Vec::from_iter(0..MACHINES));
    }

    /// Starts the cluster while one of its initial members is off. By default, the others have to wait.
    fn start_without_one(&mut self) {
        let absent = self.random.index(INITIAL_MEMBERS);
        self.perform(SwitchOff, &[absent]);
        self.pass(200);
        let has_leader = (0..MACHINES).any(|at| self.is_leader(at));
        check!(
            bootstrap_waits_for_peers,
            !has_leader || self.options.founds_by_quorum && !self.options.waits_for_peers,
            "a cluster has begun without m{absent}"
        );
    }

    /// Follows the advice in the messages of most stopped members: empties their directories, and lets them
    /// join.
    fn replace_stopped_members(&mut self) {
        for at in 0..MACHINES {
            if matches!(self.machines[at].exit, Some(Exit::Stopped(_))) && !self.random.one_in(4) {
                self.install_anew(at);
            }
        }
        self.pass(30);
    }
}
