//! Cases that few seeds reach. They are written out, because a seed leads to another run as soon as the
//! simulator changes.

use spinney::internals::entry::HardState;
use spinney::internals::raft::is_initial_member;
use spinney::{MemberId, Term};

use super::world::actions::Action;
use super::world::oracle::CoveragePoint;
use super::world::permanent_faults::PermanentFault;
use super::world::{Options, Pause, World};
use crate::invariants::Invariant;

#[test]
fn a_member_that_knows_no_peer_address_says_what_it_waits_for() {
    let mut world = World::new(1, &[]);
    world.options.initial_members = 1;
    world.options.voters = None;
    (1..4).for_each(|at| world.uninstall(at));
    world.install_anew(1);
    world.settle();

    // The first member moves to the address of the only other member.
    world.replace_directory(1, world.machines[0].directory.copy());
    world.machines[1].options = Options::first(0, 1);
    world.uninstall(0);
    world.pass_until(Invariant::waiting_member_says_why, "the member says why it does not serve", |world| {
        world.awake(1).is_some_and(|it| it.explains_wait())
    });
}

/// Peers that have met the member's first process would refuse a lower boot id permanently.
#[test]
fn a_member_that_gets_its_id_again_keeps_raising_its_boot_id() {
    let mut world = World::new(1, &[]);
    world.uninstall(3);
    world.settle();
    world.install_anew(3);

    // The member dies before it has received anything, and then joins through another peer.
    let [first, second] = [0, 1].map(|via| {
        world.machines[3].options.join = vec![via];
        world.pass_until(Invariant::membership_converges, "the member joins", |world| {
            world.awake(3).is_some_and(|it| it.has_started)
        });
        let start = world.process(3).replica(|it| (it.raft().id(), it.raft().boot())).unwrap();
        world.kill(3);
        world.machines[3].clock.wall_error_ms -= 60_000;
        start
    });
    assert!(second.0 == first.0 && second.1 > first.1, "{first:?}, then {second:?}");
}

/// Returns a world in which the wiped machine 2 has joined through its list of peers. All members have crashed
/// after that member stored the leader's term, and before it stored an entry.
fn with_unfinished_join() -> World {
    let mut world = World::new(1, &[]);
    world.options.waits_for_peers = true;
    world.uninstall(3);
    world.settle();
    world.perform(Action::Wipe, &[2]);
    pass_until_joined(&mut world);

    // The delay separates the leader's first heartbeat from its entries.
    world.machines[2].delay_ticks = 3;
    world.pass_until(Invariant::membership_converges, "the member stores a term", |world| {
        stored_state(world).1.term > Term::default()
    });
    world.perform(Action::Crash, &[0, 1, 2]);
    assert!(world.machines[2].directory.log().unwrap().has_no_entries());
    world
}

fn pass_until_joined(world: &mut World) {
    world.pass_until(Invariant::membership_converges, "the member joins", |world| {
        world.awake(2).is_some_and(|it| it.has_started) && !is_initial_member(world.member_at(2))
    });
}

fn stored_state(world: &World) -> (MemberId, HardState) {
    let log = world.machines[2].directory.log().unwrap();
    (log.identity().unwrap().member, log.hard_state().unwrap())
}

#[test]
fn an_unfinished_join_keeps_its_term_and_boot_id_across_restarts() {
    let mut world = with_unfinished_join();
    let (member, before) = stored_state(&world);

    world.perform(Action::SwitchOff, &[0, 1]);
    world.pass_until(Invariant::waiting_member_says_why, "the member waits for its peers", |world| {
        world.awake(2).is_some_and(|it| it.explains_wait())
    });
    world.perform(Action::LosePower, &[2]);
    world.machines[2].clock.wall_error_ms -= 60_000;
    world.perform(Action::Heal, &[0, 1]);
    pass_until_joined(&mut world);

    let (same_member, after) = stored_state(&world);
    assert_eq!((same_member, after.term), (member, before.term));
    assert!(after.boot > before.boot, "{before:?}, then {after:?}");
    assert_eq!(world.settle(), [0, 1, 2]);
    assert!(world.machines[2].directory.shared_disk().open(".hard-state").is_err());
}

