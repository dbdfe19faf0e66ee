//! etcd's v3 API in a cluster: how it is enabled, and its write path.

use spinney::Store;
use spinney::backup::RESTORE_INDEX_JUMP;
use spinney::internals::submit_v3;
use spinney::internals::tree::v3::{self, Action};

use crate::support::cluster::{grow_to_three, restart, restart_without_the_last, start_cluster};
use crate::support::v3::{grant, put, put_with_lease, revision, revoke, txn_of, value_and_lease};
use crate::support::{retry_while_locked, small_builder, wait_until, with_small_sizes};

fn enable(store: &Store) {
    wait_until("v3 is enabled", || store.enable_v3().is_ok());
}

/// Retries a write until it has a result. The tree may refuse the retry.
fn write_with_retries(store: &Store, action: &Action) {
    wait_until("a write succeeds", || submit_v3(store, action.clone(), None).wait().is_ok());
}

#[test]
fn v3_is_enabled_while_a_member_has_never_been_reached() {
    let cluster = grow_to_three();
    restart_without_the_last(&cluster);
    enable(&cluster.store(0));
    restart(&cluster, 2);
    wait_until("all members have enabled v3", || cluster.running().all(|store| store.is_v3_enabled()));
}

#[test]
fn v3_works_after_a_restart_without_one_member_which_then_gets_a_snapshot() {
    let cluster = start_cluster(3, with_small_sizes);
    enable(&cluster.store(1));
    restart_without_the_last(&cluster);
    enable(&cluster.store(0));
    write_with_retries(&cluster.store(0), &grant(1));
    write_with_retries(&cluster.store(1), &txn_of([put("/a", "1"), put_with_lease("/a/lock", "me", 1)]));
    // These writes replace the logs by snapshots.
    (0..40).for_each(|_| write_with_retries(&cluster.store(0), &txn_of([put("/filler", [b'x'; 8_000])])));
    cluster.running().for_each(|store| store.snapshot().unwrap());
    restart(&cluster, 2);

    write_with_retries(&cluster.store(2), &revoke(1));
    let root = cluster.store(2).view().root().clone();
    wait_until("all members agree", || cluster.running().all(|store| *store.view().root() == root));
    assert_eq!(cluster.store(2).get("/a").unwrap().text(), Some("1"), "the file has moved back");
    assert_eq!(value_and_lease(&cluster.store(2), "/a/lock"), None);
}

#[test]
fn the_recovery_of_a_cluster_raises_the_revision() {
    let cluster = start_cluster(3, |builder| builder);
    enable(&cluster.store(0));
    write_with_retries(&cluster.store(0), &txn_of([put("/a", "1")]));
    (0..3).for_each(|member| cluster.stop(member));
    retry_while_locked(|| Store::recover_cluster(cluster.path(0))).unwrap().recover().unwrap();
    let store = retry_while_locked(|| small_builder().dir(cluster.path(0)).open()).unwrap();
    assert!(revision(&store) > RESTORE_INDEX_JUMP as i64);
    assert_eq!(v3::compacted(store.view().root()), revision(&store));
    assert_eq!(value_and_lease(&store, "/a"), Some(("1".to_owned(), 0)));
}
