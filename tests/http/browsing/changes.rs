//! `/spinney/v1/changes`.

use serde_json::json;
use spinney::Store;
use spinney::http::{Limits, Server};

use super::Site;
use crate::harness::{manage, start};
use crate::support::http_client::Client;

#[test]
fn a_line_has_each_changed_key_once() {
    let site = Site::with(&["/old/a"]);
    let before = site.store.index();
    for key in ["/b", "/_a", "/b", "/b"] {
        site.store.set(key, 1).unwrap();
    }
    site.store.remove("/old").recursive().send().unwrap();
    let line = site.changes(before).next().unwrap();
    assert_eq!(line["keys"], json!(["/_a", "/b", "/old"]));
    assert_eq!((&line["index"], &line["has_leader"]), (&json!(site.store.index().get()), &json!(true)));
    assert_eq!(line["reset"], json!(null));
}

#[test]
fn a_stream_has_heartbeats_and_later_changes_and_is_no_watcher() {
    let site = Site::with(&["/a"]);
    let mut stream = site.changes(site.store.index());
    for _ in 0..2 {
        assert_eq!(stream.next().unwrap()["keys"], json!([]));
    }
    assert_eq!(site.store.status().watches.watchers, 0);
    site.store.set("/b", 1).unwrap();
    assert_eq!(stream.find(|line| line["keys"] != json!([])).unwrap()["keys"], json!(["/b"]));
}

#[test]
fn what_a_line_cannot_list_is_a_reset() {
    for (history, changes, name_bytes) in [(10, 11, 1), (5_000, 1_001, 1), (5_000, 100, 1_000)] {
        let site = Site::of(Store::builder().history(history).open().unwrap());
        let before = site.store.set("/first", 1).unwrap().index();
        for number in 0..changes {
            site.store.set(format!("/{number:0name_bytes$}"), 1).unwrap();
        }
        for after in [before.get(), u64::MAX] {
            let line = site.changes(after).next().unwrap();
            assert_eq!(
                (&line["reset"], &line["keys"]),
                (&json!(true), &json!([])),
                "{changes} after {after}"
            );
            assert_eq!(line["index"], site.store.index().get());
        }
    }
}

#[test]
fn a_stream_ends_as_soon_as_a_role_changes() {
    let mut site = Site::with(&[]);
    site.restrict(&["/a*", "/b*"]);
    let stream = site.changes(site.store.index());
    manage(site.address, "roles/app", json!({"role": "app", "revoke": {"kv": {"read": ["/a*"]}}}));

    // In its whole lifetime, a stream sends about 40 heartbeats.
    let lines = Vec::from_iter(stream);
    assert!(lines.len() < 20);
    assert_eq!(lines.last().unwrap()["auth_changed"], true);
}

#[test]
fn a_stream_counts_as_a_watch() {
    let mut limits = Limits::default();
    limits.waits = 0;
    let (_running, address) = start(Server::new(Store::in_memory()).limits(limits));
    assert_eq!(
        Client::new(address).unwrap().call("GET", "/spinney/v1/changes", None).unwrap().head.status,
        503
    );
}

#[test]
#[ignore = "long"]
fn a_stream_ends_so_that_permissions_are_checked_again() {
    let mut site = Site::with(&[]);
    site.restrict(&["/*"]);
    let stream = site.changes(site.store.index());
    manage(site.address, "users/amy", json!({"user": "amy", "password": "new"}));
    assert!(stream.take(200).count() < 200);
    assert_eq!(site.call("changes").0, 401);
}
