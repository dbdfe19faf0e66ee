//! A seeded simulation of what operators do to a cluster, under a supervisor that restarts whatever exits.
//!
//! Each machine runs the member that we ship, from its options to closing its directory. Only the clocks, the disks,
//! the threads and the sockets are simulated. The module `world` has the machines, `process` the program on
//! one of them, and `sockets` and `wires` the network. What happens to them is in
//! `actions`, `mistakes`, `procedures`, `outages` and `deploys`.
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
//! Until the operator tampers with a disk, no write is lost, and these rules hold as well:
//!
//! 8. A change of the members that has returned `Ok` holds, and no id is given twice.
//! 9. A server that knows the address of a serving member joins and gets its vote, or learns of its removal.
//! 10. A majority of voters with sound disks and links takes writes, however long the faults of the others last.
//! 11. A member through which all writes fail is unhealthy. After the faults it is healthy, without a write.
//! 12. A recovery by the manual keeps each acknowledged write that one of the survivors has.
//! 13. Calls keep their word: `open` returns current data, and a write returns in time. It survives the death of
//!     the leader, and one that has failed undoes no later one.
//! 14. With the option `voters`, votes move to running members, and only those that stay away for long are forgotten.
//!
//! To repeat a failure, set `SPINNEY_SEED` and `SPINNEY_SEEDS=1`. A failed run prints its events. With
//! `--nocapture`, each test prints what its seeds have covered.

mod actions;
mod checks;
mod deploys;
mod mistakes;
mod outages;
mod procedures;
mod process;
mod settling;
mod sockets;
mod sweep;
mod truth;
mod wires;
mod world;

use spinney::internals::lineage::StopKind;

use crate::support::quick_and_long;
use actions::Operator;
use sweep::{QUICK_SEEDS, sweep};
use truth::Mark;
use world::World;

/// Number of periods of faults in a run. After each, the cluster has to settle.
const PERIODS: usize = 4;

fn run(seed: u64, operator: Operator) -> World {
    let mut world = World::new(seed);
    if world.random.one_in(4) {
        world.start_without_one();
    }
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

fn ordinary_faults_raise_no_alarm(count: u64) {
    let expected = [Mark::Joined, Mark::Rejoined, Mark::Stopped(StopKind::Removed)];
    sweep(count, |seed| run(seed, Operator::Careful), actions::ORDINARY, &expected);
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
    sweep(count, |seed| run(seed, Operator::Reckless), &actions::TAMPERING.concat(), &expected);
}
quick_and_long!(the_rules_hold_whatever_the_operator_does, super::QUICK_SEEDS, 200);

fn no_mistake_with_one_disk_or_a_copy_stops_the_majority(count: u64) {
    sweep(count, mistakes::run, mistakes::MISTAKES, &[Mark::RefusedRestore]);
}
quick_and_long!(no_mistake_with_one_disk_or_a_copy_stops_the_majority, super::QUICK_SEEDS, 40);

fn the_procedures_of_the_manual_do_what_they_say(count: u64) {
    let expected =
        [Mark::TookReservedId, Mark::Demoted, Mark::Left, Mark::CutOffDuringChange, Mark::Rejoined];
    sweep(count, procedures::run, &procedures::PROCEDURES.concat(), &expected);
}
quick_and_long!(the_procedures_of_the_manual_do_what_they_say, super::QUICK_SEEDS, 80);

fn a_sound_majority_serves_and_health_tells_the_truth(count: u64) {
    sweep(count, outages::run, outages::AILMENTS, &[Mark::Unhealthy, Mark::RecoveredByTerm]);
}
quick_and_long!(a_sound_majority_serves_and_health_tells_the_truth, super::QUICK_SEEDS, 40);

fn replicas_replace_each_other(count: u64) {
    sweep(
        count,
        deploys::run,
        deploys::STEPS,
        &[Mark::HandedOverVote, Mark::WriteSurvivedLeader, Mark::Rejoined],
    );
}
quick_and_long!(replicas_replace_each_other, super::QUICK_SEEDS, 40);

/// In this seed, two old copies elect a leader that commits nothing. The third member kept voting for it, and refusing it.
#[test]
fn a_candidate_that_would_be_refused_gets_no_vote() {
    run(1_231_480, Operator::Reckless);
}

#[test]
fn a_run_depends_only_on_its_seed() {
    let runs = [1, 1, 2].map(|seed| run(seed, Operator::Reckless).truth.events.clone());
    assert_eq!(runs[0], runs[1]);
    assert_ne!(runs[0], runs[2]);
}
