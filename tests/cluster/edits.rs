//! Edits in a cluster: their authors, and that all members have the same.

use std::time::Duration;

use spinney::{Edit, Store};

use crate::support::members::Members;
use crate::support::{wait_until, with_small_sizes};

fn edits(store: &Store) -> Vec<Edit> {
    store.edits("/app").wait().unwrap()
}

/// Repeats a write until it has a result. Only one try can create the key.
fn write(store: &Store, key: &str, note: &str) {
    wait_until("the write succeeds", || {
        store.txn().check(key).absent().set(key, 1).note(note).commit().is_ok()
            || store.get_latest(key).is_ok()
    });
}

#[test]
fn all_members_have_the_same_edits_also_from_a_snapshot() {
    let mut members = Members::prepare(3, with_small_sizes);
    members.start_all();
    write(members.store(0), "/app/a", "");
    write(members.store(1), "/app/b", "why");
    members.stores[2] = None;
    write(members.store(0), "/app/c", "");
    // These writes replace the logs by snapshots.
    for _ in 0..100 {
        let _ = members.store(0).put("/filler").value(vec![0; 8_000]).ttl(Duration::from_secs(900)).send();
    }
    members.running().for_each(|store| store.snapshot().unwrap());
    members.start_member(2);
    let is_complete = |store: &Store| edits(store).len() == 3;
    wait_until("all members have the edits", || members.running().all(is_complete));
    let first = edits(members.store(0));
    let authors: Vec<_> = first.iter().map(|edit| edit.author.as_ref().unwrap().to_string()).collect();
    assert_eq!(authors, ["member n1", "member n2", "member n1"]);
    members.running().for_each(|store| assert_eq!(edits(store), first));
}

/// After a restart, the version of a member that is down is unknown.
#[test]
fn notes_work_after_a_restart_without_one_member() {
    let mut members = Members::grow_from_one(3);
    write(members.store(0), "/app/a", "first");
    members.stores.fill(None);
    std::thread::scope(|scope| {
        let (members, other) = (&members, scope.spawn(|| members.open(1)));
        let (store, _other) = (members.open(0), other.join().unwrap());
        write(&store, "/app/b", "second");
        assert_eq!(edits(&store)[1].note.as_deref(), Some("second"));
    });
}
