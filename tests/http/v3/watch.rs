//! The Watch service, and the history that it shares with reads at earlier revisions.

use std::time::Duration;

use serde_json::{Value, json};
use spinney::Store;

use super::requests::revision;
use super::{serve, serve_store, serve_with};
use crate::harness::manage;
use crate::support::v3_client::{Client, Stream, b64, number, text};

pub(super) fn next(stream: &mut Stream) -> Value {
    stream.next().unwrap().expect("the stream goes on")
}

/// Requests a watch of all keys, unless `options` have a key, and returns the response.
fn create(stream: &mut Stream, mut options: Value) -> Value {
    if options["key"].is_null() {
        (options["key"], options["range_end"]) = (b64([0]).into(), b64([0]).into());
    }
    stream.send(json!({"create_request": options}));
    let response = next(stream);
    assert_eq!(response["created"], true, "{response}");
    response
}

fn watch(client: &Client, options: Value) -> Stream {
    let mut stream = client.stream("watch");
    assert!(create(&mut stream, options)["canceled"].is_null());
    stream
}

/// Shows each event as `revision key=value`, or `revision -key`, with the previous value in brackets.
fn show(response: &Value) -> Vec<String> {
    let show = |event: &Value| {
        let (kv, previous) = (&event["kv"], event.get("prev_kv"));
        let previous = previous.map_or_else(String::new, |kv| format!(" ({})", text(&kv["value"])));
        match (number(&kv["mod_revision"]), text(&kv["key"])) {
            (revision, key) if event["type"] == "DELETE" => format!("{revision} -{key}{previous}"),
            (revision, key) => format!("{revision} {key}={}{previous}", text(&kv["value"])),
        }
    };
    response["events"].as_array().into_iter().flatten().map(show).collect()
}

/// Requests progress, and returns the events that come before the response.
fn events(stream: &mut Stream) -> Vec<String> {
    stream.send(json!({"progress_request": {}}));
    let responses = std::iter::repeat_with(|| next(stream));
    let before = responses.take_while(|response| number(&response["watch_id"]) != -1);
    before
        .inspect(|response| assert!(response["canceled"].is_null(), "{response}"))
        .flat_map(|one| show(&one))
        .collect()
}

/// Returns the `compact_revision` with which a watch from `start` ends.
fn floor(client: &Client, start: i64) -> i64 {
    let response = next(&mut watch(client, json!({"start_revision": start})));
    assert_eq!(response["canceled"], true, "{response}");
    number(&response["compact_revision"])
}

/// Returns all keys at `revision` as `key=value`, or the message of the error.
fn keys_at(client: &Client, revision: i64) -> Result<String, String> {
    let request = json!({"key": b64([0]), "range_end": b64([0]), "revision": revision});
    let response = client.call("kv/range", request).map_err(|error| error.message)?;
    let show = |kv: &Value| format!("{}={}", text(&kv["key"]), text(&kv["value"]));
    Ok(response["kvs"].as_array().into_iter().flatten().map(show).collect::<Vec<_>>().join(" "))
}

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

#[test]
fn a_watch_goes_on_after_the_client_closes_its_side() {
    let (store, _running, address) = serve();
    for client in Client::both(address) {
        let mut stream = watch(&client, json!({"key": b64("/a"), "prev_kv": true}));
        stream.close();
        client.put_key("/other", "0");
        let at = client.put_key("/a", "1");
        let response = next(&mut stream);
        assert_eq!((show(&response), revision(&response)), (vec![format!("{at} /a=1")], at));
        assert_ne!(response["header"]["cluster_id"], Value::Null);
        store.delete("/a").unwrap();
        assert_eq!(show(&next(&mut stream)), [format!("{} -/a (1)", at + 1)]);
    }
}

#[test]
fn watches_have_ids_and_refusals_as_in_etcd() {
    let (_store, _running, address) = serve();
    for client in Client::both(address) {
        let mut stream = client.stream("watch");
        let mut response = |options| {
            let response = create(&mut stream, options);
            (number(&response["watch_id"]), response["cancel_reason"].as_str().unwrap_or_default().to_owned())
        };
        assert_eq!([1, 0, 0, -5].map(|id| response(json!({"watch_id": id})).0), [1, 0, 2, -5]);
        assert_eq!(
            response(json!({"watch_id": 2})),
            (-1, "mvcc: duplicate watch ID provided on the WatchStream".into())
        );
        assert_eq!(
            response(json!({"key": b64("a"), "range_end": b64("a")})),
            (-1, "mvcc: watcher range is empty".into())
        );
        [9, 0, 1, -5].into_iter().for_each(|id| stream.send(json!({"cancel_request": {"watch_id": id}})));
        for id in [0, 1, -5] {
            let response = next(&mut stream);
            assert_eq!((number(&response["watch_id"]), &response["canceled"]), (id, &json!(true)));
        }
        let at = client.put_key("a", "1");
        assert_eq!(events(&mut stream), [format!("{at} a=1")]);
    }
}

