//! TTLs and indexes of restored backups.

use std::thread::sleep;
use std::time::Duration;

use crate::support::{backup_of, directory_on_disk, retry_while_locked};
use spinney::Store;

#[test]
fn a_restore_moves_only_the_deadlines_of_renewed_keys() {
    let (directory, store) = (directory_on_disk(), Store::in_memory());
    store.put("/lock").value("me").ttl(Duration::from_secs(60)).send().unwrap();
    store.put("/lock").if_exists().ttl(Duration::from_secs(60)).refresh().send().unwrap();
    let session = store.put("/session").dir().ttl(Duration::from_secs(90)).send().unwrap();
    let last = store.set("/session/user", "alice").unwrap();
    // Make the backup later than the newest entry.
    sleep(Duration::from_millis(20));
    let mut backup = Vec::new();
    let moment = store.backup(&mut backup).unwrap().time;
    assert!(moment >= last.time.after(Duration::from_millis(20)));
    let left = ["/lock", "/session"].map(|key| store.get(key).unwrap().ttl_at(moment));
    assert!(left[0] > Some(Duration::ZERO) && left[1] > left[0], "{left:?}");

    sleep(Duration::from_millis(20));
    let view = Store::read_backup(&backup[..]).unwrap();
    assert_eq!(["/lock", "/session"].map(|key| view.get(key).unwrap().ttl_at(view.time())), left);
    assert!(view.time() == moment && view.get("/session/user").is_ok());
    let path = directory.path().join("restored");
    let restored = Store::restore(&backup[..], &path).unwrap();
    let store = retry_while_locked(|| Store::open(&path)).unwrap();
    assert_eq!(store.get("/lock").unwrap().ttl_at(restored.time), left[0]);
    assert_eq!(store.get("/session").unwrap().deadline(), session.node.deadline());
    assert_eq!(store.status().timers, 2);
}

#[test]
fn each_restore_has_indexes_that_no_client_has_seen() {
    let (directory, store) = (directory_on_disk(), Store::in_memory());
    let later_backup = |store: &Store| {
        // The clock gives a new index each millisecond.
        sleep(Duration::from_millis(2));
        backup_of(store)
    };
    let mut backups = vec![later_backup(&store)];
    let mut seen = store.set("/day", "tuesday").unwrap().index();
    backups.push(later_backup(&store));
    // The newer backup, the older one, the same again, one of a restored store, and the oldest.
    for (attempt, chosen) in [1, 0, 0, 2, 0].into_iter().enumerate() {
        let path = directory.path().join(attempt.to_string());
        let restored = Store::restore(&backups[chosen][..], &path).unwrap();
        assert!(restored.index > seen && restored.index.get() < 1 << 53, "{restored:?} after {seen}");
        let store = retry_while_locked(|| Store::open(&path)).unwrap();
        seen = store.set("/attempt", attempt).unwrap().index();
        backups.push(later_backup(&store));
    }
}
