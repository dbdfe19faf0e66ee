//! Faults of `spinney::testing`: each is real for the member that it hits, and ends with the cluster.

#[cfg(target_os = "linux")]
use std::path::Path;
use std::time::Duration;

use spinney::Error;
use spinney::testing::Cluster;

use crate::start_cluster;
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads};
use crate::support::{make_leader, now, wait_until};

fn start() -> Cluster {
    start_cluster(3, |builder| builder)
}

#[test]
fn a_killed_member_writes_nothing_more_and_returns_with_its_data() {
    let cluster = start();
    let killed = cluster.leader().unwrap();
    let other = cluster.store((killed + 1) % 3);
    let store = cluster.store(killed);
    let lease = store.lease(Duration::from_secs(60)).wait().unwrap();
    lease.put("/leased", "1").wait().unwrap();
    cluster.kill(killed);
    drop(lease);
    assert!(matches!(store.set("/a", "1"), Err(Error::Closed)));
    wait_until("another member leads", || other.set("/b", "2").is_ok());
    assert!(other.get_latest("/leased").is_ok(), "the lease was revoked");
    assert!(cluster.leader().is_some_and(|leader| leader != killed));

    let store = cluster.restart(killed, false).unwrap();
    // On a busy machine, the member may open before it has caught up.
    wait_until("the member has caught up", || store.get("/b").is_ok_and(|node| node.text() == Some("2")));
    assert!(store.get("/a").is_err());
    // Here the old process is not closed before the new one starts.
    let store = cluster.restart(killed, false).unwrap();
    wait_until("it takes writes", || store.set("/a", "3").is_ok());
}

#[test]
fn a_wiped_member_joins_again_and_votes() {
    let cluster = start();
    cluster.store(0).set("/a", "1").unwrap();
    for wiped in [1, 2, 1] {
        let store = cluster.restart(wiped, true).unwrap();
        assert_eq!(store.get("/a").unwrap().text(), Some("1"));
    }
    cluster.restart(1, false).unwrap();
    assert_eq!(cluster.store(0).cluster().unwrap().members().len(), 3);
    cluster.stop(0);
    wait_until("the two others are a majority", || cluster.store(2).set("/a", "2").is_ok());
    assert_eq!(cluster.store(1).get_latest("/a").unwrap().text(), Some("2"));
}

#[test]
#[ignore = "long"]
fn isolated_members_reach_only_each_other() {
    let cluster = start_cluster(5, |builder| builder.request_timeout(Duration::from_millis(500)));
    cluster.isolate(&[0, 1]);
    wait_until("the majority has a leader", || cluster.store(2).set("/a", "1").is_ok());
    assert!(cluster.store(0).set("/a", "2").is_err() && cluster.store(1).get_latest("/a").is_err());
    let reached = || {
        let members = cluster.store(0).cluster().unwrap().members();
        members.into_iter().filter(|member| member.is_reachable).map(|member| member.name).collect::<Vec<_>>()
    };
    wait_until("the other side is unreachable", || reached() == ["n1", "n2"]);

    cluster.heal();
    wait_until("the members are back", || cluster.store(0).get_latest("/a").is_ok());
    assert_eq!(cluster.store(0).get("/a").unwrap().text(), Some("1"));
}

#[test]
fn fsyncs_of_a_slow_disk_take_longer_also_after_a_restart() {
    const DELAY: Duration = Duration::from_millis(100);
    let cluster = start_cluster(1, |builder| builder);
    let write = || {
        let started = now();
        cluster.store(0).set("/a", "1").unwrap();
        started.elapsed()
    };
    cluster.slow_disk(0, DELAY);
    assert!(write() >= DELAY);
    cluster.restart(0, false).unwrap();
    assert!(write() >= DELAY);
    cluster.slow_disk(0, Duration::ZERO);
    wait_until("writes are quick again", || write() < DELAY);
}

#[test]
#[ignore = "long"]
fn a_follower_that_never_stops_syncing_still_forwards_its_own_writes() {
    let cluster = start_cluster(3, |builder| builder.request_timeout(Duration::from_secs(60)));
    let leader = cluster.store(0);
    let follower = cluster.store(1);
    make_leader(&leader);
    cluster.slow_disk(1, Duration::from_millis(60));

    // The other two members commit so many entries that each fsync of the follower finds new ones.
    let write_batch = || {
        let writes: Vec<_> = (0..64).map(|number| leader.put("/load").value(number).submit()).collect();
        for write in writes {
            write.wait().unwrap();
        }
    };
    wait_until("the follower is under load", || {
        write_batch();
        follower.get("/load").is_ok()
    });

    // A gap between two fsyncs occurs by chance every few seconds, so a single write would prove nothing.
    let mut writes = vec![follower.put("/own/1").submit()];
    wait_until("the follower's writes arrive, one after the other", || {
        write_batch();
        if leader.get(format!("/own/{}", writes.len())).is_ok() {
            writes.push(follower.put(format!("/own/{}", writes.len() + 1)).submit());
        }
        writes.len() > 40
    });
}

#[test]
fn a_frozen_member_does_nothing_and_may_miss_the_time() {
    const PAUSE: Duration = Duration::from_millis(700);
    let cluster = start();
    for clocks_stop in [false, true] {
        let frozen = cluster.leader().unwrap();
        let (store, other) = (cluster.store(frozen), cluster.store((frozen + 1) % 3));
        let lease = store.lease(Duration::from_secs(60)).wait().unwrap();
        lease.put("/leased", "1").wait().unwrap();
        let (started, before) = (now(), lease.remaining());
        cluster.freeze(frozen, PAUSE, clocks_stop);
        assert!(started.elapsed() < PAUSE, "this returns at once");
        let passed = before.saturating_sub(lease.remaining());
        assert!(started.elapsed() >= PAUSE, "the call waits for the end of the pause");
        let missed = started.elapsed().saturating_sub(passed);
        let pause = if clocks_stop { missed } else { passed };
        assert!(pause >= PAUSE / 2, "{passed:?} passed for the member, and it missed {missed:?}");
        wait_until("the cluster has a leader", || other.set("/a", "1").is_ok());
        wait_until("the member goes on", || store.get_latest("/a").is_ok());
    }
}

/// Runs in a process of its own, because it counts threads.
#[cfg(target_os = "linux")]
#[test]
fn a_dropped_cluster_leaves_no_thread_and_no_open_file() {
    if !in_own_process() {
        return;
    }
    let files = || Path::new("/proc/self/fd").read_dir().unwrap().count();
    let before = files();
    let cluster = start();
    cluster.store(0).set("/a", "1").unwrap();
    let store = cluster.store(2);
    cluster.isolate(&[0]);
    cluster.slow_disk(1, Duration::from_secs(3600));
    drop(cluster.store(1).put("/a").value("2").submit());
    cluster.freeze(2, Duration::from_secs(3600), true);
    drop(cluster);
    assert!(matches!(store.set("/a", "3"), Err(Error::Closed)));
    drop(store);
    wait_until("all threads have ended", || store_threads().is_empty());
    assert!(files() <= before, "{} files, {before} before", files());
}
