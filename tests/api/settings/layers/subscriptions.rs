//! `keep_open`, and subscriptions to a part of the settings.

use std::time::Duration;

use spinney::Store;

use super::{assert_contains, with_defaults};
use crate::any_store;
use crate::support::wait_until;

#[test]
fn a_closed_store_is_a_problem() {
    let app = with_defaults(&Store::in_memory()).start().wait().unwrap();
    assert_contains(app.problem().unwrap(), "call `keep_open`");
    assert_eq!(app.problems().recv(), None);
}

#[test]
fn with_keep_open_the_store_closes_with_the_last_subscription() {
    let store = Store::in_memory();
    let weak = store.downgrade();
    let app = with_defaults(&store).keep_open().start().wait().unwrap();
    drop(store);
    assert_eq!(app.problem(), None);

    let mut updates = app.updates_of(|app| app.workers).into_iter();
    drop(app);
    weak.upgrade().unwrap().set("/app/workers", 3).unwrap();
    assert!(updates.any(|app| app.workers == 3));
    drop(updates);
    assert!(weak.upgrade().is_none());
}

#[test]
fn a_shutdown_ends_settings_that_keep_the_store_open() {
    let store = Store::in_memory();
    let app = with_defaults(&store).keep_open().start().wait().unwrap();
    store.shutdown().wait().unwrap();
    wait_until("the closed store is reported", || app.problem().is_some());
    assert_eq!(app.updates().into_iter().count(), 1);
}

#[test]
fn a_subscription_yields_only_changes_of_its_part() {
    let store = any_store();
    let app = with_defaults(&store).start().wait().unwrap();
    let inner = app.clone();
    // `problem` takes the lock of the settings, so this would hang if `part` ran under that lock.
    let mut ports = app.updates_of(move |app| (app.net.port, inner.problem()));
    assert_eq!(ports.recv().unwrap().net.port, 80);

    app.update(|app| app.workers = 3).wait().unwrap();
    app.update(|app| app.net.port = 81).wait().unwrap();
    app.update(|app| app.net.port = 80).wait().unwrap();
    assert!(ports.recv_timeout(Duration::ZERO).is_err());

    store.set("/app/workers", 4).unwrap();
    store.set("/app/net/port", 82).unwrap();
    let next = ports.recv().unwrap();
    assert_eq!((next.net.port, next.workers, app.load().net.port), (82, 4, 82));
}
