//! Runs for rule 7: the operator does anything to one member's machine, the *victim*, and to copies on the spare
//! machine. The other members are only restarted, one at a time.

use super::actions::Action::{self, *};
use super::world::{Directory, INITIAL_MEMBERS, Options, SPARE, World};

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

pub(super) fn run(seed: u64) -> World {
    let victim = seed as usize % INITIAL_MEMBERS;
    let mut world = settled_cluster(seed, CREATED_AT);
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
        world.pass(60);
        world.settle();

        if world.random.one_in(2) {
            let restarted = *world.random.pick(&world.truth.healthy);
            world.carry_out(Crash, &[restarted]);
            world.settle();
        }
    }
    world
}

fn settled_cluster(seed: u64, created_at: u64) -> World {
    let mut world = World::new(seed);
    world.truth.now = created_at;
    world.pass(150);
    world.settle();
    world
}

impl World {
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
                let diverged = settled_cluster(self.seed, CREATED_AT).shrink_to(victim);
                self.replace_directory(victim, diverged);
            }
            Mistake::Stranger => {
                let stranger = settled_cluster(self.seed, 0).shrink_to(victim);
                self.replace_directory(victim, stranger);
            }
            Mistake::Drill | Mistake::ReuseAddress => {}
        }
        self.machines[victim].options = Options::first(victim);
    }

    fn members_except(&self, except: usize) -> Vec<usize> {
        (0..SPARE).filter(|&at| at != except && self.machines[at].is_installed).collect()
    }

    /// Boots all disks anew, removes all other members, and returns the directory of the one that is `kept`.
    fn shrink_to(mut self, kept: usize) -> Directory {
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
