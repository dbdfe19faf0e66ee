//! Tests of the simulator's own checks and limits, in scripted situations that few seeds reach.

use std::collections::BTreeSet;

use spinney::internals::raft::{Change, Raft, Request, Role};
use spinney::internals::replica::Input;

use super::network::Place;
use super::plan::{Faults, MS, Plan, SECOND};
use super::world::{Event, World};

/// Creates three voters without faults, clients or an administrator. Returns their places, the leader's first.
fn three_voters() -> (World, [Place; 3]) {
    let plan = Plan::of(1, &Faults(BTreeSet::new()));
    let mut world = World::new(Plan {
        initial_members: 3,
        is_standalone: false,
        defers_syncs: false,
        clients: 0,
        latency: 100,
        sync: 50,
        ..plan
    });
    world.events.retain(|_, event| !matches!(event, Event::Admin | Event::Lull));
    world.check_every = 1;
    world.run_until(3 * SECOND);

    let (leader, _) = world.settled().expect("a leader");
    (world, [0, 1, 2].map(|offset| Place((leader.0 + offset) % 3)))
}

fn raft(world: &World, place: Place) -> &Raft {
    world.machines[place.0].replica.as_ref().expect("a running process").raft()
}

fn demote(world: &mut World, leader: Place, voter: Place) {
    let changes = vec![Change::Demote(world.machines[voter.0].member())];
    world.step(leader, Input::Ask { token: 1, request: Request::Change { changes, expected: None } });
}

/// Runs the world in small steps until `holds` is true.
fn run_to(world: &mut World, holds: impl Fn(&World) -> bool) {
    let end = world.now + 5 * SECOND;
    while !holds(world) {
        assert!(world.now < end, "{}", world.describe_members());
        world.run_until(world.now + 10);
    }
}

/// The script e29 shows that such a write is safe.
#[test]
fn a_commit_is_not_judged_by_the_voters_of_a_change_that_follows_it() {
    let (mut world, [leader, staying, leaving]) = three_voters();
    world.network.cut(leader, staying);
    demote(&mut world, leader, leaving);
    world.network.join();

    // The leader's disk stalls. So the answer of `staying` both commits the write and lets the change begin.
    world.machines[staying.0].pause(world.now + 2 * MS);
    let write = world.next_probe();
    world.call(None, leader, write);
    world.events.retain(|_, event| !matches!(event, Event::Sync { .. }));
    let written = raft(&world, leader).last().index;
    let checked = world.report.quorums_checked;

    run_to(&mut world, |world| raft(world, leader).membership().is_joint());
    assert_eq!(raft(&world, leader).committed(), written);
    assert_eq!(world.report.quorums_checked, checked + 1);
}

/// The script e30 shows that the cluster needs this disk.
#[test]
fn no_disk_may_be_lost_that_a_membership_in_a_late_message_needs() {
    let (mut world, [leader, staying, leaving]) = three_voters();
    world.machines[leaving.0].pause(world.now + 10 * SECOND);
    demote(&mut world, leader, leaving);
    world.network.cut(leader, staying);
    run_to(&mut world, |world| raft(world, leader).membership().is_joint());

    // The leader steps down and truncates the change, which still waits for the paused member.
    run_to(&mut world, |world| !raft(world, leader).membership().is_joint());
    world.run_until(world.now + 100 * MS);
    assert!(!world.may_lose(staying));

    world.events.retain(|_, event| !matches!(event, Event::Arrive(_)));
    assert!(world.may_lose(staying));
}

/// After an outage of all members, the first leader may start from its wall clock. The second only continues.
#[test]
fn the_log_time_of_a_leader_that_dies_in_its_first_step_counts() {
    let (mut world, places @ [first, second, _]) = three_voters();
    for place in places {
        world.die(place, false);
        world.machines[place.0].wall_ms += 3_600_000;
    }
    world.log_time.was_clock_set_ahead = true;
    places.into_iter().for_each(|place| world.start(place));
    run_to(&mut world, |world| places.iter().any(|place| raft(world, *place).role() == Role::Candidate));
    let winner = places.into_iter().find(|place| raft(&world, *place).role() == Role::Candidate);
    let winner = winner.expect("a candidate");
    let voter = if winner == first { second } else { first };
    run_to(&mut world, |world| world.machines[winner.0].sync_since.is_none());

    // The winner sends its first entry to both voters, and is gone for good.
    let term = raft(&world, winner).hard_state().term;
    world.machines[winner.0].dies_after = Some(2);
    world.machines[winner.0].stopped = true;
    run_to(&mut world, |world| raft(world, voter).last().term == term);
    assert!(world.machines[winner.0].replica.is_none() && !world.leaders.contains_key(&term));

    run_to(&mut world, |world| world.settled().is_some());
    assert!(world.coverage.iter().any(|(mark, _)| mark == "log time restarted from a wall clock"));
}