#[test]
fn a_transaction_of_the_library_has_one_event_for_each_key() {
    let (store, _running, address) = serve();
    store.txn().set("/twice", "0").set("/anew", "0").commit().unwrap();
    let txn = store.txn().set("/twice", "1").delete("/anew").set("/brief", "1");
    txn.set("/anew", "2").delete("/brief").set("/twice", "3").commit().unwrap();
    let client = Client::grpc(address);
    let mut stream = watch(&client, json!({"start_revision": 3, "prev_kv": true}));
    assert_eq!(events(&mut stream), ["3 /twice=3 (0)", "3 /anew=2 (0)"]);
    assert_eq!(keys_at(&client, 2).unwrap(), "/anew=0 /twice=0");
}

#[test]
fn events_have_the_order_of_the_operations_and_moves_have_none() {
    let (_store, _running, address) = serve();
    let client = Client::grpc(address);
    client.put_key("/a", "0");
    let mut stream = watch(&client, json!({"prev_kv": true}));
    let puts = ["/a/b", "/c", "/a"].map(|key| json!({"request_put": {"key": b64(key), "value": b64("1")}}));
    client.call("kv/txn", json!({"success": puts})).unwrap();
    client.call("kv/deleterange", json!({"key": b64("/a/b")})).unwrap();
    assert_eq!(events(&mut stream), ["3 /a/b=1", "3 /c=1", "3 /a=1 (0)", "4 -/a/b (1)"]);
    let mut deletions = watch(&client, json!({"start_revision": 1, "filters": ["NOPUT"]}));
    assert_eq!(events(&mut deletions), ["4 -/a/b"]);
}

#[test]
fn a_renewal_has_no_event_and_an_expiry_is_a_deletion() {
    let (store, _running, address) = serve();
    let mut stream = watch(&Client::grpc(address), json!({}));
    store.put("/a").value("1").ttl(Duration::from_secs(600)).send().unwrap();
    assert_eq!(events(&mut stream), ["2 /a=1"]);
    store.put("/a").refresh().ttl(Duration::from_millis(1)).send().unwrap();
    assert_eq!(show(&next(&mut stream)), ["3 -/a"]);
}

#[test]
fn renewals_of_a_lease_take_no_space_in_the_history() {
    let (_store, _running, address) = serve_store(Store::builder().history(3));
    let client = Client::grpc(address);
    ["1", "2"].into_iter().for_each(|value| _ = client.put_key("a", value));
    client.grant(1);
    (0..10).for_each(|_| drop(client.call("lease/keepalive", json!({"ID": 1})).unwrap()));
    assert_eq!(events(&mut watch(&client, json!({"start_revision": 2}))), ["2 a=1", "3 a=2"]);
}

#[test]
fn the_keys_of_a_removed_directory_outlast_a_restart() {
    for has_snapshot in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        store.set("/d/a/x", "1").unwrap();
        store.enable_v3().unwrap();
        store.txn().set("/d/a0", "2").set("/d/a-b", "3").set("/e", "4").commit().unwrap();
        store.remove("/d").recursive().send().unwrap();
        if has_snapshot {
            store.snapshot().unwrap();
        }
        store.close();

        let (_store, _running, address) = serve_store(Store::builder().dir(directory.path()));
        let client = Client::grpc(address);
        let mut stream = watch(&client, json!({"start_revision": 1, "prev_kv": true, "filters": ["NOPUT"]}));
        assert_eq!(events(&mut stream), ["3 -/d/a-b (3)", "3 -/d/a/x (1)", "3 -/d/a0 (2)"]);
        let expected = ["/d/a/x=1", "/d/a-b=3 /d/a/x=1 /d/a0=2 /e=4", "/e=4"];
        assert_eq!([1, 2, 3].map(|at| keys_at(&client, at).unwrap()), expected);
        assert_eq!(
            keys_at(&client, 4).unwrap_err(),
            "etcdserver: mvcc: required revision is a future revision"
        );
    }
}

