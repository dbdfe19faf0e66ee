//! Encodings, their errors and limits, and who may call at all.

use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use spinney::Store;
use spinney::http::{Cors, Limits, Server};

use super::messages::*;
use super::{json, protobuf, serve, serve_with};
use crate::harness::{self, manage};
use crate::support::http_client;
use crate::support::v3_client::{Client, Error, b64, number, text, with_prefix};
use crate::support::wait_until;

fn post(address: SocketAddr, target: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
    let mut client = http_client::Client::new(address).unwrap();
    client.send("POST", target, headers, Some(body.as_bytes())).unwrap();
    let response = client.read_response("POST").unwrap();
    (response.head.status, response.text().to_string())
}

/// Sends `bytes` as the whole body of a call.
fn call_with(client: &Client, path: &str, bytes: &[u8]) -> Result<Option<Value>, Error> {
    let mut stream = client.stream(path);
    stream.send_bytes(bytes.to_vec());
    stream.close();
    stream.next()
}

#[test]
fn messages_have_the_bytes_of_protobuf() {
    let kv = KeyValue { key: "k".into(), value: vec![b'v'; 200].into(), lease: -1, ..KeyValue::default() };
    let event = Event { kind: EventType::Delete, kv, prev_kv: Some(KeyValue::default()) };
    let response = WatchResponse { watch_id: 300, events: vec![event], ..WatchResponse::default() };
    let expected = [
        &b"\x0a\x00\x10\xac\x02\x5a\xe0\x01\x08\x01\x12\xd9\x01\x0a\x01k\x2a\xc8\x01"[..],
        &[b'v'; 200],
        b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x1a\x00",
    ];
    let mut encoded = Vec::new();
    protobuf::encode(&response, &mut encoded);
    assert_eq!(encoded, expected.concat());

    // Filters, packed and not, among unknown fields of each kind.
    let input = Bytes::from_static(b"\x78\x01\x2a\x02\x01\x00\x7d1234\x28\x01\x7912345678\x7a\x01x\x0a\x01k");
    let mut request = WatchCreateRequest::default();
    protobuf::decode(&mut request, input).unwrap();
    let filters = vec![FilterType::NoDelete, FilterType::NoPut, FilterType::NoDelete];
    assert_eq!(request, WatchCreateRequest { key: "k".into(), filters, ..WatchCreateRequest::default() });
}

