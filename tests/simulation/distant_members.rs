//! Counts the terms that a failover takes if messages are slow enough for pre-votes to cross. Each term beyond the
//! first is a split vote, and costs an election timeout.

use crate::invariants::Invariant;
use crate::random::RandomExt;
use crate::sizes::quick_and_long;
use crate::world::{Options, World};

/// Long enough for members that have just started to vote again.
const REST_TICKS: u64 = 70;

/// Starts `members` voters with round trips of 20 to 80 ms. Returns the cluster and its leader.
fn distant_members(seed: u64, members: usize) -> (World, usize) {
    let mut world = World::new(seed, &[]);
    world.options.has_default_timeouts = true;
    world.options.initial_members = members;
    world.options.voters = None;
    world.are_clients_idle = true;
    for (at, machine) in world.machines.iter_mut().enumerate() {
        machine.options = Options::first(at, members);
        machine.is_installed = at < members;
    }
    world.settle();

    world.plan.latency_ticks = 0;
    let delay_ticks = world.random.in_range(1..=4);
    for machine in &mut world.machines {
        machine.delay_ticks = delay_ticks;
    }
    world.pass(REST_TICKS);
    let leader = world.leader().unwrap();
    (world, leader)
}

fn terms_to_replace(world: &mut World, leader: usize) -> u64 {
    let before = world.process(leader).raft.term;
    world.uninstall(leader);
    world.pass_until(Invariant::healthy_quorum_accepts_writes, "there is a new leader", |world| {
        world.leader().is_some()
    });
    world.process(world.leader().unwrap()).raft.term.get() - before.get()
}

fn split_votes_are_rare(failovers: u64) {
    for members in [3, 5] {
        let mut terms = 0;
        for seed in 0..failovers {
            let (mut world, leader) = distant_members(seed, members);
            terms += terms_to_replace(&mut world, leader);
        }
        println!("{members} members took {terms} terms for {failovers} failovers");
        assert!(terms - failovers <= failovers.div_ceil(30));
    }
}
quick_and_long!(split_votes_are_rare, 2, 150);

/// Others give way to the lowest id, which must not stop the election if that member cannot hear their responses.
fn a_deaf_member_does_not_prevent_the_election(failovers: u64) {
    let mut terms = 0;
    for seed in 0..failovers {
        let (mut world, leader) = distant_members(seed, 5);
        let deaf = (0..5).filter(|at| *at != leader).min_by_key(|at| world.member_at(*at)).unwrap();
        let others = (0..5).filter(|at| ![leader, deaf].contains(at));
        world.cuts.extend(others.map(|other| (other, deaf)));
        terms += terms_to_replace(&mut world, leader);
    }
    println!("{terms} terms for {failovers} failovers");
    assert!(terms - failovers <= failovers.div_ceil(30));
}
quick_and_long!(a_deaf_member_does_not_prevent_the_election, 1, 90);
