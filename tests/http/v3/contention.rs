//! Clients that compete with the closures of their server's store, which cannot predict their writes.

use std::thread;

use serde_json::json;
use spinney::Store;

use super::requests::{key, pair};
use crate::support::directory;
use crate::support::v3_client::{Client, b64, text};

const COUNTER: &str = "/counts/hot";

/// Adds one to the counter by a compare-and-swap. Returns false if another writer came first.
fn try_to_add_one(client: &Client) -> bool {
    let current = &client.call("kv/range", key(COUNTER)).unwrap()["kvs"][0];
    let next = text(&current["value"]).parse::<u32>().unwrap() + 1;
    let request = json!({
        "compare": [{"key": b64(COUNTER), "target": "MOD", "mod_revision": current["mod_revision"]}],
        "success": [{"request_put": pair(COUNTER, &next.to_string())}],
    });
    client.call("kv/txn", request).unwrap()["succeeded"] == true
}

#[test]
fn a_client_and_closures_lose_none_of_their_increments() {
    const THREADS: u32 = 4;
    const INCREMENTS: u32 = 50;
    // Each race that the client loses is the increment of a closure.
    const TRIES_MAX: u32 = (THREADS + 1) * INCREMENTS;

    let dir = directory();
    let (store, _running, address) = super::serve_store(Store::builder().dir(dir.path()));
    let table = store.table::<u32>("/counts").unwrap();
    table.insert("hot", &0).wait().unwrap();

    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for _ in 0..INCREMENTS {
                    table.update("hot", |count| *count = count.map(|count| count + 1)).wait().unwrap();
                }
            });
        }
        let client = Client::grpc(address);
        let successes = (0..TRIES_MAX).filter(|_| try_to_add_one(&client)).take(INCREMENTS as usize);
        assert_eq!(successes.count(), INCREMENTS as usize);
    });
    assert_eq!(table.get("hot").unwrap(), Some((THREADS + 1) * INCREMENTS));
}
