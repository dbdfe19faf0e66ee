//! Settings report their version again after the store has refused the report.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::{Error, Store};

use crate::support::wait_until;

#[test]
fn applied_returns_after_the_queue_was_full() {
    let store = Store::builder().queue_bytes(1 << 16).open().unwrap();
    let running = store.settings::<BTreeMap<String, u32>>("/app").start().wait().unwrap();
    let (release, released) = crossbeam_channel::bounded::<()>(0);
    let slow_check = move |_: Option<&_>| {
        let _ = released.recv();
        Ok(())
    };
    let _guard = store.guard("/import", slow_check).wait().unwrap();
    let import = store.put("/import/a").value(vec![0; 100_000]).submit();
    assert!(matches!(store.put("/b").value(1).submit().wait(), Err(Error::Busy)));

    let index = store.set("/app/rate", 5).unwrap().index();
    // `problem` takes the lock under which the record is submitted.
    wait_until("the edit is active", || running.load().index() >= index && running.problem().is_none());
    drop(release);
    import.wait().unwrap();
    assert!(running.applied(index).wait_timeout(Duration::from_secs(60)).unwrap().is_some());
}

#[test]
fn applied_returns_after_the_tree_was_full_at_the_start() {
    let store = Store::builder().tree_bytes(1 << 20).open().unwrap();
    let index = store.set("/app/rate", 5).unwrap().index();
    assert!((0..1_000).any(|n| store.set(format!("/import/{n}"), vec![0; 10_000]).is_err()));
    let app = store.settings::<BTreeMap<String, u32>>("/app").start().wait().unwrap();

    store.remove("/import").recursive().send().unwrap();
    wait_until("the member has reported", || app.members().unwrap().len() == 1);
    assert!(app.applied(index).wait_timeout(Duration::from_secs(60)).unwrap().is_some());
}