#[test]
fn an_unfinished_join_does_not_keep_a_wiped_cluster_from_forming() {
    let mut world = with_unfinished_join();
    world.oracle.has_tampered = true;
    world.perform(Action::Wipe, &[0, 1]);

    world.pass_until(Invariant::membership_converges, "a new cluster forms", |world| {
        world.leader().is_some() && (0..3).all(|at| world.store(at).is_some())
    });
    assert!(is_initial_member(world.member_at(2)));
}

#[test]
fn two_stores_that_have_each_grown_keep_serving_and_report_each_other() {
    let mut world = World::new(1, &[]);
    world.oracle.has_tampered = true;
    world.options.initial_members = 4;
    world.options.waits_for_peers = true;
    (0..4).for_each(|at| world.uninstall(at));
    (0..2).for_each(|at| world.run_alone(at));

    world.perform(Action::Partition, &[0, 3]);
    (0..4).for_each(|at| world.restart_with_peers(at));
    world.pass_until(Invariant::membership_converges, "each store gains a member", |world| {
        (0..4).all(|at| world.store(at).is_some())
    });

    assert_eq!(world.settle(), [0, 1, 2, 3]);
    assert!(world.grown_clusters_report_each_other());
}

/// Health knows only of the late writes that have reached Raft.
#[test]
fn a_write_does_not_wait_in_the_queue_for_a_slow_sync() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    world.settle();
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    world.machines[follower].sync_ticks = 140;
    world.write(leader);
    world.pass(70);

    let write = world.next_write(follower);
    world.write(follower);
    world.pass(30);
    assert!(world.facts(leader).writes.contains(&write));
}

#[test]
fn reconnects_do_not_hide_that_writes_are_late() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    let serving = world.settle();
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    for at in serving {
        world.inject_permanently(at, PermanentFault::StalledDisk);
    }

    for _ in 0..7 {
        world.write(follower);
        world.pass(50);
        world.reset_connection(follower, leader);
        world.pass(50);
    }
    assert_eq!(world.process(follower).replica(|it| it.raft().are_writes_late()), Some(true));
}

#[test]
fn writes_that_time_out_in_a_partition_do_not_count_as_late_afterwards() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    world.are_clients_idle = true;
    world.settle();
    let follower = (world.leader().unwrap() + 1) % 3;
    for _ in 0..300 {
        world.write(follower);
        world.pass(1);
    }
    world.perform(Action::Partition, &[follower]);
    world.pass(700);

    world.heal(follower);
    for _ in 0..100 {
        world.pass(1);
        assert_eq!(world.process(follower).replica(|it| it.raft().are_writes_late()), Some(false));
    }
}

#[test]
fn a_leader_that_applies_an_endless_entry_is_replaced_after_five_seconds() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    world.settle();
    world.inject_permanently(world.leader().unwrap(), PermanentFault::Paused(Pause::LongApply));

    world.pass(490);
    assert_eq!(world.leader(), None);
    world.pass(200);
    assert!(world.leader().is_some());
}

/// The member waits for a segment, a snapshot and several fsyncs, none of which stalls.
#[test]
fn a_slow_disk_sheds_clients_only_while_it_is_far_behind() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    world.settle();
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    world.machines[follower].sync_ticks = 140;
    world.pass(800);
    assert!(!world.oracle.reached.contains_key(&CoveragePoint::ShedClients));

    world.perform(Action::Compact, &[leader; 2]);
    world.pass(700);
    assert!(world.process(follower).shedding.is_on());

    world.machines[follower].sync_ticks = 70;
    world.pass_until(Invariant::shedding_is_justified, "the member accepts clients again", |world| {
        !world.process(follower).shedding.is_on()
    });
}

#[test]
fn a_slow_leader_is_replaced_if_a_large_write_holds_up_all_others() {
    let mut world = World::new(1, &[]);
    world.options.has_default_timeouts = true;
    world.are_clients_idle = true;
    world.settle();
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    world.machines[leader].sync_ticks = 140;

    // Three values leave space for small writes in the segment, but not for the fourth.
    for _ in 0..4 {
        assert!(world.fill(follower, 20 << 10));
    }
    assert!(!world.is_leader(leader));
}
