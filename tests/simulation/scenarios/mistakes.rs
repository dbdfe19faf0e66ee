//! The operator does anything to one member's machine, the *victim*, and to copies on the spare
//! machine. The other members are only restarted, one at a time.

use super::tampering::RESTORE_LISTEN_TICKS;
use crate::invariants::Invariant;
use crate::world::actions::Action::{self, *};
use crate::world::truth::Mark;
use crate::world::{Directory, INITIAL_MEMBERS, Options, SPARE, World};

const MISTAKES_PER_RUN: usize = 8;

/// The tick at which the cluster is created. A stranger is created before that, so that it is the older one.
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
    Stranger,
}

pub(super) const MISTAKES: &[Mistake] = &[
    Mistake::Victim(Wipe),
    Mistake::Victim(GoBack),
    Mistake::Victim(CopyToSpare),
    Mistake::Victim(Restore),
    Mistake::Victim(Recover),
    Mistake::Drill,
    Mistake::RecoverCopy,
    Mistake::StartCopy,
    Mistake::ReuseAddress,
    Mistake::DivergedCopy,
    Mistake::Stranger,
];

pub(super) const MARKS: &[Mark] = &[Mark::RefusedRestore, Mark::ReportedSecondCluster, Mark::ResumedChecks];

pub(super) fn play(world: &mut World) {
    let victim = world.seed as usize % INITIAL_MEMBERS;
    world.create_cluster(CREATED_AT);
    world.truth.healthy = world.members_except(victim);
    world.truth.has_tampered = true;

    // A diverged copy differs from this cluster only if both have continued.
    world.write(victim);
    world.pass(20);
    // Keys are named after ticks, so skip the ticks that a diverged copy has used.
    world.truth.now += CREATED_AT;

    for _ in 0..MISTAKES_PER_RUN {
        world.take_copies();
        // During a partition, the wrong data can begin to serve before it meets the cluster.
        if world.random.one_in(2) {
            world.carry_out(Partition, &[victim, SPARE]);
        }
        let mistake = *world.random.pick(MISTAKES);
        world.make_mistake(mistake, victim);
        let ticks = *world.random.pick(&[60, 60, RESTORE_LISTEN_TICKS + 200]);
        world.pass(ticks);
        world.settle_and_resume_checks();

        if world.random.one_in(2) {
            let restarted = *world.random.pick(&world.truth.healthy);
            world.carry_out(Crash, &[restarted]);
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
            .all(|process| !process.reports_second_cluster())
    });
}

impl World {
    fn create_cluster(&mut self, tick: u64) {
        self.truth.now = tick;
        // If the others have joined one member, no options describe the cluster.
        self.options.founders = *self.random.pick(&[1, INITIAL_MEMBERS, INITIAL_MEMBERS]);
        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.options = Options::first(at, self.options.founders);
        }
        self.pass(150);
        self.settle();
    }

    fn make_mistake(&mut self, mistake: Mistake, victim: usize) {
        self.truth.note_action(mistake, format!("m{victim}"));
        let member = *self.random.pick(&self.truth.healthy);
        match mistake {
            Mistake::Victim(action) => self.carry_out(action, &[victim]),
            Mistake::Drill if !self.backups.is_empty() => {
                self.machines[SPARE].options = self.machines[member].options.clone();
                self.carry_out(Restore, &[SPARE]);
            }
            Mistake::RecoverCopy => {
                self.carry_out(CopyToSpare, &[member]);
                self.carry_out(Recover, &[SPARE]);
            }
            Mistake::StartCopy => {
                // A copy that cannot reach its original looks like a member that has moved, and takes its place.
                // That would be a second victim.
                self.carry_out(Heal, &[SPARE]);
                self.carry_out(CopyToSpare, &[member]);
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
            Mistake::Stranger => {
                let stranger = World::new(self.seed, &[]).shrink_to(victim, 0);
                self.replace_directory(victim, stranger);
            }
            Mistake::Drill | Mistake::ReuseAddress => {}
        }
        if self.machines[victim].process.is_none() {
            self.machines[victim].options = Options::first(victim, self.options.founders);
        }
    }

    fn members_except(&self, except: usize) -> Vec<usize> {
        (0..SPARE).filter(|&at| at != except && self.machines[at].is_installed).collect()
    }

    /// Creates a cluster, boots all disks anew, removes all other members, and returns the directory of the one that is `kept`.
    fn shrink_to(mut self, kept: usize, created_at: u64) -> Directory {
        self.create_cluster(created_at);
        self.carry_out(Crash, &self.members_except(SPARE));
        self.settle();
        for at in self.members_except(kept) {
            self.machines[at].is_installed = false;
            self.carry_out(Remove, &[at]);
            self.pass(30);
            self.carry_out(SwitchOff, &[at]);
            self.pass(50);
        }
        self.machines[kept].directory.copy()
    }
}
