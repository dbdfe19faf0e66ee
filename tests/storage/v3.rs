//! Data with etcd's v3 API enabled: its format, reopening, backups, and full disks.

use std::sync::Arc;

use spinney::backup::RESTORE_INDEX_JUMP;
use spinney::internals::tree::v3::{self, Action, KeyRange, Op};
use spinney::internals::wal::SimulatedDisk;
use spinney::internals::{open_on, submit_v3};
use spinney::{Author, Error, Store};

use crate::support::v3::{
    get, grant, open, put, put_with_lease, revision, revoke, run, try_run, txn_of, value_and_lease, write,
};
use crate::support::{backup_of, directory, retry_while_locked, small_builder, wait_until};

/// Writes a key that moves, and one with the lease 1.
fn fill(store: &Store) {
    let author = Some(Author::User("ann".to_owned()));
    submit_v3(store, txn_of([put("/a", "1"), put("b", "2")]), author).wait().unwrap().unwrap();
    run(store, grant(1));
    write(store, put_with_lease("/a/lock", "me", 1));
    run(store, Action::Compact { revision: 2 });
}

#[test]
fn keys_v3_metadata_leases_and_edits_return_from_the_log_and_from_a_snapshot() {
    for takes_snapshot in [false, true] {
        let directory = directory();
        let store = open(small_builder().dir(directory.path()));
        fill(&store);
        if takes_snapshot {
            store.snapshot().unwrap();
        }
        let (view, edits) = (store.view(), store.edits("/").wait().unwrap());
        drop(store);
        assert_eq!(retry_while_locked(|| Store::verify(directory.path())).unwrap().index, view.index());
        let store = retry_while_locked(|| small_builder().dir(directory.path()).open()).unwrap();
        assert_eq!((store.view().root(), store.edits("/").wait().unwrap()), (view.root(), edits));
        assert_eq!((revision(&store), v3::compacted(store.view().root())), (3, 2));
        assert_eq!(run(&store, revoke(1)).revision, 4);
        assert_eq!(store.get("/a").unwrap().text(), Some("1"), "the file has moved back");
    }
}

#[test]
fn a_restore_raises_the_revision_and_keeps_v3_metadata_and_leases() {
    let store = open(Store::builder());
    fill(&store);
    let (backup, directory) = (backup_of(&store), directory());
    assert_eq!(Store::verify_backup(&backup[..]).unwrap().files, 4);
    assert_eq!(v3::revision(Store::read_backup(&backup[..]).unwrap().root()), 3);
    Store::restore(&backup[..], directory.path()).unwrap();

    let restored = retry_while_locked(|| small_builder().dir(directory.path()).open()).unwrap();
    let raised = revision(&restored);
    assert!((RESTORE_INDEX_JUMP as i64..10_i64.pow(14)).contains(&raised), "{raised}");
    assert_eq!(v3::compacted(restored.view().root()), raised);
    assert_eq!(get(&restored, "/a/lock"), get(&store, "/a/lock"));
    assert_eq!(run(&restored, revoke(1)).revision, raised + 1);
    assert_eq!(value_and_lease(&restored, "/a/lock"), None);
}

#[test]
fn a_restore_does_not_enable_v3() {
    let directory = directory();
    Store::restore(&backup_of(&Store::in_memory())[..], directory.path()).unwrap();
    assert!(!retry_while_locked(|| small_builder().dir(directory.path()).open()).unwrap().is_v3_enabled());
}

#[test]
fn a_full_disk_accepts_deletions_and_revocations() {
    let disk = SimulatedDisk::new();
    let store = open_on(Arc::new(disk.clone()), small_builder()).unwrap();
    store.enable_v3().unwrap();
    fill(&store);
    disk.set_capacity(Some(0));
    wait_until("a put is refused", || {
        matches!(try_run(&store, txn_of([put("/n", [0; 2_000])])), Err(Error::NoSpace { .. }))
    });
    run(&store, revoke(1));
    write(&store, Op::Delete(KeyRange::prefix("/")));
    assert_eq!((value_and_lease(&store, "/a/lock"), value_and_lease(&store, "/a")), (None, None));
}
