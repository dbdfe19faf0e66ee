//! Clusters of a few members: writes, watches, leases, and clean shutdown.

use std::net::TcpListener;
#[cfg(target_os = "linux")]
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::start_three;
use crate::support::addresses::listener;
use crate::support::cluster::{
    grow_to_three, restart, restart_without_the_last, start_cluster, wait_for_leader,
};
use crate::support::member_builders::MemberBuilders;
use crate::support::quick_and_long;
use crate::support::{directory, now, wait_until, with_quick_sizes};
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads};
use spinney::cluster::{MemberId, Rejection};
use spinney::internals::net::{self, Endpoint, LocalIdentity, Priority};
use spinney::internals::{BootId, open_on};
use spinney::testing::internals::{FaultyDisk, Syncs};
use spinney::{Builder, Error, Event, Store};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_write_by_one_member_reaches_all() {
    let (_cluster, stores) = start_three();
    let watches = stores.each_ref().map(|store| store.watch("/").recursive().start().unwrap());
    for (n, store) in stores.iter().enumerate() {
        let change = store.set(format!("/from/{n}"), n).unwrap();
        assert_eq!(store.get(format!("/from/{n}")).unwrap().modified(), change.index());
        for other in &stores {
            assert_eq!(other.get_latest(format!("/from/{n}")).unwrap().modified(), change.index());
        }
    }
    for watch in &watches {
        for n in 0..3 {
            let Ok(Event::Change(change)) = watch.recv_timeout(TIMEOUT) else { panic!("no event") };
            assert_eq!(change.key(), format!("/from/{n}").as_str());
        }
    }
    let refused = stores[1].put("/from/0").value("x").if_absent().send();
    assert!(matches!(refused, Err(Error::KeyExists { .. })));
}

#[test]
fn the_index_is_raised_on_all_members() {
    let cluster = grow_to_three();
    restart_without_the_last(&cluster);
    wait_until("the index is raised", || {
        cluster.store(1).txn().set("/a", "1").advance_index(5_000).commit().is_ok()
    });

    restart(&cluster, 2);
    wait_until("all members have it", || cluster.running().all(|store| store.index().get() == 5_000));
    let watches: Vec<_> =
        cluster.running().map(|store| store.watch("/a").since(5_001).start().unwrap()).collect();
    assert_eq!(cluster.store(2).set("/a", "2").unwrap().index().get(), 5_001);
    for watch in &watches {
        let event = watch.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(event.change().expect("no change was missed").index().get(), 5_001);
    }
}

#[test]
fn keys_that_expired_while_a_store_was_closed_are_gone_when_it_opens() {
    const TTL: Duration = Duration::from_millis(300);
    for is_member in [false, true] {
        let directory = directory();
        let open = || {
            let builder = with_quick_sizes(Store::builder()).dir(directory.path());
            let builder = if is_member { builder.member("n1").listen("127.0.0.1:0") } else { builder };
            builder.open().unwrap()
        };
        let store = open();
        store.put("/long").ttl(Duration::from_secs(3600)).send().unwrap();
        store.put("/short").ttl(TTL).send().unwrap();
        drop(store);
        std::thread::sleep(TTL + Duration::from_millis(10));

        let store = open();
        assert!(matches!(store.get("/short"), Err(Error::KeyNotFound { .. })), "member: {is_member}");
        assert!(store.get("/long").is_ok());
    }
}

/// Options of a new member `name`, which joins through the member at `address`.
fn joining_member(directory: &TempDir, name: &str, address: &str) -> Builder {
    with_quick_sizes(Store::builder()).dir(directory.path()).member(name).listen("127.0.0.1:0").join(address)
}

/// Waits until there are `count` members, all of them voters, and no change is in progress.
fn wait_for_voters(store: &Store, count: usize) {
    wait_until(format!("{count} voters"), || {
        let members = store.cluster().unwrap().members();
        members.len() == count
            && members.iter().all(|member| member.is_voter)
            && store.status().problems.is_empty()
    });
}

/// The slow disk delays the commit of the first entry. Until then, the applied membership is the one in the
/// options, which has the name already.
#[test]
fn a_store_that_becomes_a_member_publishes_its_name() {
    let directory = directory();
    drop(Store::open(directory.path()).unwrap());
    let disk = FaultyDisk::open(directory.path()).unwrap();
    disk.set_syncs(Syncs::Delayed(Duration::from_millis(50)));
    let store = open_on(Arc::new(disk), Store::builder().member("n1").listen("127.0.0.1:0")).unwrap();
    wait_until("the name of the member", || store.cluster().unwrap().members()[0].name == "n1");
}