#[test]
fn json_may_have_each_spelling() {
    let expected = RangeRequest {
        key: vec![0xfb, 0xff].into(),
        range_end: "a".into(),
        limit: 7,
        sort_target: SortTarget::Mod,
        ..RangeRequest::default()
    };
    for input in [
        r#"{"key":"+/8=","range_end":"YQ==","limit":"7","sort_target":"MOD"}"#,
        r#" {"key":"-_8","rangeEnd":"YQ","limit":7,"sortTarget":3,"revision":null,"other":[{}]} "#,
    ] {
        let mut request = RangeRequest::default();
        json::decode(&mut request, input.as_bytes()).unwrap();
        assert_eq!(request, expected, "{input}");
    }
    let mut encoded = Vec::new();
    json::encode(&expected, &mut encoded);
    assert_eq!(encoded, br#"{"key":"+/8=","range_end":"YQ==","limit":"7","sort_target":"MOD"}"#);
}

#[test]
fn json_has_the_paths_and_errors_of_etcd() {
    let (store, _running, address) = serve();
    for prefix in ["/v3", "/v3beta"] {
        let request = json!({"key": b64(prefix), "value": b64("1")}).to_string();
        assert_eq!(post(address, &format!("{prefix}/kv/put"), &[], &request).0, 200);
        assert_eq!(store.get(prefix).unwrap().text(), Some("1"));
    }
    let error =
        r#"{"error":"etcdserver: key is not provided","message":"etcdserver: key is not provided","code":3}"#;
    assert_eq!(post(address, "/v3/kv/range", &[], ""), (400, error.to_owned()));
    let (status, body) = post(address, "/v3/kv/put", &[], r#"{"key":"not base64!"}"#);
    assert!(status == 400 && body.contains(r#"the field \"key\" has an invalid value"#), "{body}");
    for method in ["revoke", "timetolive", "leases"] {
        let [short, long] = ["/v3", "/v3/kv"]
            .map(|prefix| post(address, &format!("{prefix}/lease/{method}"), &[], r#"{"ID":1}"#));
        assert!(short == long && short.1.starts_with('{'), "{short:?} {long:?}");
    }
    assert_eq!(post(address, "/v3/kv/nothing", &[], "{}").0, 404);
    let read = http_client::Client::new(address).unwrap().call("GET", "/v3/kv/range", None).unwrap();
    assert_eq!(read.head.status, 405);
}

#[test]
fn malformed_calls_get_a_code_and_leave_the_connection_usable() {
    let (_store, _running, address) = serve();
    let [grpc, json] = Client::both(address);
    for path in ["kv/put", "watch"] {
        for (client, bytes, code) in [
            (&grpc, &b"\x00\x00\x00"[..], 3),
            (&grpc, b"\x00\x00\x00\x00\x03\x0a", 3),
            (&grpc, b"\x00\x00\x00\x00\x02\x0a\x05", 3),
            (&grpc, b"\x00\x00\x00\x00\x02\x08\x05", 3),
            (&grpc, b"\x01\x00\x00\x00\x00", 12),
            (&json, b"{\"key\":", 3),
            (&json, b"[]", 3),
            (&json, b"\xff", 3),
        ] {
            assert_eq!(call_with(client, path, bytes).unwrap_err().code, code, "{path} {bytes:?}");
        }
    }
    assert_eq!(grpc.call("/etcdserverpb.KV/Nothing", json!({})).unwrap_err().code, 12);
    grpc.call("kv/put", json!({"key": b64("a")})).unwrap();
}

#[test]
fn size_depth_and_items_of_a_request_are_limited() {
    let (_store, _running, address) = serve_with(|limits| limits.body_bytes = 100_000);
    let large = json!({"key": b64([b'k'; 100_001])});
    for client in Client::both(address) {
        let too_large = Error { code: 3, message: "etcdserver: request is too large".to_owned() };
        assert_eq!(client.call("kv/range", large.clone()), Err(too_large.clone()));
        let mut stream = client.stream("watch");
        stream.send(json!({"create_request": {"key": b64([b'k'; 17_000])}}));
        assert_eq!(stream.next(), Err(too_large.clone()));
        assert_eq!(client.call("election/campaign", json!({"value": b64([b'v'; 17_000])})), Err(too_large));
    }
    let (_store, _running, address) = serve();
    let unknown = json!({"key": b64("a"), "unknown": vec![0; 140_000]});
    assert!(Client::json(address).call("kv/range", unknown).unwrap_err().message.contains("too many"));
    let nest = |txn, _| TxnRequest { success: vec![RequestOp::Txn(txn)], ..TxnRequest::default() };
    let deep = (0..33).fold(TxnRequest::default(), nest);
    let wide = TxnRequest { compare: vec![Compare::default(); 16_385], ..TxnRequest::default() };
    for (request, reason) in [(deep, "nests more than 66 messages"), (wide, "too many operations")] {
        let (mut as_json, mut as_protobuf) = (Vec::new(), Vec::new());
        json::encode(&request, &mut as_json);
        protobuf::encode(&request, &mut as_protobuf);
        for (client, bytes) in Client::both(address).iter().zip([with_prefix(&as_protobuf), as_json.into()]) {
            let error = call_with(client, "kv/txn", &bytes).unwrap_err();
            assert!(error.code == 3 && error.message.contains(reason), "{error:?}");
        }
    }
}

#[test]
fn large_messages_arrive_whole() {
    let (store, _running, address) = serve();
    let value = "0123456789".repeat(40_000);
    for client in Client::both(address) {
        for key in ["/large/1", "/large/2", "/large/3"] {
            client.call("kv/put", json!({"key": b64(key), "value": b64(&value)})).unwrap();
            assert_eq!(store.get(key).unwrap().text(), Some(&*value));
        }
        let range =
            client.call("kv/range", json!({"key": b64("/large/"), "range_end": b64("/large0")})).unwrap();
        assert_eq!(number(&range["count"]), 3);
        assert!(range["kvs"].as_array().unwrap().iter().all(|kv| text(&kv["value"]) == value));
    }
}

#[test]
fn a_stream_of_json_may_be_split_anywhere() {
    let (_store, _running, address) = serve();
    let mut stream = Client::json(address).stream("lease/keepalive");
    br#"{"x":"}\"{\\","ID":1}{"x":[{}],"ID":2}
        {"ID":3} "#
        .iter()
        .for_each(|byte| stream.send_bytes(vec![*byte]));
    stream.close();
    let ids: Vec<_> =
        std::iter::from_fn(|| stream.next().unwrap()).map(|response| number(&response["ID"])).collect();
    assert_eq!(ids, [1, 2, 3]);
}

#[test]
fn streams_count_as_waits_until_their_clients_leave() {
    let (_store, _running, address) = serve_with(|limits| limits.waits = 1);
    for client in Client::both(address) {
        let watch = || {
            let mut stream = client.stream("watch");
            stream.send(json!({"create_request": {"key": b64("a")}}));
            stream.next().map(|_| stream)
        };
        let mut first = None;
        wait_until("the permit is free", || watch().map(|stream| first = Some(stream)).is_ok());
        assert_eq!(watch().err().map(|error| error.code), Some(8));
    }
}

#[test]
fn a_lock_that_waits_ends_with_its_client_its_deadline_and_the_server() {
    let (_store, running, address) = serve();
    let [grpc, json] = Client::both(address);
    let request = |lease: u8| {
        let _ = grpc.call("lease/grant", json!({"ID": lease, "TTL": 3600}));
        json!({"name": b64("lock"), "lease": lease})
    };
    let contenders = || {
        let range = json!({"key": b64("lock/"), "range_end": b64("lock0")});
        number(&grpc.call("kv/range", range).unwrap()["count"])
    };
    let contend = |client: &Client, lease, count| {
        let mut stream = client.stream("lock/lock");
        stream.send(request(lease));
        stream.close();
        wait_until("the call waits", || contenders() == count);
        stream
    };
    grpc.call("lock/lock", request(1)).unwrap();
    for client in [&grpc, &json] {
        drop(contend(client, 2, 2));
        wait_until("the call has ended", || contenders() == 1);
    }
    let waiting = [contend(&grpc, 3, 2), contend(&json, 4, 3)];
    assert_eq!(grpc.with("grpc-timeout", "50m").call("lock/lock", request(5)).unwrap_err().code, 4);
    running.stop();
    for mut stream in waiting {
        assert_eq!(stream.next().unwrap_err().code, 14);
    }
}

#[test]
fn a_server_that_stops_ends_its_streams_at_once() {
    let (store, running, address) = serve_with(|limits| limits.stop_timeout *= 1000);
    let streams = Client::both(address).map(|client| {
        let mut stream = client.stream("watch");
        stream.send(json!({"create_request": {"key": b64("a")}}));
        assert_eq!(stream.next().unwrap().unwrap()["created"], true);
        stream
    });
    let stopper = running.stopper();
    stopper.stop();
    for mut stream in streams {
        // The connection may close before the status is sent. To a client, both are `Unavailable`.
        assert_eq!(stream.next().unwrap_err().code, 14);
    }
    running.stop();
    assert_eq!(store.status().watches.watchers, 0);
}

#[test]
fn a_store_without_v3_names_the_flag() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    for client in Client::both(address) {
        let error = client.call("kv/put", json!({"key": b64("a")})).unwrap_err();
        assert!(error.code == 9 && error.message.contains("--enable-v3"), "{error:?}");
    }
    store.enable_v3().unwrap();
    Client::grpc(address).call("kv/put", json!({"key": b64("a")})).unwrap();
}

#[test]
fn pages_of_other_sites_cannot_call() {
    let listed = Cors::Origins(vec!["https://listed.example".to_owned()]);
    for (cors, origin, may_call) in [
        (Cors::Any, "https://other.example", false),
        (listed.clone(), "https://other.example", false),
        (listed, "https://listed.example", true),
    ] {
        let store = Store::in_memory();
        store.enable_v3().unwrap();
        let (_running, address) = harness::start(Server::new(store.clone()).cors(cors));
        let request = json!({"key": b64("/a")}).to_string();
        for target in ["/v3/kv/put", "/v3beta/kv/put", "/%763/kv/put"] {
            post(address, target, &[("Origin", origin), ("Content-Type", "text/plain")], &request);
        }
        assert_eq!(store.get("/a").is_ok(), may_call, "{origin}");
        let own = Client::grpc(address).with("origin", &format!("http://{address}"));
        own.call("kv/put", json!({"key": b64("/b")})).unwrap();
    }
}

#[test]
fn events_larger_than_the_buffers_reach_all_watchers() {
    let (store, _running, address) = serve_with(|limits| limits.buffer_bytes = 1 << 20);
    let [grpc, json] = Client::both(address);
    let streams = [&grpc, &grpc, &json, &json].map(|client| {
        let mut stream = client.stream("watch");
        stream.send(json!({"create_request": {"key": b64("/a")}}));
        assert_eq!(stream.next().unwrap().unwrap()["created"], true);
        stream
    });
    let value = "x".repeat(300_000);
    store.set("/a", &*value).unwrap();
    std::thread::scope(|scope| {
        for mut stream in streams {
            let value = &value;
            scope.spawn(move || {
                assert!(text(&stream.next().unwrap().unwrap()["events"][0]["kv"]["value"]) == *value)
            });
        }
    });
}

#[test]
fn a_client_without_permissions_cannot_keep_a_silent_stream() {
    let (store, _default_server, address) = serve();
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "enable", json!({}));
    let mut limits = Limits::default();
    limits.body_timeout /= 100;
    let (_running, address) = harness::start(Server::new(store).limits(limits));
    for client in Client::both(address) {
        for path in ["watch", "lease/keepalive", "election/observe"] {
            assert_eq!(
                client.with("authorization", "forged").stream(path).next().unwrap_err().code,
                16,
                "{path}"
            );
        }
    }
    // The role `guest` has all permissions until it is removed.
    harness::call_as(address, &format!("Basic {}", b64("root:root")), "DELETE", "/v2/auth/roles/guest", None);
    for client in Client::both(address) {
        let error = client.stream("watch").next().unwrap_err();
        assert!(
            ["user name is empty", "permission denied"].iter().any(|text| error.message.ends_with(text)),
            "{error:?}"
        );
    }
}

#[test]
fn a_stream_of_json_that_fails_before_its_first_message_has_the_status_of_its_error() {
    let (_store, _running, address) = serve();
    for target in ["/v3/watch", "/v3/lease/keepalive", "/v3/election/observe"] {
        let (status, body) = post(address, target, &[], r#"{"x":"#);
        let error: Value = serde_json::from_str(&body).unwrap();
        assert!(
            status == 400 && error["code"] == 3 && error["error"].is_string(),
            "{target}: {status} {body}"
        );
    }
    let late = r#"{"error":"context deadline exceeded","message":"context deadline exceeded","code":4}"#;
    let without_leader = post(address, "/v3/election/observe", &[("Grpc-Timeout", "50m")], "{}");
    assert_eq!(without_leader, (504, late.to_owned()));
    assert_eq!(post(address, "/v3/lease/keepalive", &[], ""), (200, String::new()));

    let (status, body) = post(address, "/v3/watch", &[], r#"{"create_request":{"key":"YQ=="}} x"#);
    let lines: Vec<Value> = body.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [first, last] = &lines[..] else { panic!("{body}") };
    assert!(status == 200 && first["result"]["created"] == true, "{status} {body}");
    assert!(last["error"]["grpc_code"] == 3 && last["error"]["http_code"] == 400, "{body}");
}

#[test]
fn a_stream_of_json_without_a_message_lasts_as_long_as_its_client_reads() {
    let (_store, _running, address) = serve_with(|limits| limits.waits = 1);
    let observe = || {
        let mut client = http_client::Client::new(address).unwrap();
        client.send("POST", "/v3/election/observe", &[], Some(br#"{"name":"YQ=="}"#)).unwrap();
        client.stream().shutdown(Shutdown::Write).unwrap();
        (client.head().unwrap().status == 200).then_some(client)
    };
    let first = observe().unwrap();
    // With a reset, one probe finds that the client is gone.
    socket2::SockRef::from(first.stream()).set_linger(Some(Duration::ZERO)).unwrap();
    drop(first);
    let mut second = None;
    wait_until("the permit is free", || observe().map(|client| second = Some(client)).is_some());
    Client::grpc(address).put_key("a/1", "leader");
    let mut chunks = std::iter::from_fn(|| second.as_mut().unwrap().chunk().unwrap());
    let line: Value = serde_json::from_slice(&chunks.find(|chunk| chunk != b" ").unwrap()).unwrap();
    assert_eq!(text(&line["result"]["kv"]["value"]), "leader");
}
