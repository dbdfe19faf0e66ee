//! Large revisions and long ranges: how they are sent, and that their readers do not harm other clients.

use std::net::SocketAddr;

use serde_json::{Value, json};
use spinney::Store;

use super::requests::{by_both, keys_of, merged, pair, range, revision};
use super::watch::next;
use super::{serve, serve_store, serve_with};
use crate::buffers::reserved_bytes;
use crate::support::v3_client::{Client, Stream, b64, items, number, text};
use crate::support::{http_client, wait_until};

/// Returns a request to watch the keys below `/d`, unless `options` name other keys.
fn create_request(options: Value) -> Value {
    json!({"create_request": merged(range("/d/", "/d0"), options)})
}

fn watch(client: &Client, options: Value) -> Stream {
    let mut stream = client.stream("watch");
    stream.send(create_request(options));
    assert_eq!(next(&mut stream)["created"], true);
    stream
}

/// Starts a JSON stream on a connection from which the test reads single chunks.
fn open_chunked(address: SocketAddr, path: &str, body: &str) -> http_client::Client {
    let mut connection = http_client::Client::new(address).unwrap();
    connection.send("POST", path, &[], Some(body.as_bytes())).unwrap();
    assert_eq!(connection.head().unwrap().status, 200);
    connection
}

fn next_chunk(connection: &mut http_client::Client) -> Value {
    serde_json::from_slice(&connection.chunk().unwrap().unwrap()).expect("a chunk is exactly one message")
}

#[test]
fn each_chunk_of_a_json_stream_is_one_message() {
    let (store, _running, address) = serve();
    for length in [1, 300_000] {
        let value = "v".repeat(length);
        let at = Client::grpc(address).put_key("/d/a", &value);

        let request = create_request(json!({"start_revision": at}));
        let mut watch = open_chunked(address, "/v3/watch", &request.to_string());
        assert_eq!(next_chunk(&mut watch)["result"]["created"], true);
        assert!(text(&next_chunk(&mut watch)["result"]["events"][0]["kv"]["value"]) == value);

        let mut observer =
            open_chunked(address, "/v3/election/observe", &json!({"name": b64("/d")}).to_string());
        assert!(text(&next_chunk(&mut observer)["result"]["kv"]["value"]) == value);
        store.delete("/d/a").unwrap();
    }

    // An error that follows a message at once gets a chunk of its own, too.
    let mut watch = open_chunked(address, "/v3/watch", &format!("{}?", create_request(json!({}))));
    assert_eq!(next_chunk(&mut watch)["result"]["created"], true);
    assert!(next_chunk(&mut watch)["error"].is_object());
}

#[test]
fn each_watch_gets_its_own_view_of_a_large_revision_with_or_without_buffers() {
    for buffer_bytes in [0, 256 << 20] {
        let (store, _running, address) = serve_with(|limits| limits.buffer_bytes = buffer_bytes);
        // The lengths cover each padding of base64, in values that are copied whole and in parts.
        let values = [0, 1, 12_288, 12_289, 20_000, 150_000].map(|length| "v".repeat(length));
        for (position, value) in values.iter().enumerate() {
            store.set(format!("/d/{position}"), &**value).unwrap();
        }
        let deletion = json!({"request_delete_range": range("/d/0", "/d/9")});
        let txn = json!({"success": [deletion, {"request_put": pair("/d/new", &values[4])}]});
        let at = revision(&Client::grpc(address).call("kv/txn", txn).unwrap());

        for client in Client::both(address) {
            let previous_values = |options: Value| -> Vec<String> {
                let id = options["watch_id"].as_i64().unwrap_or(0);
                let response = next(&mut watch(&client, merged(json!({"start_revision": at}), options)));
                assert_eq!((number(&response["watch_id"]), revision(&response)), (id, at));
                items(&response["events"]).iter().map(|event| text(&event["prev_kv"]["value"])).collect()
            };
            assert!(previous_values(json!({})) == [""; 7]);
            assert!(previous_values(json!({"filters": ["NODELETE"]})) == [""]);
            assert!(previous_values(json!({"filters": ["NOPUT"]})) == [""; 6]);

            let deletions = json!({"filters": ["NOPUT"], "prev_kv": true});
            assert!(previous_values(deletions.clone()) == values);
            assert!(previous_values(merged(deletions.clone(), json!({"watch_id": 7}))) == values);
            assert!(
                previous_values(merged(deletions, json!({"watch_id": 7, "key": b64("/d/4")}))) == values[4..]
            );
        }
    }
}

