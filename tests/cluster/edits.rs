//! Edits in a cluster: their authors, and that all members have the same edits.

use std::time::Duration;

use spinney::{Edit, Store};

use crate::support::cluster::{grow_to_three, restart, restart_without_the_last, start_cluster};
use crate::support::{wait_until, with_small_sizes};

fn edits(store: &Store) -> Vec<Edit> {
    store.edits("/app").wait().unwrap()
}

/// Retries a write until it has a result. Only one attempt can create the key.
fn write(store: &Store, key: &str, note: &str) {
    wait_until("the write succeeds", || {
        store.txn().check(key).absent().set(key, 1).note(note).commit().is_ok()
            || store.get_latest(key).is_ok()
    });
}

#[test]
fn all_members_have_the_same_edits_also_from_a_snapshot() {
    let cluster = start_cluster(3, with_small_sizes);
    write(&cluster.store(0), "/app/a", "");
    write(&cluster.store(1), "/app/b", "why");
    cluster.stop(2);
    write(&cluster.store(0), "/app/c", "");
    // These writes replace the logs by snapshots.
    for _ in 0..100 {
        let _ = cluster.store(0).put("/filler").value(vec![0; 8_000]).ttl(Duration::from_secs(900)).send();
    }
    cluster.running().for_each(|store| store.snapshot().unwrap());
    restart(&cluster, 2);
    let is_complete = |store| edits(&store).len() == 3;
    wait_until("all members have the edits", || cluster.running().all(is_complete));
    let first = edits(&cluster.store(0));
    let authors: Vec<_> = first.iter().map(|edit| edit.author.as_ref().unwrap().to_string()).collect();
    assert_eq!(authors, ["member n1", "member n2", "member n1"]);
    cluster.running().for_each(|store| assert_eq!(edits(&store), first));
}

/// After a restart, the version of a member that is down is unknown.
#[test]
fn notes_work_after_a_restart_without_one_member() {
    let cluster = grow_to_three();
    write(&cluster.store(0), "/app/a", "first");
    restart_without_the_last(&cluster);
    write(&cluster.store(0), "/app/b", "second");
    assert_eq!(edits(&cluster.store(0))[1].note.as_deref(), Some("second"));
}
