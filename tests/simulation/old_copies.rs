//! Copies of a data directory, beside a start of the member that was too short to appear in the log.

use spinney::internals::lineage::StopKind;

use crate::invariants::Invariant;
use crate::world::actions::Action;
use crate::world::workload::filler;
use crate::world::{Exit, World};

/// Each start raises the boot id by a random step. These seeds put the two directories in both orders.
const SEEDS: u64 = 8;

/// Returns an idle cluster of three members, its leader and a follower.
fn idle_cluster(seed: u64) -> (World, usize, usize) {
    let mut world = World::new(seed, &[]);
    world.options.has_default_timeouts = true;
    world.options.voters = None;
    world.uninstall(3);
    world.settle();
    world.are_clients_idle = true;
    world.pass(20);
    world.oracle.has_tampered = true;
    let leader = world.leader().unwrap();
    (world, leader, (leader + 1) % 3)
}

fn pass_until_exit(world: &mut World, at: usize) -> Option<Exit> {
    world.pass_until(Invariant::stops_are_justified, "the copy exits", |it| it.machines[at].exit.is_some());
    world.machines[at].exit.clone()
}

#[test]
fn a_copy_from_before_a_short_run_stops_for_good() {
    let mut unlogged_starts = 0;
    for seed in 0..SEEDS {
        let (mut world, leader, follower) = idle_cluster(seed);
        let member = world.member_at(follower);
        let logged_boot = |world: &World| world.process(leader).replica(|it| it.newest_boot_of(member));
        let boot_of_copy = logged_boot(&world);
        let copy = world.machines[follower].directory.copy();

        world.kill(follower);
        assert!(world.submit_and_wait(leader, filler(0, 1)));
        world.pass_until(Invariant::membership_converges, "the follower acknowledges the write", |world| {
            let leader = world.process(leader);
            leader.replica(|it| it.raft().matched(member) == Some(it.raft().last().index)).unwrap()
        });
        world.replace_directory(follower, copy);

        // In half of the runs, the copy's first probes fail, so that it is refused before it gets a profile.
        if seed % 2 == 1 {
            world.perform(Action::Partition, &[follower]);
            world.pass(200);
            world.heal(follower);
        }
        assert_eq!(pass_until_exit(&mut world, follower), Some(Exit::Stopped(StopKind::LostData)), "{seed}");
        unlogged_starts += u64::from(logged_boot(&world) == boot_of_copy);
    }
    assert!(unlogged_starts > 0);
}

#[test]
fn the_original_starts_after_a_copy_that_has_connected_and_was_refused() {
    for seed in 0..SEEDS {
        let (mut world, leader, follower) = idle_cluster(seed);
        let copy = world.machines[follower].directory.copy();
        assert!(world.submit_and_wait(leader, filler(0, 1)));
        world.pass(20);
        let original = world.machines[follower].directory.copy();

        world.replace_directory(follower, copy);
        assert_eq!(pass_until_exit(&mut world, follower), Some(Exit::Stopped(StopKind::LostData)), "{seed}");

        world.replace_directory(follower, original);
        world.pass_until(Invariant::copy_never_displaces_original, "the original serves", |world| {
            world.store(follower).is_some() && world.facts(follower).has_leader
        });
    }
}
