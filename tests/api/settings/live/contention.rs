//! What other writers see while an update that has lost many races makes them wait.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use spinney::{Error, Store};

use crate::support::contended_update::{BlockedUpdate, contended_update};
use crate::support::wait_until;

#[test]
fn a_later_write_of_the_same_thread_does_not_overtake_a_delayed_write() {
    let store = Store::in_memory();
    let update = BlockedUpdate::start(&store);
    let first = store.txn().set("/app/a", 1).set("/other", 1).submit();
    let second = store.put("/other").value(2).submit();

    // Other threads are not delayed. A write that had passed would be done after this write.
    thread::scope(|scope| scope.spawn(|| store.set("/unrelated", 1)).join().unwrap().unwrap());
    assert!(!first.is_done() && !second.is_done());

    update.finish();
    first.wait().unwrap();
    second.wait().unwrap();
    assert_eq!(store.get("/other").unwrap().parse(), Some(2));
}

#[test]
fn blocking_and_guarded_writes_follow_a_delayed_write() {
    let store = Store::in_memory();
    let _guard = store.guard("/guarded", |_| Ok(())).wait().unwrap();
    for key in ["/other", "/guarded/a"] {
        let update = BlockedUpdate::start(&store);
        let first = store.put("/app/a").value(1).submit();
        let finishing = thread::spawn(|| update.finish());
        let second = store.set(key, 1).unwrap();
        assert!(first.wait().unwrap().index() < second.index(), "{key}");
        finishing.join().unwrap();
    }
}

#[test]
fn a_renewal_in_the_directory_is_not_delayed() {
    let store = Store::in_memory();
    let session = || store.put("/app/session").ttl(Duration::from_secs(3_600));
    session().value(1).send().unwrap();
    let update = BlockedUpdate::start(&store);
    session().refresh().submit().wait_timeout(Duration::from_secs(60)).unwrap().unwrap();
    update.finish();
}

#[test]
fn the_edit_can_write_only_outside_its_directory() {
    let store = Store::in_memory();
    let writer = store.clone();
    let update = contended_update(&store, move || {
        writer.set("/other", 1).unwrap();
        assert!(matches!(writer.set("/app/a", 1), Err(Error::InvalidRequest { .. })));
    });
    update.join().unwrap().unwrap();
    assert!(store.get("/other").is_ok() && store.get("/app/a").is_err());
}

#[test]
fn a_panic_in_the_edit_releases_the_delayed_writes() {
    let store = Store::in_memory();
    let writer = store.clone();
    let update = contended_update(&store, move || {
        thread::scope(|scope| drop(scope.spawn(|| writer.put("/app/a").value(1).submit())));
        panic!("a bug in the edit");
    });
    assert!(update.join().is_err());
    wait_until("the delayed write is applied", || store.get("/app/a").is_ok());
}

#[test]
fn a_closing_store_applies_the_delayed_writes() {
    let store = Store::in_memory();
    let _guard = store.guard("/guarded", |_| Ok(())).wait().unwrap();
    thread::scope(|scope| {
        let update = BlockedUpdate::start(&store);
        let delayed = store.put("/app/a").value(1).submit();
        scope.spawn(|| store.close());
        wait_until("the store closes", || store.put("/guarded/a").value(1).submit().is_done());

        update.finish();
        delayed.wait().unwrap();
    });
}

#[test]
fn slow_updates_finish_beside_a_writer_whose_writes_keep_their_order() {
    let store = crate::any_store();
    let app = store.settings::<BTreeMap<String, u32>>("/app").start().wait().unwrap();
    let increment = |app: &mut BTreeMap<String, u32>| {
        thread::sleep(Duration::from_millis(1));
        *app.entry("count".to_owned()).or_default() += 1;
    };
    thread::scope(|scope| {
        let updating = scope.spawn(|| (0..5).try_for_each(|_| app.update(increment).wait().map(drop)));
        while !updating.is_finished() {
            let writes = ["/app/a", "/other", "/app/b", "/other"].map(|key| store.put(key).value(1).submit());
            let indexes = writes.map(|write| write.wait().unwrap().index());
            assert!(indexes.is_sorted(), "{indexes:?}");
        }
        updating.join().unwrap().unwrap();
    });
    assert_eq!(app.load()["count"], 5);
}