#[test]
fn the_newest_revision_stays_whatever_its_size() {
    let directory = tempfile::tempdir().unwrap();
    let builder = || Store::builder().dir(directory.path()).history(0).history_bytes(0);
    // The revision spans several parts of the snapshot.
    let value = "v".repeat(70_000);
    for is_first_start in [true, false] {
        let (store, _running, address) = serve_store(builder());
        if is_first_start {
            store.set("/old", "0").unwrap();
            store.txn().set("/a", &*value).set("/b", &*value).commit().unwrap();
        }
        let client = Client::grpc(address);
        let found = events(&mut watch(&client, json!({"start_revision": 3})));
        assert!(found == [format!("3 /a={value}"), format!("3 /b={value}")]);
        assert_eq!((floor(&client, 2), keys_at(&client, 2)), (3, Err(COMPACTED.into())));
        store.snapshot().unwrap();
        store.close();
    }
}

#[test]
fn a_compaction_ends_only_later_watches_below_it() {
    let (_store, _running, address) = serve();
    let client = Client::grpc(address);
    let mut earlier = watch(&client, json!({"prev_kv": true}));
    assert_eq!(["1", "2", "3"].map(|value| client.put_key("a", value)), [2, 3, 4]);
    client.call("kv/compaction", json!({"revision": 3})).unwrap();
    assert_eq!(events(&mut earlier), ["2 a=1", "3 a=2 (1)", "4 a=3 (2)"]);
    assert_eq!([2, -1].map(|start| floor(&client, start)), [3, 3]);
    assert_eq!(
        events(&mut watch(&client, json!({"start_revision": 3, "prev_kv": true}))),
        ["3 a=2", "4 a=3 (2)"]
    );
    assert_eq!([2, 3].map(|at| keys_at(&client, at)), [Err(COMPACTED.into()), Ok("a=2".into())]);
}

#[test]
fn an_idle_watch_outlives_the_history() {
    let (store, _running, address) = serve_store(Store::builder().history(3));
    let client = Client::grpc(address);
    let mut stream = watch(&client, json!({"key": b64("/quiet")}));
    assert!(events(&mut stream).is_empty());
    (0..10).for_each(|value| drop(store.set("/busy", value).unwrap()));
    store.set("/quiet", "1").unwrap();
    assert_eq!(show(&next(&mut stream)), ["12 /quiet=1"]);
    assert_eq!(floor(&client, 9), 10);
}

#[test]
fn progress_waits_for_a_watch_that_catches_up() {
    let (store, _running, address) = serve();
    // This takes more than one batch, and more than the history of the library has.
    (0..2_500)
        .for_each(|value| drop(store.set(if value % 500 == 499 { "/a" } else { "/b" }, value).unwrap()));
    let mut stream = Client::json(address).stream("watch");
    let create = json!({"create_request": {"key": b64("/a"), "start_revision": 1}});
    stream.send_bytes(format!("{create}{}", json!({"progress_request": {}})));
    let responses = std::iter::repeat_with(|| next(&mut stream));
    let before = responses.take_while(|response| number(&response["watch_id"]) != -1);
    assert_eq!(before.flat_map(|response| show(&response)).count(), 5);
    assert_eq!(keys_at(&Client::json(address), 501).unwrap(), "/a=499 /b=498");
    let event = store.watch("/a").since(1).start().unwrap().recv().unwrap();
    assert!(event.change().is_none(), "the history of the library keeps its length");
}

#[test]
fn a_large_revision_is_whole_unless_the_client_takes_fragments() {
    let (store, _running, address) = serve();
    let value = "v".repeat(400_000);
    ["/d/a", "/d/b", "/d/c"].into_iter().for_each(|key| drop(store.set(key, &*value).unwrap()));
    store.remove("/d").recursive().send().unwrap();
    let shapes = |fragment: bool, count: usize| {
        let options = json!({"start_revision": 2, "prev_kv": true, "fragment": fragment});
        let mut stream = watch(&Client::grpc(address), options);
        let shape =
            |one: Value| (revision(&one), one["events"].as_array().unwrap().len(), one["fragment"] == true);
        (0..count).map(|_| shape(next(&mut stream))).collect::<Vec<_>>()
    };
    assert_eq!(shapes(false, 3), [(3, 2, false), (4, 1, false), (5, 3, false)]);
    assert_eq!(shapes(true, 4), [(3, 2, false), (4, 1, false), (5, 2, true), (5, 1, false)]);
}

