//! Elections in networks where some connections are down permanently: chains, stars, and all other graphs.
//!
//! If a member reaches a quorum, counting itself, the cluster must elect a leader, keep it, and accept
//! writes. Otherwise no member may lead.
//!
//! All graphs of three and of five members are tried. Member 1 leads before the connections break, so all
//! positions of the old leader are covered. Each graph is also tried from a cold start. The logs are equal
//! when the connections break. Otherwise the members that reach a quorum might all lack committed entries,
//! and no protocol could elect one of them.

use std::collections::BTreeSet;

use crate::cores::{Cluster, Event};
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::raft::{Input, Proposal, RaftConfig, Role};

/// Minimum election timeout in ticks. The maximum is twice as long.
const ELECTION_TICKS: u64 = 10;

/// Ticks within which a leader must be elected.
const ELECTED_WITHIN_TICKS: u64 = 10 * ELECTION_TICKS * 2;

/// Ticks for which the leader must then stay.
const STABLE_TICKS: u64 = 10 * ELECTION_TICKS * 2;

/// Pairs of members with a connection.
type Graph = BTreeSet<(MemberId, MemberId)>;

fn proposal(command: &[u8]) -> Proposal {
    Proposal { command: command.into(), deadline: None }
}

fn members(count: u64) -> Vec<MemberId> {
    (1..=count).map(MemberId::new).collect()
}

/// Returns all graphs of `count` members.
fn graphs(count: u64) -> impl Iterator<Item = Graph> {
    let members = members(count);
    let pairs: Vec<_> = members.iter().flat_map(|&a| members.iter().map(move |&b| (a, b))).collect();
    let pairs: Vec<_> = pairs.into_iter().filter(|(a, b)| a < b).collect();
    (0..1u32 << pairs.len()).map(move |bits| {
        let is_there = |(position, _): &(usize, &(MemberId, MemberId))| bits >> position & 1 == 1;
        pairs.iter().enumerate().filter(is_there).map(|(_, pair)| *pair).collect()
    })
}

fn is_connected(graph: &Graph, one: MemberId, other: MemberId) -> bool {
    graph.contains(&(one.min(other), one.max(other)))
}

/// Returns the members that reach a quorum, counting themselves.
fn well_connected(graph: &Graph, count: u64) -> Vec<MemberId> {
    let degree = |member| {
        members(count).into_iter().filter(|&other| is_connected(graph, member, other)).count() as u64
    };
    members(count).into_iter().filter(|&member| (degree(member) + 1) * 2 > count).collect()
}

/// Starts a cluster whose connections are `graph`. Unless `is_cold`, member 1 has led and written before.
fn broken(graph: &Graph, count: u64, is_cold: bool) -> Cluster {
    let options = RaftConfig {
        heartbeat_ticks: 2,
        election_ticks_min: ELECTION_TICKS as u32,
        election_ticks_max: 2 * ELECTION_TICKS as u32,
        failover_ticks_max: 1,
        ..RaftConfig::default()
    };
    let mut cluster = Cluster::initial(count, options);
    let first = MemberId::new(1);
    if !is_cold {
        let mut events = Vec::new();
        cluster.step(first, Input::Campaign, &mut events);
        cluster.settle(&mut events);
        cluster.step(first, Input::Propose(vec![proposal(b"before")]), &mut events);
        cluster.settle(&mut events);
        pass(&mut cluster, 4);
    }
    for (one, other) in
        members(count).into_iter().flat_map(|a| members(count).into_iter().map(move |b| (a, b)))
    {
        if one != other && !is_connected(graph, one, other) {
            cluster.cuts.insert((one, other));
        }
    }
    cluster
}

/// Gives each member `ticks` ticks, and delivers all messages after each.
fn pass(cluster: &mut Cluster, ticks: u64) {
    let members: Vec<MemberId> = cluster.members.keys().copied().collect();
    let mut events = Vec::new();
    for _ in 0..ticks {
        cluster.now += 10;
        for &member in &members {
            cluster.step(member, Input::Tick, &mut events);
        }
        cluster.settle(&mut events);
    }
}

fn leaders(cluster: &Cluster) -> Vec<(MemberId, Term)> {
    let rafts = cluster.members.keys().map(|&member| cluster.raft(member));
    rafts.filter(|raft| raft.role() == Role::Leader).map(|raft| (raft.id(), raft.hard_state().term)).collect()
}

/// Checks that a write at `member` is applied there at once.
fn writes(cluster: &mut Cluster, member: MemberId) {
    let mut events = Vec::new();
    cluster.step(member, Input::Propose(vec![proposal(b"now")]), &mut events);
    cluster.settle(&mut events);
    let is_applied = |event: &Event| matches!(event, Event::Applied(there, ..) if *there == member);
    assert!(events.iter().any(is_applied), "m{member} has not applied a write\n{}", cluster.status());
}

/// Checks one graph. Returns whether it has a leader.
fn try_graph(graph: &Graph, count: u64, is_cold: bool) -> bool {
    let mut cluster = broken(graph, count, is_cold);
    let able = well_connected(graph, count);
    pass(&mut cluster, ELECTED_WITHIN_TICKS);
    let found = leaders(&cluster);
    if able.is_empty() {
        assert!(found.is_empty(), "{found:?} leads without a quorum in {graph:?}");
        return false;
    }
    let &[(leader, term)] = &found[..] else {
        panic!("{found:?} lead in {graph:?}\n{}", cluster.status());
    };
    assert!(able.contains(&leader), "{leader} leads without a quorum in {graph:?}");
    let before = cluster.raft(leader).committed();
    for _ in 0..STABLE_TICKS / ELECTION_TICKS {
        writes(&mut cluster, leader);
        pass(&mut cluster, ELECTION_TICKS);
        assert_eq!(leaders(&cluster), [(leader, term)], "the leader changes in {graph:?}");
    }
    for member in members(count).into_iter().filter(|&member| is_connected(graph, leader, member)) {
        writes(&mut cluster, member);
    }
    assert!(
        cluster.raft(leader).committed() > LogIndex::new(before.get() + STABLE_TICKS / ELECTION_TICKS - 1)
    );
    true
}

fn try_all(count: u64) -> (usize, usize) {
    let tried =
        graphs(count).flat_map(|graph| [false, true].map(|is_cold| try_graph(&graph, count, is_cold)));
    let (led, lost): (Vec<bool>, Vec<bool>) = tried.partition(|is_led| *is_led);
    println!("{count} members: {} graphs with a leader, {} without", led.len(), lost.len());
    (led.len(), lost.len())
}

#[test]
fn three_members_in_every_network() {
    // Any member with a connection can lead: in all graphs but the empty one, each tried twice.
    assert_eq!(try_all(3), (14, 2));
}

#[test]
#[ignore = "long"]
fn five_members_in_every_network() {
    // No member reaches a quorum in the 26 of 1,024 graphs in which each has at most one connection.
    assert_eq!(try_all(5), (1_996, 52));
}
