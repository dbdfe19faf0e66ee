//! Subscriptions to a part of the settings.

use std::time::Duration;

use super::with_defaults;
use crate::any_store;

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