#[test]
fn a_client_that_stops_reading_delays_no_writer_and_learns_what_it_has_missed() {
    let (store, _running, address) = serve_store(Store::builder().history(4));
    let mut stream = watch(&Client::grpc(address), json!({}));
    // This is more than the buffers of HTTP/2 hold.
    let value = "v".repeat(100_000);
    (0..300).for_each(|_| drop(store.set("/a", &*value).unwrap()));
    let mut expected = 2;
    let last = loop {
        let response = next(&mut stream);
        let Some(events) = response["events"].as_array() else { break response };
        for event in events {
            assert_eq!(number(&event["kv"]["mod_revision"]), expected);
            expected += 1;
        }
    };
    assert!(last["canceled"] == true && number(&last["compact_revision"]) > expected, "{last}");
}

#[test]
fn each_watch_counts_towards_the_limit_of_the_server() {
    let (_store, _running, address) = serve_with(|limits| limits.waits = 4);
    let mut stream = watch(&Client::grpc(address), json!({}));
    // A long key counts twice, and the last quarter is for other streams.
    assert!(create(&mut stream, json!({"key": b64("k".repeat(8 << 10))}))["canceled"].is_null());
    let reason = "rpc error: code = ResourceExhausted desc = etcdserver: too many requests";
    assert_eq!(create(&mut stream, json!({}))["cancel_reason"], reason);
    let _other = watch(&Client::grpc(address), json!({}));
    stream.send(json!({"cancel_request": {"watch_id": 1}}));
    assert_eq!(next(&mut stream)["canceled"], true);
    assert!(create(&mut stream, json!({}))["canceled"].is_null());
}

#[test]
fn a_stream_ends_with_its_store() {
    let (store, _running, address) = serve();
    let streams = Client::both(address).map(|client| watch(&client, json!({})));
    store.close();
    for mut stream in streams {
        assert_eq!(stream.next().unwrap_err().code, 14);
    }
}

#[test]
fn a_restored_store_has_no_earlier_revisions() {
    let (store, _running, _) = serve();
    store.set("/a", "1").unwrap();
    let (mut backup, directory) = (Vec::new(), tempfile::tempdir().unwrap());
    store.backup(&mut backup).unwrap();
    Store::restore(&*backup, directory.path().join("restored")).unwrap();
    let (_store, _running, address) = serve_store(Store::builder().dir(directory.path().join("restored")));
    let client = Client::grpc(address);
    // A client of the old store may have seen revisions that the backup lacks.
    let floor = floor(&client, 1_000);
    let mut stream = watch(&client, json!({"start_revision": floor}));
    client.put_key("/a", "2");
    assert_eq!(events(&mut stream), [format!("{} /a=2", floor + 1)]);
}

#[test]
fn each_new_watch_needs_the_permission_to_read_its_range() {
    let (_store, _running, address) = serve();
    let manage = |resource, body| manage(address, resource, body);
    let permissions = json!({"kv": {"read": ["/app/*"], "write": []}});
    manage("roles/app", json!({"role": "app", "permissions": permissions}));
    manage("users/root", json!({"user": "root", "password": "root"}));
    manage("users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
    manage("enable", json!({}));
    let guest = Client::grpc(address);
    let login = guest.call("auth/authenticate", json!({"name": "amy", "password": "amy"})).unwrap();
    let reason = |stream: &mut Stream, end: &str| {
        create(stream, json!({"key": b64("/app/"), "range_end": b64(end)}))["cancel_reason"].clone()
    };
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

    let mut stream = guest.with("token", login["token"].as_str().unwrap()).stream("watch");
    assert_eq!(reason(&mut stream, "/app0"), Value::Null);
    assert_eq!(reason(&mut stream, "/app1"), denied);
    manage("roles/app", json!({"role": "app", "revoke": permissions}));
    assert_eq!(reason(&mut stream, "/app0"), denied);
    let invalid = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_eq!(reason(&mut guest.with("token", "wrong").stream("watch"), "/app0"), invalid);
}

#[test]
fn the_metrics_count_open_watches() {
    let (_store, _running, address) = serve();
    let wait_for_count = |count: usize| {
        crate::support::wait_until(format!("{count} watches are counted"), || {
            let mut client = crate::support::http_client::Client::new(address).unwrap();
            let metrics = client.call("GET", "/metrics", None).unwrap().text();
            let names = ["spinney_watchers", "etcd_debugging_mvcc_watcher_total"];
            names.iter().all(|name| metrics.contains(&format!("\n{name} {count}\n")))
        });
    };

    let client = Client::grpc(address);
    let mut stream = watch(&client, json!({}));
    create(&mut stream, json!({}));
    wait_for_count(2);
    stream.send(json!({"cancel_request": {"watch_id": 0}}));
    assert_eq!(next(&mut stream)["canceled"], true);
    wait_for_count(1);
    drop(stream);
    drop(client);
    wait_for_count(0);
}
