//! Short forms of the requests that the tests of several services send.

use serde_json::{Value, json};

use crate::support::v3_client::{Client, Error, b64, items, number, text};

/// Runs `test` by gRPC and by JSON, each time with a new store.
pub(super) fn by_both(test: impl Fn(&spinney::Store, &Client)) {
    for connect in [Client::grpc, Client::json] {
        let (store, _running, address) = super::serve();
        test(&store, &connect(address));
    }
}

/// Returns the fields of both objects.
pub(super) fn merged(mut object: Value, more: Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

pub(super) fn key(key: impl AsRef<[u8]>) -> Value {
    json!({"key": b64(key)})
}

pub(super) fn range(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Value {
    json!({"key": b64(key), "range_end": b64(end)})
}

pub(super) fn pair(key: impl AsRef<[u8]>, value: &str) -> Value {
    json!({"key": b64(key), "value": b64(value)})
}

pub(super) fn revision(response: &Value) -> i64 {
    number(&response["header"]["revision"])
}

pub(super) fn keys_of(list: &Value) -> Vec<String> {
    items(list).iter().map(|item| text(&item["key"])).collect()
}

/// Returns an error of etcd's package `rpctypes`.
pub(super) fn etcd_error(code: u64, text: &str) -> Result<Value, Error> {
    Err(Error { code, message: format!("etcdserver: {text}") })
}

impl Client {
    /// Puts a key, and returns the revision.
    pub(super) fn put_key(&self, key: &str, value: &str) -> i64 {
        revision(&self.call("kv/put", pair(key, value)).unwrap())
    }

    pub(super) fn all_keys(&self) -> Vec<String> {
        keys_of(&self.call("kv/range", range("\0", "\0")).unwrap()["kvs"])
    }

    /// Grants a lease that outlasts each test.
    pub(super) fn grant(&self, id: i64) {
        self.call("lease/grant", json!({"ID": id, "TTL": 3_600})).unwrap();
    }
}
