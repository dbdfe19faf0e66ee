//! A revert leaves leased keys to their processes, and no copy of a key gives a lock back.

use std::time::Duration;

use spinney::locks::Lock;
use spinney::{Error, Store};

use super::queue;
use crate::any_store;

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
    let store = any_store();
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
    let store = any_store();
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
    let store = any_store();
    let good = store.set("/app/port", 80).unwrap().index();
    store.put("/app/port").value(80).ttl(TTL).if_exists().send().unwrap();
    store.revert("/app", good).wait().unwrap();
    assert_eq!(store.get("/app/port").unwrap().deadline(), None);
}

#[test]
fn a_revert_leaves_registrations_and_leases_to_their_processes() {
    let store = any_store();
    let register = |key: &str| crate::support::register(&store, key, "starting", TTL);
    let [gone, changed] = ["/app/web/1", "/app/web/2"].map(register);
    let revoked = store.lease(TTL).wait().unwrap();
    let good = revoked.put("/app/sessions/7", "ann").wait().unwrap().index();
    drop(gone);
    revoked.revoke().wait().unwrap();

    changed.set("ready").wait().unwrap();
    let _new = register("/app/db/1");

    assert!(store.revert("/app", good).wait().unwrap().is_empty());
    let app = store.get("/app").unwrap();
    let files: Vec<_> = app.descendants().filter(|node| !node.is_dir()).collect();
    let files: Vec<_> = files.iter().map(|node| (node.key().as_str(), node.text().unwrap())).collect();
    assert_eq!(files, [("/app/db/1", "starting"), ("/app/web/2", "ready")]);
}

#[test]
fn a_copy_of_its_key_is_no_holder() {
    let store = any_store();
    let first = acquire(&store, "/job");
    let prepared = store.txn().check_held(&first).set("/result", "");
    let saved = store.get(first.key()).unwrap();
    store.set(first.key(), "something else").unwrap();
    assert!(matches!(prepared.commit(), Err(Error::CompareFailed { .. })));

    store.set(first.key(), saved.value()).unwrap();
    assert!(is_fenced(&store, &first) && !first.is_held());
    let second = store.lock("/job").try_acquire().wait().unwrap().expect("the copy blocks no contender");
    assert_eq!(store.election("/job").try_leader().unwrap().unwrap().token, second.token());
    assert!(is_fenced(&store, &first) && !is_fenced(&store, &second));
}
