//! Limits of requests in a cluster: one deadline from the call on, the size of the queues, and that of the tree.

use std::time::Duration;

use spinney::testing::Cluster;
use spinney::{Builder, Error, Pending, Store};

use crate::start_cluster;
use crate::support::{register, wait_until};

const SECOND: Duration = Duration::from_secs(1);

/// Longer than any test runs.
const HOUR: Duration = Duration::from_secs(3600);

/// Longer than a busy machine needs for a result.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes until the write succeeds: a busy machine can miss a short timeout.
fn set(store: &Store, key: &str, value: &str) {
    wait_until("a write succeeds", || store.set(key, value).is_ok());
}

/// Returns a cluster, and the store of its only running member, which knows no leader.
fn without_leader(configure: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> (Cluster, Store) {
    let cluster = start_cluster(3, configure);
    cluster.kill(1);
    cluster.kill(2);
    let store = cluster.store(0);
    wait_until("there is no leader", || store.cluster().unwrap().leader().is_none());
    (cluster, store)
}

/// Returns the leader and a follower.
fn roles(cluster: &Cluster) -> (usize, usize) {
    let mut leader = None;
    wait_until("there is a leader", || {
        leader = cluster.leader();
        leader.is_some()
    });
    leader.map(|leader| (leader, (leader + 1) % 3)).unwrap()
}

fn result<T: spinney::Outcome>(write: Pending<T>) -> Result<T, Error> {
    write.wait_timeout(LONG_TIMEOUT).unwrap()
}

#[test]
fn guarded_writes_share_the_time_that_they_wait() {
    let (_cluster, store) = without_leader(|builder| builder.request_timeout(SECOND));
    let _guard = store.guard("/app", |_| Ok(())).wait().unwrap();
    // One after the other, their timeouts would take a quarter of an hour.
    let mut writes: Vec<_> = (0..1_000).map(|n| store.put("/app/k").value(n).submit()).collect();
    while let Some(write) = writes.pop() {
        let failed = result(write).unwrap_err();
        assert!(matches!(failed, Error::Unavailable { may_have_applied: false, .. }), "{failed}");
    }
}

#[test]
fn closing_does_not_wait_for_the_timeout_of_guarded_writes() {
    let (_cluster, store) = without_leader(|builder| builder.request_timeout(HOUR));
    let _guard = store.guard("/app", |_| Ok(())).wait().unwrap();
    let writes: Vec<_> = (0..8).map(|n| store.put("/app/k").value(n).submit()).collect();
    let closing = std::thread::spawn(move || store.close());
    for write in writes {
        assert!(matches!(result(write).unwrap_err().root_cause(), Error::Closed));
    }
    closing.join().unwrap();
}

/// The election takes longer than a member with the default timeouts would wait.
#[test]
#[ignore = "long"]
fn a_shutdown_waits_for_an_election_as_long_as_its_timeout_needs() {
    for key in ["/guarded/k", "/other/k"] {
        let cluster = start_cluster(3, |builder| {
            builder.election_timeout(3 * SECOND, 4 * SECOND).request_timeout(HOUR)
        });
        let (leader, follower) = roles(&cluster);
        let store = cluster.store(follower);
        let _guard = store.guard("/guarded", |_| Ok(())).wait().unwrap();
        set(&store, key, "");

        cluster.isolate(&[leader]);
        let writes: Vec<_> = (0..20).map(|n| store.put(key).value(n).submit()).collect();
        store.shutdown().wait().unwrap();
        writes.into_iter().for_each(|write| drop(result(write).unwrap()));
    }
}

/// With this election timeout, a wait for a write would outlast the test.
#[test]
fn neither_the_own_writes_of_a_store_nor_a_kill_wait_for_an_election() {
    let cluster = start_cluster(1, |builder| builder.election_timeout(HOUR / 2, HOUR).request_timeout(HOUR));
    cluster.add().unwrap();
    let stores = [0, 1].map(|member| cluster.store(member));
    wait_until("both vote", || stores[0].cluster().unwrap().members().iter().all(|member| member.is_voter));
    let _lease = register(&stores[0], "/services", "", 10 * HOUR);
    let _guard = stores[1].guard("/guarded", |_| Ok(())).wait().unwrap();
    cluster.isolate(&[1]);

    let _writes = ["/guarded/k", "/other/k"].map(|key| stores[1].put(key).submit());
    let _record = stores[0].put("/_spinney/record").submit();
    let closing = std::thread::spawn(move || {
        cluster.kill(1);
        // This submits the release of the lease.
        stores[0].close();
    });
    wait_until("both members have closed", || closing.is_finished());
}

#[test]
#[ignore = "long"]
fn a_closing_member_completes_a_queue_that_takes_longer_than_its_timeout() {
    for is_leader in [true, false] {
        // On a busy machine, the cluster can be silent for so long that the member rightly gives up.
        wait_until("all writes complete", || {
            let cluster = start_cluster(3, |builder| builder.request_timeout(HOUR));
            let (leader, follower) = roles(&cluster);
            let store = cluster.store(if is_leader { leader } else { follower });
            (0..3).for_each(|member| cluster.slow_disk(member, Duration::from_millis(60)));
            let writes: Vec<_> = (0..400).map(|_| store.put("/k").value(vec![0; 30_000]).submit()).collect();
            store.close();
            writes.into_iter().all(|write| write.wait().is_ok())
        });
    }
}

#[test]
fn writes_count_until_they_have_a_result() {
    for key in ["/guarded/k", "/other/k"] {
        let (cluster, store) = without_leader(|builder| builder.queue_bytes(10_000).request_timeout(HOUR));
        let _guard = store.guard("/guarded", |_| Ok(())).wait().unwrap();
        let submit = || store.put(key).value([0; 3_000]).submit();
        let waiting: Vec<_> = (0..4).map(|_| submit()).collect();
        assert!(matches!(result(submit()), Err(Error::Busy)));
        let renewal = store.put("/session").ttl(HOUR).refresh().submit();
        assert!(!renewal.is_done() && !waiting.iter().any(Pending::is_done));
        cluster.restart(1, false).unwrap();
        waiting.into_iter().for_each(|write| drop(result(write).unwrap()));
        result(submit()).unwrap();
    }
}

#[test]
#[ignore = "long"]
fn a_large_queue_leaves_space_for_renewals() {
    let cluster = start_cluster(3, |builder| builder.queue_bytes(80 << 20).request_timeout(HOUR));
    let (leader, _) = roles(&cluster);
    let store = cluster.store(leader);
    store.put("/session").ttl(HOUR).send().unwrap();
    (0..3).filter(|member| *member != leader).for_each(|member| cluster.slow_disk(member, HOUR));
    let writes: Vec<_> = (0..600).map(|_| store.put("/k").value(vec![0; 128 << 10]).submit()).collect();
    let renewal = store.put("/session").ttl(HOUR).refresh().submit();
    (0..3).for_each(|member| cluster.slow_disk(member, Duration::ZERO));
    for write in writes.into_iter().chain([renewal]) {
        // A member that catches up by a snapshot does not learn the results.
        assert!(!matches!(result(write).as_ref().map_err(Error::root_cause), Err(Error::Busy)));
    }
}

#[test]
fn writes_keep_their_order_beside_changes_of_members_without_a_leader() {
    let (cluster, store) = without_leader(|builder| builder.request_timeout(LONG_TIMEOUT));
    let first = store.put("/k").value(1).submit();
    std::thread::scope(|scope| {
        scope.spawn(|| store.cluster().unwrap().promote(99.into()).unwrap_err());
        wait_until("the change waits", || store.status().waiting >= 2);
        let second = store.put("/k").value(2).submit();
        cluster.restart(1, false).unwrap();
        assert!(result(first).unwrap().index() < result(second).unwrap().index());
    });
}

#[test]
fn a_timeout_without_limit_serves_all_requests() {
    let cluster = start_cluster(1, |builder| builder.request_timeout(Duration::MAX));
    let store = cluster.store(0);
    let _guard = store.guard("/guarded", |_| Ok(())).wait().unwrap();
    result(store.put("/guarded/k").submit()).unwrap();
    for ttl in [Duration::MAX, Duration::from_millis(u64::MAX / 2)] {
        result(store.put("/k").ttl(ttl).submit()).unwrap();
        store.get_latest("/k").unwrap();
    }
    let members = store.cluster().unwrap();
    members.wait_for_leader(Duration::MAX).unwrap();
    assert!(matches!(members.promote(99.into()), Err(Error::Denied { .. })));
    cluster.restart(0, false).unwrap().get_latest("/k").unwrap();
}

#[test]
fn a_heartbeat_or_election_timeout_without_limit_is_refused() {
    let configurations: [fn(Builder) -> Builder; 3] = [
        |builder| builder.heartbeat(Duration::MAX),
        |builder| builder.election_timeout(SECOND, Duration::MAX),
        |builder| builder.election_timeout(Duration::MAX, Duration::MAX),
    ];
    for configure in configurations {
        assert!(matches!(Cluster::start_with(1, configure), Err(Error::InvalidSetting { .. })));
    }
}

#[test]
fn writes_at_several_members_share_the_tree_size_limit() {
    const TREE_BYTES: usize = 100_000;
    // The leader stays, even on a busy machine.
    let configure = |builder: Builder| {
        builder.tree_bytes(TREE_BYTES).request_timeout(LONG_TIMEOUT).election_timeout(SECOND, 2 * SECOND)
    };
    let cluster = start_cluster(3, configure);
    // No write is applied before all members have admitted theirs.
    (0..3).for_each(|member| cluster.slow_disk(member, SECOND / 5));
    let submit = |member| cluster.store(member).put(format!("/{member}")).value(vec![0; 70_000]).submit();
    let results = [0, 1, 2].map(submit).map(result);
    assert_eq!(results.iter().flatten().count(), 1);
    for refused in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(matches!(refused, Error::NoSpace { what } if what.contains("tree_bytes")), "{refused}");
    }
}

/// No member has a segment for such a value yet, and none may wait for one in its event loop.
#[test]
fn a_new_cluster_takes_values_of_the_largest_size_through_any_member() {
    let cluster = Cluster::start(3).unwrap();
    let value = "x".repeat(1 << 20);
    let (leader, follower) = roles(&cluster);
    set(&cluster.store(follower), "/first", &value);
    set(&cluster.store(leader), "/second", &value);

    for member in 0..3 {
        let has_value = |key| cluster.store(member).get(key).is_ok_and(|node| node.text() == Some(&value));
        wait_until("each member has both values", || has_value("/first") && has_value("/second"));
    }
}