#[test]
fn watchers_that_do_not_read_share_one_buffer_and_block_no_range() {
    // The deletion is larger than the client's window. It fits into the buffers only in the second case.
    for (buffer_bytes, expected) in [(4 << 20, 0..1), (256 << 20, 3_000_000..3_100_000)] {
        let (store, _running, address) = serve_with(|limits| limits.buffer_bytes = buffer_bytes);
        for key in ["/d/a", "/d/b", "/d/c"] {
            store.set(key, "v".repeat(1_000_000)).unwrap();
        }
        store.set("/other", "v".repeat(80_000)).unwrap();
        let mut streams =
            [1, 2, 3, 4].map(|id| watch(&Client::grpc(address), json!({"prev_kv": true, "watch_id": id})));

        store.remove("/d").recursive().send().unwrap();
        assert_eq!(items(&next(&mut streams[3])["events"]).len(), 3);
        assert!(expected.contains(&reserved_bytes(address)));
        assert_eq!(Client::grpc(address).all_keys(), ["/other"]);
    }
}

#[test]
fn the_memory_of_a_large_event_is_released_even_if_no_other_follows() {
    let (store, _running, address) = serve();
    let client = Client::grpc(address);
    let mut stream = watch(&client, json!({}));

    // The second round checks that the release also works after the server was idle.
    for _ in 0..2 {
        store.set("/d/a", "v".repeat(100_000)).unwrap();
        assert_eq!(items(&next(&mut stream)["events"]).len(), 1);
        wait_until("the buffer is released", || reserved_bytes(address) == 0);
    }
}

#[test]
fn a_deletion_larger_than_the_history_stays_in_it_with_its_neighbours() {
    let deletions: [fn(&Store, &Client); 3] = [
        |_, client| drop(client.call("kv/deleterange", range("/d/", "/d0")).unwrap()),
        |_, client| drop(client.call("lease/revoke", json!({"ID": 1})).unwrap()),
        |store, _| drop(store.remove("/d").recursive().send().unwrap()),
    ];
    let (store, _running, address) = serve_store(Store::builder().history_bytes(10_000));
    let client = Client::grpc(address);
    let value = "v".repeat(1_000);

    for (lease, delete) in [0, 1, 0].into_iter().zip(deletions) {
        if lease != 0 {
            client.grant(lease);
        }
        for position in 0..20 {
            client
                .call("kv/put", merged(pair(format!("/d/{position}"), &value), json!({"lease": lease})))
                .unwrap();
        }
        let before = client.put_key("/other", "before");
        delete(&store, &client);
        client.put_key("/other", "after");

        let options = merged(range("/", "0"), json!({"start_revision": before}));
        assert_eq!(items(&next(&mut watch(&client, options.clone()))["events"]).len(), 22);

        // New values still push it out.
        client.put_key("/large", &value.repeat(10));
        assert_eq!(next(&mut watch(&client, options))["canceled"], true);
    }
}

#[test]
fn pages_at_a_fixed_revision_ignore_later_writes() {
    by_both(|store, client| {
        let keys: Vec<_> = (0..600).map(|position| format!("/d/{position:03}/key")).collect();
        for key in &keys {
            store.set(key, "old").unwrap();
        }
        let at = client.put_key("/other", "");

        let mut start = "/d/".to_owned();
        for (page, expected) in keys.chunks(100).enumerate() {
            let request = merged(range(&start, "/d0"), json!({"revision": at, "limit": 100}));
            let response = client.call("kv/range", request).unwrap();
            assert_eq!(keys_of(&response["kvs"]), expected);
            assert_eq!(number(&response["count"]), 600 - 100 * page as i64);
            assert_eq!(response["more"] == true, page < 5);

            start = format!("{}\0", expected[99]);
            client.call("kv/deleterange", range("/d/150", "/d/550")).unwrap();
            client.put_key(&format!("/d/599/{page}"), "new");
        }
    });
}

#[test]
fn a_count_from_the_middle_of_a_transaction_is_not_reused() {
    let (_store, _running, address) = serve();
    let client = Client::grpc(address);
    let page = merged(range("a", "z"), json!({"limit": 1}));
    let put = |key| json!({"request_put": pair(key, "")});

    let operations = [put("a"), put("b"), put("c"), json!({"request_range": page}), put("d")];
    client.call("kv/txn", json!({"success": operations})).unwrap();
    assert_eq!(number(&client.call("kv/range", page).unwrap()["count"]), 4);
}
