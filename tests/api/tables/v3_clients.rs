//! A table beside clients of etcd's v3 API.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spinney::http::Server;
use spinney::{Error, Store};

use super::{Counter, DIR, HOUR, counter, increment};
use crate::support::addresses::listener;
use crate::support::v3;
use crate::support::v3_client::{Client, b64, items, number, text};

#[test]
fn a_watcher_sees_one_revision_per_write_and_no_deletion_of_a_field_that_stays() {
    let store = v3::open(Store::builder());
    let server = Server::new(store.clone()).listen(listener()).start().unwrap();
    let client = Client::grpc(server.addresses()[0]);
    let mut stream = client.stream("watch");
    stream.send(json!({"create_request": {"key": b64("/routes/"), "range_end": b64("/routes0")}}));
    assert_eq!(stream.next().unwrap().unwrap()["created"], true);

    let mut revision = v3::revision(&store);
    let mut next_events = || {
        revision += 1;
        let describe = |event: &Value| {
            let kv = &event["kv"];
            assert_eq!(number(&kv["mod_revision"]), revision);
            let value = if event["type"] == "DELETE" { "deleted".to_owned() } else { text(&kv["value"]) };
            format!("{} {value}", text(&kv["key"]))
        };
        let mut events =
            Vec::from_iter(items(&stream.next().unwrap().unwrap()["events"]).iter().map(describe));
        events.sort();
        events
    };

    let table = store.table(DIR).unwrap();
    for name in ["a", "", "..", "_x", "/api/v1", "_%value", "~", "\0"] {
        let key = table.key(name).unwrap();
        table.insert(name, &Counter { count: 1, note: Some("new".into()) }).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count 1"), format!("{key}/note new")]);
        table.insert(name, &counter(2)).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count 2"), format!("{key}/note deleted")]);
        table.update(name, increment).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count 3")]);
        let expiring = table.with_ttl(HOUR);
        expiring.insert(name, &counter(4)).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count 4")]);
        expiring.update(name, increment).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count 5")]);
        table.remove(name).wait().unwrap();
        assert_eq!(next_events(), [format!("{key}/count deleted")]);
    }
}

#[test]
fn insert_detaches_a_lease_and_update_refuses_to() {
    let store = v3::open(Store::builder());
    v3::run(&store, v3::grant(1));
    v3::write(&store, v3::put_with_lease("/routes/a%2Fb/count", "1", 1));

    let table = store.table(DIR).unwrap();
    assert_eq!(table.get("a/b").unwrap(), Some(counter(1)));
    assert!(matches!(table.update("a/b", increment).wait(), Err(Error::Refused { .. })));
    assert!(matches!(table.with_ttl(HOUR).update("a/b", increment).wait(), Err(Error::Refused { .. })));

    table.insert("a/b", &counter(2)).wait().unwrap();
    v3::run(&store, v3::revoke(1));
    assert_eq!(table.get("a/b").unwrap(), Some(counter(2)));
}

#[test]
fn a_delete_or_a_revocation_leaves_no_entry_with_default_values() {
    let store = v3::open(Store::builder());
    let table = store.table::<BTreeMap<String, u32>>(DIR).unwrap();
    let names = || Vec::from_iter(table.iter().unwrap().map(|entry| entry.unwrap().0));
    table.insert("deleted", &[("count".to_owned(), 1)].into()).wait().unwrap();
    table.insert("inserted", &BTreeMap::new()).wait().unwrap();
    v3::run(&store, v3::grant(1));
    for name in ["inserted", "leased"] {
        v3::write(&store, v3::put_with_lease(format!("{DIR}/{name}/count"), "1", 1));
    }

    v3::write(&store, v3::delete("/routes/deleted/count"));
    assert_eq!(names(), ["inserted", "leased"]);
    v3::run(&store, v3::revoke(1));
    assert_eq!(names(), ["inserted"]);
}
