//! The operator does anything to one member's machine, the *victim*, and to copies on the spare
//! machine. The other members are only restarted, one at a time.

use super::tampering::RESTORE_LISTEN_TICKS;
use crate::invariants::Invariant;
use crate::world::actions::Action::{self, *};
use crate::world::oracle::CoveragePoint;
use crate::world::{Directory, INITIAL_MEMBERS, Options, SPARE, World};

const MISTAKES_PER_RUN: usize = 8;

/// The tick at which the cluster is created. A foreign cluster is created earlier, so that it is the older of
/// the two.
const CREATED_AT: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Mistake {
    /// Something happens to the victim or its disk.
    Victim(Action),
    /// A backup is restored on the spare machine, which gets the options of a member.
    Drill,
    /// The directory of any member is copied to the spare machine, and recovered there.
    RecoverCopy,
    /// The directory of any member is copied to the spare machine, and started there for a while.
    StartCopy,
    /// The server of the spare machine moves to the victim's address.
    ReuseAddress,
    /// The victim gets a directory of this cluster that has continued elsewhere, and needs no other voter.
    DivergedCopy,
    /// The same, but from an older cluster with the same options.
    ForeignCluster,
}

pub(super) const MISTAKES: &[Mistake] = &[
    Mistake::Victim(Wipe),
    Mistake::Victim(RevertDisk),
    Mistake::Victim(CopyToSpare),
    Mistake::Victim(Restore),
    Mistake::Victim(Recover),
    Mistake::Drill,
    Mistake::RecoverCopy,
    Mistake::StartCopy,
    Mistake::ReuseAddress,
    Mistake::DivergedCopy,
    Mistake::ForeignCluster,
];

pub(super) const COVERAGE_POINTS: &[CoveragePoint] =
    &[CoveragePoint::RefusedRestore, CoveragePoint::ReportedSplitBrain, CoveragePoint::ResumedChecks];

pub(super) fn play(world: &mut World) {
    let victim = world.seed as usize % INITIAL_MEMBERS;
    world.create_cluster(CREATED_AT);
    world.oracle.healthy = world.members_except(victim);
    world.oracle.has_tampered = true;

    // A diverged copy differs from this cluster only if both have continued.
    world.write(victim);
    world.pass(20);
    // Keys are named after ticks, so skip the ticks that a diverged copy has used.
    world.oracle.now += CREATED_AT;

    for _ in 0..MISTAKES_PER_RUN {
        world.take_copies();
        // During a partition, the wrong data can begin to serve before it meets the cluster.
        if world.random.one_in(2) {
            world.perform(Partition, &[victim, SPARE]);
        }
        let mistake = *world.random.pick(MISTAKES);
        world.make_mistake(mistake, victim);
        let ticks = *world.random.pick(&[60, 60, RESTORE_LISTEN_TICKS + 200]);
        world.pass(ticks);
        world.settle_and_resume_checks();

        if world.random.one_in(2) {
            let restarted = *world.random.pick(&world.oracle.healthy);
            world.perform(Crash, &[restarted]);
            world.settle();
        }
    }

    world.uninstall(victim);
    world.uninstall(SPARE);
    world.pass_until(Invariant::status_is_accurate, "the report of a second cluster ends with it", |world| {
        world
            .machines
            .iter()
            .flat_map(|machine| &machine.process)
            .all(|process| !process.reports_split_brain())
    });
}

impl World {
    fn create_cluster(&mut self, tick: u64) {
        self.oracle.now = tick;
        // If the others have joined one member, no options describe the cluster.
        self.options.initial_members = *self.random.pick(&[1, INITIAL_MEMBERS, INITIAL_MEMBERS]);
        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.options = Options::first(at, self.options.initial_members);
        }
        self.pass(150);
        self.settle();
    }

    fn make_mistake(&mut self, mistake: Mistake, victim: usize) {
        self.oracle.note_action(mistake, format!("m{victim}"));
        let member = *self.random.pick(&self.oracle.healthy);
        match mistake {
            Mistake::Victim(action) => self.perform(action, &[victim]),
            Mistake::Drill if !self.backups.is_empty() => {
                self.machines[SPARE].options = self.machines[member].options.clone();
                self.perform(Restore, &[SPARE]);
            }
            Mistake::RecoverCopy => {
                self.perform(CopyToSpare, &[member]);
                self.perform(Recover, &[SPARE]);
            }
            Mistake::StartCopy => {
                // A copy that cannot reach its original looks like a member that has moved, and takes its
                // place. That would be a second victim.
                self.perform(Heal, &[SPARE]);
                self.perform(CopyToSpare, &[member]);
                self.pass(60);
                self.uninstall(SPARE);
            }
            Mistake::ReuseAddress if self.machines[SPARE].is_installed => {
                self.machines[victim].options = self.machines[SPARE].options.clone();
                self.replace_directory(victim, self.machines[SPARE].directory.copy());
                self.uninstall(SPARE);
                return;
            }
            Mistake::DivergedCopy => {
                let diverged = World::new(self.seed, &[]).shrink_to(victim, CREATED_AT);
                self.replace_directory(victim, diverged);
            }
            Mistake::ForeignCluster => {
                let foreign = World::new(self.seed, &[]).shrink_to(victim, 0);
                self.replace_directory(victim, foreign);
            }
            Mistake::Drill | Mistake::ReuseAddress => {}
        }
        if self.machines[victim].process.is_none() {
            self.machines[victim].options = Options::first(victim, self.options.initial_members);
        }
    }

    fn members_except(&self, except: usize) -> Vec<usize> {
        (0..SPARE).filter(|&at| at != except && self.machines[at].is_installed).collect()
    }

    /// Creates a cluster, boots all disks anew, removes all other members, and returns the directory of the
    /// one that is `kept`.
    fn shrink_to(mut self, kept: usize, created_at: u64) -> Directory {
        self.create_cluster(created_at);
        self.perform(Crash, &self.members_except(SPARE));
        self.settle();
        for at in self.members_except(kept) {
            self.machines[at].is_installed = false;
            self.perform(Remove, &[at]);
            self.pass(30);
            self.perform(SwitchOff, &[at]);
            self.pass(50);
        }
        self.machines[kept].directory.copy()
    }
}
