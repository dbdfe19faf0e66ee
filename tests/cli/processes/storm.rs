//! A cluster of three members under faults of processes and connections, while clients write and
//! watch on all members.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::cluster::Cluster;
use super::load::{Acknowledged, Ending, Load};
use super::registers::{self, Registers};
use super::watchers::{self, WatchedChange};
use crate::support::quick_and_long;
use crate::support::{Random, wait_until};

/// Number of acknowledged writes to wait for before, during and after a fault.
const PROGRESS: usize = 40;

/// Number of clients that create in-order keys.
const WRITERS: usize = 3;

/// Number of clients that use registers.
const REGISTER_CLIENTS: usize = 3;

/// Number of corrupted messages for one fault.
const CORRUPTED_MESSAGES: usize = 25;

/// Pause between two corrupted messages.
const CORRUPTION_PAUSE: Duration = Duration::from_millis(15);

/// Fault of processes or connections. Most affect the leader.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGKILL, and a restart after the others have elected a leader.
    Kill,
    /// SIGKILL and an immediate restart, several times.
    Flap,
    /// SIGKILL of all members.
    KillAll,
    /// SIGSTOP, and SIGCONT after the others have elected a leader.
    Pause,
    /// SIGSTOP of a follower, which then has many entries to catch up with.
    PauseFollower,
    /// All connections to the others are closed.
    Isolate,
    /// Messages to the others are lost.
    LoseSent,
    /// Messages from the others are lost.
    LoseReceived,
    /// The connection between the leader and one follower is closed.
    CutPair,
    /// All messages are delayed.
    Delay,
    /// Some messages are cut in half, and their connections closed.
    Truncate,
    /// Some messages have a flipped bit.
    Corrupt,
}

impl Fault {
    const ALL: [Self; 12] = [
        Self::Kill,
        Self::Isolate,
        Self::Pause,
        Self::LoseSent,
        Self::PauseFollower,
        Self::Corrupt,
        Self::Flap,
        Self::LoseReceived,
        Self::Delay,
        Self::KillAll,
        Self::CutPair,
        Self::Truncate,
    ];
}

fn three_members_with_a_secret_lose_no_write_under_faults(faults: usize) {
    let directory = crate::support::directory();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "a secret of many words\n").unwrap();
    let count = 3;
    let seed = RandomState::new().hash_one(count);
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let mut cluster = Cluster::linked(count, &["--peer-secret-file", secret.to_str().unwrap()]);
    let (all, addresses) = ((0..count).collect::<Vec<_>>(), cluster.addresses());
    // One watcher for each member, and one that uses all members in turn.
    let load = Load::new(addresses.clone(), count + 1);
    let registers = Registers::default();
    let last = OnceLock::new();
    let until = || last.get().copied();
    let (written, histories, changes) = thread::scope(|scope| {
        let ending = Ending(&load);
        let (load, registers, addresses, until) = (&load, &registers, &addresses, &until);
        let writers: Vec<_> = (0..WRITERS).map(|client| scope.spawn(move || load.write(client))).collect();
        let users: Vec<_> = (0..REGISTER_CLIENTS)
            .map(|client| scope.spawn(move || registers.use_them(load, client + 1, seed ^ client as u64)))
            .collect();
        let watchers: Vec<_> = (0..=count)
            .map(|watcher| {
                let members = addresses.get(watcher..=watcher).unwrap_or(addresses);
                scope.spawn(move || watchers::watch(load, watcher, members, until))
            })
            .collect();
        for fault in random.shuffled(&[Fault::ALL, Fault::ALL].concat()).into_iter().take(faults) {
            load.progress(PROGRESS, &format!("before {fault:?}"));
            inject(&mut cluster, load, fault, &mut random);
            cluster.wait_until_healthy();
        }
        load.progress(PROGRESS, "after all");
        drop(ending);
        let written: Vec<_> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
        let histories: Vec<_> = users.into_iter().map(|user| user.join().unwrap()).collect();
        // All clients have stopped, so the next write is the last change.
        last.set(cluster.set_last(&all)).unwrap();
        let changes: Vec<_> = watchers.into_iter().map(|watcher| watcher.join().unwrap()).collect();
        (written, histories, changes)
    });

    assert!(changes.windows(2).all(|pair| pair[0] == pair[1]), "watchers got different changes");
    are_equal(&cluster, &all, &changes[0]);
    are_complete(&written, &changes[0]);
    registers::check(histories, &changes[0]);
    println!("{} changes, {} connections", changes[0].len(), cluster.links().connection_count());
}

quick_and_long!(three_members_with_a_secret_lose_no_write_under_faults, 1, usize::MAX);

