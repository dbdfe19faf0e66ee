//! A seeded simulation of what operators do to a cluster, under a supervisor that restarts whatever exits.
//!
//! Each machine runs the member that we ship, from its options to closing its directory. Only the clocks, the disks,
//! the threads and the sockets are simulated. A world is `world`, one of its programs is `process`, and the network is
//! `sockets` and `wires`. What happens to it is in `actions`, `mistakes` and `procedures`.
//!
//! `truth` records where the data of each directory came from. `checks` judges each step by that, and `settling` the
//! state after the faults. The rules are:
//!
//! 1. An empty member never stops a member that has data.
//! 2. Data that was restored or recovered does not start beside a former cluster that serves, and then stays out until
//!    the operator lets it in. Once it has served, it replaces relatives that have no leader, and never the reverse.
//! 3. Strangers exchange no entries, and a member with a leader does not stop for other data.
//! 4. A member follows a leader only if their writes agree, even after it was forgotten and has joined again.
//! 5. When members with different writes find each other, a side without a leader stops, or both report the other.
//!    Lost writes are reported as a divergence.
//! 6. A member that does not serve says why.
//! 7. Nothing that is done to a minority of the disks, or to a copy, stops a healthy majority.
//!
//! Until the operator tampers with a disk, no write is lost, and two more rules hold:
//!
//! 8. A change of the members that has returned `Ok` holds, and no id is given twice.
//! 9. A server that knows the address of a serving member joins and gets its vote, or learns of its removal.
//!
//! To repeat a failure, set `SPINNEY_SEED` and `SPINNEY_SEEDS=1`. A failed run prints its events.

mod actions;
mod checks;
mod mistakes;
mod procedures;
mod process;
mod settling;
mod sockets;
mod truth;
mod wires;
mod world;

use spinney::internals::lineage::StopKind;

use crate::support::quick_and_long;
use crate::support::seeds;
use actions::Operator;
use truth::Mark;
use world::World;

/// Number of periods of faults in a run. After each, the cluster has to settle.
const PERIODS: usize = 4;

/// Number of seeds in the quick tests. They are too few to reach all situations.
const QUICK_SEEDS: u64 = 2;

fn run(seed: u64, operator: Operator) -> World {
    let mut world = World::new(seed);
    world.settle();
    for _ in 0..PERIODS {
        for _ in 0..world.random.between(1, 6) {
            world.act(operator);
        }
        world.settle();
        world.replace_stopped_members();
    }
    world
}

/// Runs `count` seeds, which in a long test have to reach the `expected` situations.
fn sweep(count: u64, run: impl Fn(u64) -> World, expected: &[Mark]) {
    let mut missing = expected.to_vec();
    for seed in seeds(0..count) {
        let world = run(seed);
        missing.retain(|mark| !world.truth.reached.contains(mark));
    }
    if count > QUICK_SEEDS && seeds(0..count) == (0..count) {
        assert_eq!(missing, [], "no seed has reached these situations");
    }
}

fn ordinary_faults_raise_no_alarm(count: u64) {
    let expected = [Mark::Joined, Mark::Rejoined, Mark::Stopped(StopKind::Removed)];
    sweep(count, |seed| run(seed, Operator::Careful), &expected);
}
quick_and_long!(ordinary_faults_raise_no_alarm, super::QUICK_SEEDS, 100);

fn the_rules_hold_whatever_the_operator_does(count: u64) {
    let expected = [
        Mark::Stopped(StopKind::Removed),
        Mark::Stopped(StopKind::LostData),
        Mark::Stopped(StopKind::MustRejoin),
        Mark::Stopped(StopKind::OtherCluster),
        Mark::Stopped(StopKind::Superseded),
        Mark::Stopped(StopKind::Forked),
        Mark::Stopped(StopKind::RunsElsewhere),
        Mark::StayedOut,
        Mark::Revived,
        Mark::ReportedLoss,
        Mark::Rejoined,
    ];
    sweep(count, |seed| run(seed, Operator::Reckless), &expected);
}
quick_and_long!(the_rules_hold_whatever_the_operator_does, super::QUICK_SEEDS, 200);

fn no_mistake_with_one_disk_or_a_copy_stops_the_majority(count: u64) {
    sweep(count, mistakes::run, &[Mark::RefusedRestore, Mark::ReportedSecondCluster]);
}
quick_and_long!(no_mistake_with_one_disk_or_a_copy_stops_the_majority, super::QUICK_SEEDS, 40);

fn the_procedures_of_the_manual_do_what_they_say(count: u64) {
    let expected =
        [Mark::TookReservedId, Mark::Demoted, Mark::Left, Mark::CutOffDuringChange, Mark::Rejoined];
    sweep(count, procedures::run, &expected);
}
quick_and_long!(the_procedures_of_the_manual_do_what_they_say, super::QUICK_SEEDS, 40);

#[test]
fn a_run_depends_only_on_its_seed() {
    let runs = [1, 1, 2].map(|seed| run(seed, Operator::Reckless).truth.events.clone());
    assert_eq!(runs[0], runs[1]);
    assert_ne!(runs[0], runs[2]);
}