fn a_leader_that_closes_during_a_membership_change_leaves_a_working_cluster(rounds: usize) {
    for round in 0..rounds {
        let directories: Vec<_> = (0..3).map(|_| directory()).collect();
        let initial_member =
            with_quick_sizes(Store::builder()).dir(directories[0].path()).member("n1").listen("127.0.0.1:0");
        let first = initial_member.open().unwrap();
        let address = first.cluster().unwrap().address().to_string();
        let second = joining_member(&directories[1], "n2", &address).open().unwrap();
        wait_for_voters(&first, 2);
        let third = joining_member(&directories[2], "n3", &address).learner().open().unwrap();
        wait_until("the learner has caught up", || third.get_latest("/").is_ok());
        let (requester, id) = (second.cluster().unwrap(), third.cluster().unwrap().member_id());
        std::thread::scope(|scope| {
            scope.spawn(|| requester.promote(id));
            let members = || first.cluster().unwrap().members();
            // The third member is a voter as soon as the change begins. From then on, the change needs both
            // other members.
            let started = now();
            while !members().iter().any(|member| member.id == id && member.is_voter) {
                assert!(started.elapsed() < TIMEOUT, "the change has not begun");
            }
            drop(first);
        });
        second.set("/after", round).unwrap();
        assert_eq!(third.get_latest("/after").unwrap().parse(), Some(round));
    }
}

quick_and_long!(a_leader_that_closes_during_a_membership_change_leaves_a_working_cluster, 2, 10);

#[test]
fn messages_that_cannot_be_decoded_are_counted_and_ignored() {
    let cluster = start_cluster(3, |builder| builder);
    let leader = wait_for_leader(&cluster);
    let victim = (leader + 1) % 3;
    let other = 3 - leader - victim;
    let (id, me) =
        (cluster.store(other).cluster().unwrap().id(), cluster.store(other).cluster().unwrap().member_id());
    cluster.stop(other);

    // In its place, this endpoint connects as the same member and sends messages that cannot be decoded.
    let identity = LocalIdentity { cluster: id, member: me, boot: BootId::new(u64::MAX) };
    let options = net::NetConfig::new(now);
    let (endpoint, _events) = Endpoint::start(listener(), identity, None, options, || {}).unwrap();
    let to = MemberId::new(victim as u64 + 1);
    let address = cluster.store(victim).cluster().unwrap().address().to_string();
    endpoint.set_peers(&[(to, vec![address])].into());
    let rejected = || cluster.store(victim).cluster().unwrap().rejected_connections();
    wait_until("the messages are counted", || {
        let _ = endpoint.send(to, Priority::Data, vec![0xff; 40]);
        rejected().iter().any(|one| one.rejection == Rejection::Nonsense && one.count >= 3)
    });
    let rejected = rejected();
    let nonsense = rejected.iter().find(|one| one.rejection == Rejection::Nonsense).unwrap();
    assert_eq!(nonsense.first, format!("member {me}: a message that this version does not understand"));
    cluster.store(victim).set("/a", "1").unwrap();
    endpoint.stop();
}

/// Runs in a process of its own, because it counts threads.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn closed_members_leave_no_thread_and_no_open_file() {
    if !in_own_process() {
        return;
    }
    let files = || Path::new("/proc/self/fd").read_dir().unwrap().count();
    // `testing::Cluster` has threads and sockets of its own.
    let members = MemberBuilders::new(3, |builder| builder);
    for n in 0..3 {
        let stores = members.open_all();
        stores[n].set("/n", n.to_string()).unwrap();
        let watch = stores[n].watch("/").start().unwrap();
        drop(stores[(n + 1) % 3].put("/under-way").value("x").submit());
        drop(stores);
        assert!(watch.iter().count() < 100, "the watch ends");
        drop(watch);
        // A joined thread is still listed for a moment.
        wait_until("all threads have ended", || store_threads().is_empty());
        assert!(files() < 20, "{}", files());
    }
}

/// The listener stands for the copy that a child process has until it runs its own program.
#[test]
fn a_member_waits_a_moment_for_an_address_that_is_in_use() {
    let members = MemberBuilders::new(1, |builder| builder);
    let listener = TcpListener::bind(members.listening[0]).unwrap();
    let refused = members.builder(0).open().unwrap_err();
    assert!(matches!(refused, Error::InvalidSetting { setting: "listen", .. }), "{refused:?}");
    assert!(refused.to_string().contains("in use"), "{refused}");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(listener);
        });
        members.open(0).set("/a", "1").unwrap();
    });
}
