//! A revert leaves leased keys to their processes, and no copy of a key gives a lock back.

use std::time::Duration;

use spinney::{Error, Lock, Store};

use super::queue;

/// So long that nothing is renewed or expires during a test.
const TTL: Duration = Duration::from_secs(900);

fn acquire(store: &Store, key: &str) -> Lock {
    store.lock(key).ttl(TTL).acquire().wait().unwrap()
}

fn is_fenced(store: &Store, lock: &Lock) -> bool {
    matches!(store.txn().check_held(lock).set("/result", "").commit(), Err(Error::CompareFailed { .. }))
}

#[test]
fn a_revert_gives_no_lock_back() {
    let store = Store::in_memory();
    let first = acquire(&store, "/app/job");
    let good = store.set("/app/rate", 1).unwrap().index();
    store.delete(first.key()).unwrap();
    let second = acquire(&store, "/app/job");
    store.set("/app/rate", 2).unwrap();

    assert_eq!(store.revert("/app", good).wait().unwrap().len(), 1);
    assert_eq!(store.get("/app/rate").unwrap().parse(), Some(1));
    assert_eq!(queue(&store, "/app/job"), [second.key().clone()]);
    assert!(is_fenced(&store, &first) && !is_fenced(&store, &second));
}

#[test]
fn a_revert_restores_no_released_lock_and_keeps_the_directories_of_a_held_one() {
    let store = Store::in_memory();
    let released = acquire(&store, "/app/old/job");
    let good = store.set("/app/file", 1).unwrap().index();
    released.release().wait().unwrap();
    store.txn().remove("/app", |delete| delete.recursive()).set("/app/new/_note", "").commit().unwrap();
    let held = [acquire(&store, "/app/new/job"), acquire(&store, "/app/file/_job")];

    store.revert("/app", good).wait().unwrap();
    assert!(held.iter().all(Lock::is_held));
    assert!(store.get("/app/old").is_err() && store.get("/app/new/_note").is_err());
    assert!(store.revert("/app", good).wait().unwrap().is_empty());
    assert!(store.revert(held[0].key(), good).wait().unwrap().is_empty());
}

#[test]
fn a_revert_removes_a_ttl_that_an_update_has_added() {
    let store = Store::in_memory();
    let good = store.set("/app/port", 80).unwrap().index();
    store.put("/app/port").value(80).ttl(TTL).if_exists().send().unwrap();
    store.revert("/app", good).wait().unwrap();
    assert_eq!(store.get("/app/port").unwrap().deadline(), None);
}
