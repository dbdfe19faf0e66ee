//! A full tree or disk: etcd's error and its alarm, and the recovery.

use std::sync::Arc;

use serde_json::{Value, json};
use spinney::internals::open_on;
use spinney::internals::wal::SimulatedDisk;
use spinney::{Builder, Store};

use super::requests::{etcd_error, pair, range};
use crate::support::v3_client::{Client, Error, items};
use crate::support::{small_builder, wait_until};

fn no_space() -> Result<Value, Error> {
    etcd_error(8, "mvcc: database space exceeded")
}

/// Puts new keys until the store refuses one, and has the alarm.
fn fill(client: &Client) {
    let mut names = (0..).map(|n| format!("/n/{n}"));
    wait_until("a put is refused, and the alarm begins", || {
        let put = client.call("kv/put", pair(names.next().unwrap(), &"v".repeat(2_000)));
        put == no_space() && !alarms(client).is_empty()
    });
}

fn alarms(client: &Client) -> Vec<Value> {
    items(&client.call("maintenance/alarm", json!({})).unwrap()["alarms"]).to_vec()
}

/// Deletes all keys, and waits until the store accepts data and has no alarm.
fn empty(client: &Client) {
    wait_until("a deletion is accepted", || client.call("kv/deleterange", range("\0", "\0")).is_ok());
    wait_until("a put is accepted", || client.call("kv/put", pair("a", "1")).is_ok());
    wait_until("the alarm ends", || alarms(client).is_empty());
}

#[test]
fn a_full_tree_has_the_error_and_the_alarm_of_etcd() {
    let (store, _running, address) = super::serve_store(Store::builder().tree_bytes(64 << 10));
    let id = store.status().member.get();
    for client in Client::both(address) {
        fill(&client);
        assert_eq!(client.call("lease/grant", json!({"TTL": 60})), no_space());
        assert_eq!(alarms(&client), [json!({"memberID": id.to_string(), "alarm": "NOSPACE"})]);
        assert!(client.call("maintenance/alarm", json!({"alarm": "CORRUPT"})).unwrap()["alarms"].is_null());
        let errors = || client.call("maintenance/status", json!({})).unwrap()["errors"].take();
        assert_eq!(errors(), json!([format!("memberID:{id} alarm:NOSPACE ")]));

        // Disarming succeeds, but the alarm lasts as long as its cause.
        let disarm = json!({"action": "DEACTIVATE", "memberID": id, "alarm": "NOSPACE"});
        assert!(client.call("maintenance/alarm", disarm).unwrap()["alarms"].is_null());
        assert_eq!(alarms(&client).len(), 1);

        empty(&client);
        assert!(errors().is_null());
    }
}

fn fill_and_free_the_disk(builder: Builder) {
    let disk = SimulatedDisk::new();
    let store = open_on(Arc::new(disk.clone()), builder).unwrap();
    wait_until("v3 is enabled", || store.enable_v3().is_ok());
    let (_running, address) = crate::harness::serve(&store);
    let client = Client::grpc(address);
    wait_until("a first put", || client.call("kv/put", pair("a", "1")).is_ok());
    disk.set_capacity(Some(0));
    fill(&client);
    assert!(client.all_keys().contains(&"a".to_owned()), "reads go on");
    disk.set_capacity(None);
    empty(&client);
}

#[test]
fn a_full_disk_has_them_without_a_cluster() {
    fill_and_free_the_disk(small_builder());
}

#[cfg(feature = "cluster")]
#[test]
fn a_full_disk_has_them_in_a_cluster() {
    let address = crate::support::addresses::free_addresses(1)[0].to_string();
    fill_and_free_the_disk(small_builder().member("n1").listen(&address).peers([("n1", &address)]));
}