/// Causes a fault, checks that a quorum continues, and ends the fault.
fn inject(cluster: &mut Cluster, load: &Load, fault: Fault, random: &mut Random) {
    let all: Vec<usize> = (0..cluster.members.len()).collect();
    let leader = cluster.leader(&all);
    let mut others = random.shuffled(&all);
    others.retain(|member| *member != leader);
    let second = others[0];
    let passed = cluster.links().connection_count();
    println!("{fault:?}: {leader}");
    let is_running = |when: &str| load.progress(PROGRESS, &format!("{when} {fault:?}"));
    let goes_on_without = |cluster: &Cluster| {
        is_running("during");
        wait_until(format!("another leader during {fault:?}"), || cluster.leader(&others) != leader);
    };
    match fault {
        Fault::Kill => {
            cluster.kill(leader);
            goes_on_without(cluster);
            cluster.start(leader, "new");
        }
        Fault::Flap => {
            for _ in 0..4 {
                cluster.kill(leader);
                cluster.start(leader, "new");
                thread::sleep(Duration::from_millis(random.below(300)));
            }
            is_running("after");
        }
        Fault::KillAll => {
            all.iter().for_each(|&member| cluster.kill(member));
            all.iter().for_each(|&member| cluster.start(member, "new"));
            is_running("after");
        }
        Fault::Pause => {
            cluster.signal(leader, "STOP");
            goes_on_without(cluster);
            cluster.signal(leader, "CONT");
        }
        Fault::PauseFollower => {
            cluster.signal(second, "STOP");
            is_running("during");
            cluster.signal(second, "CONT");
        }
        Fault::Isolate => {
            let links = cluster.links();
            links.each(&[leader], &others).chain(links.each(&others, &[leader])).for_each(|link| link.cut());
            goes_on_without(cluster);
        }
        Fault::LoseSent => {
            cluster.links().each(&[leader], &others).for_each(|link| link.freeze());
            goes_on_without(cluster);
        }
        Fault::LoseReceived => {
            cluster.links().each(&others, &[leader]).for_each(|link| link.freeze());
            goes_on_without(cluster);
        }
        Fault::CutPair => {
            cluster.links().link(leader, second).cut();
            cluster.links().link(second, leader).cut();
            is_running("during");
        }
        Fault::Delay => {
            cluster.links().each(&all, &all).for_each(|link| link.delay(Duration::from_millis(30)));
            is_running("during");
        }
        Fault::Truncate | Fault::Corrupt => {
            let links: Vec<_> = cluster.links().each(&all, &all).collect();
            for _ in 0..CORRUPTED_MESSAGES {
                let link = random.pick(&links);
                if matches!(fault, Fault::Truncate) {
                    link.truncate_next()
                } else {
                    link.corrupt_next()
                }
                thread::sleep(CORRUPTION_PAUSE);
            }
            is_running("during");
            wait_until("damaged connections are replaced", || cluster.links().connection_count() > passed);
        }
    }
    cluster.links().heal();
}

/// Checks that the members have the same content, byte for byte, and that it matches the changes that
/// watchers got.
pub(crate) fn are_equal(cluster: &Cluster, members: &[usize], changes: &[WatchedChange]) {
    let everything = "/v2/keys/?recursive=true&quorum=true";
    let all: Vec<_> = members
        .iter()
        .map(|&member| cluster.request(member, "GET", everything, None).unwrap())
        .map(|response| {
            (response.head.status, response.head.header("X-Etcd-Index").unwrap().to_owned(), response.body)
        })
        .collect();
    assert_eq!((all[0].0, all[0].1.as_str()), (200, watchers::last_index(changes).to_string().as_str()));
    for (member, had) in members.iter().zip(&all) {
        assert_eq!(had, &all[0], "member {member} differs");
    }
    let mut there = BTreeMap::new();
    files(&serde_json::from_slice::<Value>(&all[0].2).unwrap()["node"], &mut there);
    assert_eq!(there, watchers::files_after(changes), "the content differs from the changes");
}

/// Adds the files below a node, with their values and indexes.
pub(crate) fn files(node: &Value, found: &mut BTreeMap<String, (String, u64)>) {
    if let Some(value) = node["value"].as_str() {
        let key = node["key"].as_str().unwrap().to_owned();
        found.insert(key, (value.to_owned(), node["modifiedIndex"].as_u64().unwrap()));
    }
    for child in node["nodes"].as_array().into_iter().flatten() {
        files(child, found);
    }
}

/// Checks that each acknowledged in-order key exists once, in the order of its client.
pub(crate) fn are_complete(written: &[Vec<Acknowledged>], changes: &[WatchedChange]) {
    let queue: Vec<_> = changes.iter().filter(|change| change.key.starts_with("/queue/")).collect();
    let kept: BTreeMap<_, _> = queue.iter().map(|change| (change.key.as_str(), *change)).collect();
    let values: BTreeSet<_> = queue.iter().map(|change| &change.value).collect();
    assert_eq!((kept.len(), values.len()), (queue.len(), queue.len()), "a write was applied twice");
    for writes in written {
        assert!(!writes.is_empty(), "a client has no acknowledged write");
        assert!(writes.windows(2).all(|pair| pair[0].key < pair[1].key), "out of order");
        for Acknowledged { value, key, index } in writes {
            let had = kept.get(key.as_str()).map(|change| (change.value.as_deref(), change.index));
            assert_eq!(had, Some((Some(value.as_str()), *index)), "{key} was acknowledged");
        }
    }
}
