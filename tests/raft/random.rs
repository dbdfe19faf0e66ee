//! Cores under random inputs: correct clusters with faults of network, disk and process, and single cores
//! with impossible messages.

use std::sync::Arc;

use crate::cores::{Cluster, Event, contact};
use crate::support::quick_and_long;
use proptest::prelude::*;
use spinney::Timestamp;
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::BootId;
use spinney::internals::entry::{Entry, EntryId, Membership, Payload, ProposalId};
use spinney::internals::raft::{
    AppendOutcome, Change, Command, Envelope, Input, LeaderError, LeaderResponse, Lease, LogSpace, Message,
    Output, RaftConfig, Request, Role,
};

/// Proptest configuration for this number of cases. `SPINNEY_CASES` overrides it.
fn cases(count: u32) -> ProptestConfig {
    let requested = std::env::var("SPINNEY_CASES").ok().and_then(|cases| cases.parse().ok());
    ProptestConfig {
        cases: requested.unwrap_or(count),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Random step: a kind, and numbers for its details.
type Draw = (u8, u8, u8, u64);

fn draws(count: usize) -> impl Strategy<Value = Vec<Draw>> {
    proptest::collection::vec(any::<Draw>(), 0..count)
}

/// Options with limits so low that each of them is reached.
fn options(bits: u8) -> RaftConfig {
    RaftConfig {
        heartbeat_ticks: 1,
        election_ticks_min: 4,
        election_ticks_max: 8,
        failover_ticks_max: 1,
        message_bytes: if bits & 1 > 0 { 1 } else { 300 },
        inflight_messages: if bits & 2 > 0 { 1 } else { 3 },
        inflight_bytes: 500,
        uncommitted_bytes: if bits & 4 > 0 { 500 } else { 5_000 },
        cache_bytes: if bits & 8 > 0 { 0 } else { 400 },
        reads: 4,
        chunk_bytes: if bits & 16 > 0 { 7 } else { 100 },
        lease: (bits & 32 > 0).then_some(Lease { tick_ms: 10, drift_percent: 10 }),
        ..RaftConfig::default()
    }
}

fn pick<T>(of: &[T], number: u64) -> Option<&T> {
    of.get(usize::try_from(number).unwrap_or(0) % of.len().max(1))
}

/// Applies one random step to a correct cluster.
fn random_step(cluster: &mut Cluster, (kind, a, b, number): Draw, events: &mut Vec<Event>) {
    let members: Vec<MemberId> = cluster.members.keys().copied().collect();
    let member = *pick(&members, u64::from(a)).unwrap();
    let other = *pick(&members, u64::from(b)).unwrap();
    let leads = |member: &&MemberId| cluster.is_up(**member) && cluster.raft(**member).role() == Role::Leader;
    let leader = members.iter().find(leads).copied().unwrap_or(member);
    match kind % 36 {
        0..=9 if !cluster.wire.is_empty() => {
            // Most messages are delivered in order.
            let position = if b < 200 { 0 } else { number as usize % cluster.wire.len() };
            cluster.deliver(position, events);
        }
        10..=15 => {
            cluster.now += 10;
            for member in members {
                if number & 1 << (member.get() % 8) == 0 {
                    cluster.step(member, Input::Tick, events);
                }
            }
        }
        16..=18 => {
            let command: Arc<[u8]> = number.to_string().into_bytes().into();
            cluster.step(member, Input::Propose(vec![command.into(); usize::from(b % 3) + 1]), events);
        }
        19 => {
            // All members read, because one of them may be an old leader that was replaced.
            for member in members {
                let token = cluster.read_count;
                cluster.step(member, Input::Read { token }, events);
            }
        }
        20 => cluster.machine(member).syncs_at_once = b < 128,
        21 => cluster.sync(member, usize::from(b % 4) + 1, events),
        22 if !cluster.wire.is_empty() => drop(cluster.wire.remove(number as usize % cluster.wire.len())),
        23 if !cluster.wire.is_empty() => {
            let again = cluster.wire[number as usize % cluster.wire.len()].clone();
            cluster.wire.push(again);
        }
        24 if cluster.is_up(member) => cluster.crash(member, usize::from(b % 4)),
        24 => cluster.start(member),
        25 => drop(cluster.cuts.insert((member, other))),
        26 => cluster.cuts.clear(),
        27 => {
            cluster.step(member, Input::Disconnected(other), events);
            cluster.step(other, Input::Disconnected(member), events);
        }
        28 => {
            cluster.snapshot(member, b < 128, events);
        }
        29 => {
            let change = match number % 4 {
                0 => {
                    let mut contact = contact(member);
                    contact.peer_addresses = vec![number.to_string()];
                    Change::Add(contact)
                }
                1 => Change::Promote(other),
                2 => Change::Demote(other),
                _ => Change::Remove(other),
            };
            let request = Request::Change { changes: vec![change], expected: None };
            cluster.step(leader, Input::LeaderRequest { token: number, request }, events);
        }
        30 => {
            let request = Request::Transfer((b < 128).then_some(other));
            cluster.step(member, Input::LeaderRequest { token: number, request }, events);
        }
        32..=33 => {
            // Some time without faults, in which members can exchange messages.
            for _ in 0..b % 16 {
                cluster.now += 10;
                for &member in &members {
                    cluster.step(member, Input::Tick, events);
                }
                cluster.settle(events);
            }
        }
        34 => {
            let spaces = [LogSpace::Full, LogSpace::Soon, LogSpace::Enough];
            let space = *pick(&spaces, number).unwrap();
            cluster.step(member, Input::Space { member: other, space }, events);
            cluster.step(member, Input::Stalled { member: other, is_stalled: number % 2 == 0 }, events);
        }
        _ => {
            // Starts a member that was added.
            let memberships = members.iter().filter(|&&member| cluster.is_up(member));
            let known = memberships.flat_map(|&member| cluster.raft(member).membership().contacts.clone());
            let missing =
                known.map(|(member, _)| member).find(|member| !cluster.members.contains_key(member));
            if let Some(member) = missing {
                cluster.join(member);
            }
        }
    }
}

/// Ends all faults, and starts the members that are down.
fn heal(cluster: &mut Cluster, events: &mut Vec<Event>) {
    cluster.cuts.clear();
    for member in cluster.members.keys().copied().collect::<Vec<_>>() {
        if !cluster.is_up(member) {
            cluster.start(member);
        }
        cluster.machine(member).syncs_at_once = true;
        for other in cluster.members.keys().copied().collect::<Vec<_>>() {
            cluster.step(other, Input::Space { member, space: LogSpace::Enough }, events);
            cluster.step(other, Input::Stalled { member, is_stalled: false }, events);
        }
        cluster.sync(member, usize::MAX, events);
    }
}

/// Returns the leader if all members follow it and have applied its whole log.
fn agreement(cluster: &Cluster) -> Option<MemberId> {
    let is_leader = |member: &&MemberId| cluster.raft(**member).role() == Role::Leader;
    let leader =
        *cluster.members.keys().filter(is_leader).max_by_key(|m| cluster.raft(**m).hard_state().term)?;
    let raft = cluster.raft(leader);
    let is_caught_up = |member: MemberId| {
        cluster.members.contains_key(&member)
            && cluster.raft(member).leader() == Some(leader)
            && cluster.raft(member).applied() == raft.last()
    };
    let is_complete = !raft.membership().is_joint() && raft.membership().members().all(is_caught_up);
    is_complete.then_some(leader)
}

fn play(bits: u8, members: u64, draws: &[Draw]) {
    let mut cluster = Cluster::initial(members, options(bits));
    let mut events = Vec::new();
    for &draw in draws {
        random_step(&mut cluster, draw, &mut events);
        if cluster.wire.len() > 500 {
            cluster.wire.truncate(100);
        }
    }
    heal(&mut cluster, &mut events);
    for round in 0..600 {
        cluster.now += 10;
        for member in cluster.members.keys().copied().collect::<Vec<_>>() {
            cluster.step(member, Input::Tick, &mut events);
        }
        cluster.settle(&mut events);
        let Some(leader) = agreement(&cluster) else {
            assert!(round < 599, "no agreement:\n{}", cluster.status());
            // Starts members that were added meanwhile.
            random_step(&mut cluster, (31, 0, 0, 0), &mut events);
            continue;
        };
        let trees: Vec<_> =
            cluster.raft(leader).membership().members().map(|m| &cluster.members[&m].tree).collect();
        assert!(trees.iter().all(|tree| *tree == trees[0]), "members with equal logs have different trees");
        break;
    }
    assert!(
        !events.iter().any(|event| matches!(event, Event::Fault(..))),
        "a correct member has sent an impossible message"
    );
}

fn clusters_stay_safe_and_recover(count: u32) {
    proptest!(cases(count), |(bits: u8, members in 1u64..=5, draws in draws(400))| play(bits, members, &draws));
}

quick_and_long!(clusters_stay_safe_and_recover, 30, 1_000);

fn impossible_messages_do_not_break_a_core(count: u32) {
    proptest!(cases(count), |(bits: u8, steps in draws(60), inputs in draws(200))| attack(bits, steps, inputs));
}

quick_and_long!(impossible_messages_do_not_break_a_core, 60, 1_000);

/// Sends impossible messages to one core of a correct cluster.
fn attack(bits: u8, steps: Vec<Draw>, inputs: Vec<Draw>) {
    let mut cluster = Cluster::initial(3, options(bits));
    let mut events = Vec::new();
    for draw in steps {
        random_step(&mut cluster, draw, &mut events);
    }
    let Some(member) = cluster.members.keys().copied().find(|member| cluster.is_up(*member)) else { return };
    let raft = cluster.machine(member).raft.as_mut().unwrap();
    let mut outputs = Vec::new();
    for draw in inputs {
        let input = any_input(raft.id(), draw);
        raft.step(Timestamp::new(2_000), input, &mut outputs);
        for output in std::mem::take(&mut outputs) {
            let follow_up = match output {
                Output::Persist { sequence, .. } if draw.1 < 200 => Input::Persisted(sequence),
                Output::StoreChunk { snapshot, .. } => {
                    let (membership, time) = (membership(draw.3), Timestamp::new(draw.3));
                    Input::SnapshotStored { snapshot, membership, time, applied_sequence: u64::from(draw.1) }
                }
                _ => continue,
            };
            raft.step(Timestamp::new(2_000), follow_up, &mut outputs);
        }
        outputs.clear();
    }
}

fn membership(bits: u64) -> Membership {
    let mut membership = Membership::initial((1..6).filter(|bit| bits & 1 << bit > 0).map(|n| {
        let member = MemberId::new(n);
        (member, contact(member))
    }));
    membership.outgoing = (1..6).filter(|bit| bits >> 8 & 1 << bit > 0).map(MemberId::new).collect();
    membership
}

/// Creates a random message, possible or not.
fn any_input(me: MemberId, (kind, a, b, number): Draw) -> Input {
    // Most numbers are small and plausible, and a few are huge.
    let value = |shift: u32| match number >> shift & 15 {
        15 => u64::MAX >> (number >> 60),
        small => small,
    };
    let id = |shift: u32| EntryId { term: Term::new(value(shift)), index: LogIndex::new(value(shift + 4)) };
    let boot = BootId::new(value(20));
    let entries = |count: u8| {
        let first = value(4);
        let payload = match b % 3 {
            0 => Payload::Noop,
            1 => Payload::Membership(Box::new(membership(number))),
            _ => Payload::Command(vec![b; usize::from(b)].into()),
        };
        let proposal_id = Some(ProposalId { member: MemberId::new(value(8)), boot, sequence: value(12) });
        let entry = |n| Entry {
            id: EntryId { term: Term::new(value(16)), index: LogIndex::new(first.saturating_add(n + 1)) },
            time: Timestamp::new(value(24)),
            proposal_id,
            payload: payload.clone(),
        };
        (0..u64::from(count % 4)).map(entry).collect::<Vec<_>>()
    };
    let message = match kind % 24 {
        0 => Message::PreVote { term: Term::new(value(0)), last: id(8) },
        1 => Message::PreVoteResponse { term: Term::new(value(0)), granted: b % 2 > 0 },
        2 => Message::Vote { boot, last: id(0), is_transfer: b % 2 > 0 },
        3 => Message::VoteResponse { boot, granted: b % 2 > 0 },
        4..=9 => Message::Append {
            prev: EntryId { term: Term::new(value(0)), index: LogIndex::new(value(4)) },
            entries: entries(b),
            committed: LogIndex::new(value(28)),
            matched: LogIndex::new(if b < 250 { 0 } else { value(32) }),
            round: value(36),
            clock: Timestamp::new(value(40)),
        },
        10..=12 => Message::AppendResponse {
            outcome: match b % 2 {
                0 => AppendOutcome::Matched(LogIndex::new(value(0))),
                _ => AppendOutcome::Missing { prev: LogIndex::new(value(0)), hint: id(8) },
            },
            round: value(16),
            lease_until: Timestamp::new(value(24)),
            space: value(28),
        },
        13 => Message::Forward {
            boot,
            first: value(0),
            applied_sequence: value(4),
            commands: vec![Command(vec![b; usize::from(b)].into()); usize::from(b % 4)],
            deadline: (b % 3 == 0).then_some(Timestamp::new(value(8))),
        },
        14 => Message::ForwardResponse { boot, next: (b % 2 > 0).then_some(value(0)) },
        15 => Message::ReadIndex { boot, number: value(0) },
        16 => Message::ReadIndexResponse { boot, number: value(0), index: LogIndex::new(value(4)) },
        17 => Message::SnapshotOffer { snapshot: id(0) },
        18 => Message::SnapshotRequest { snapshot: id(0), offset: value(8) },
        19 => Message::SnapshotChunk {
            snapshot: id(0),
            offset: value(8),
            bytes: vec![b].into(),
            is_last: b % 2 > 0,
        },
        20 => Message::TimeoutNow { last: id(0) },
        21 => Message::LeaderRequest {
            token: value(0),
            request: match b % 3 {
                0 => Request::Transfer(Some(MemberId::new(value(4)))),
                _ => {
                    Request::Change { changes: vec![Change::Remove(MemberId::new(value(4)))], expected: None }
                }
            },
        },
        22 => Message::LeaderResponse {
            token: value(0),
            result: match b % 2 {
                0 => Err(LeaderError::NotNow),
                _ => Ok(LeaderResponse::Change { entry: id(4), added: None }),
            },
        },
        23 if b >= 64 => Message::Committed { upto: id(0) },
        _ if b == 0 => Message::Removed { committed: LogIndex::new(value(0)) },
        _ => return if b < 128 { Input::Tick } else { Input::Campaign },
    };
    let from = MemberId::new(u64::from(a % 6));
    Input::Receive(Envelope { from, to: me, term: Term::new(value(56)), message })
}
