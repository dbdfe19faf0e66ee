//! `Limits::buffer_bytes`, and responses that are sent in chunks.

use std::io::Read as _;
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use spinney::Store;
use spinney::http::{Limits, Running, Server};
use tower_service::Service as _;

use crate::harness::{call_as, serve, start};
use crate::support::http_client::Client;
use crate::support::wait_until;

/// Size of a value that needs a reservation.
const LARGE: usize = 100_000;

/// Creates a server whose pools have space for one request each.
fn smallest(store: &Store, body_timeout: Duration) -> Server {
    let mut limits = Limits::default();
    (limits.buffer_bytes, limits.body_timeout) = (0, body_timeout);
    Server::new(store.clone()).limits(limits)
}

fn start_smallest(store: &Store) -> (Running, SocketAddr) {
    start(smallest(store, Duration::from_secs(600)))
}

pub(crate) fn reserved_bytes(address: SocketAddr) -> usize {
    let metrics = Client::new(address).unwrap().call("GET", "/metrics", None).unwrap().text();
    metrics.split_once("\nspinney_http_buffer_bytes ").unwrap().1.lines().next().unwrap().parse().unwrap()
}

/// Sends the head of a large PUT. The server responds with status 100 when it has reserved the memory.
fn announce(address: SocketAddr) -> Client {
    let mut client = Client::new(address).unwrap();
    let headers = "Content-Type: application/x-www-form-urlencoded\r\nExpect: 100-continue";
    client
        .send_raw(
            format!("PUT /v2/keys/a HTTP/1.1\r\n{headers}\r\nContent-Length: {LARGE}\r\n\r\n").as_bytes(),
        )
        .unwrap();
    client
}

#[test]
fn a_large_body_waits_for_buffers_while_other_requests_are_served() {
    let store = Store::in_memory();
    store.set("/large", vec![b'x'; LARGE]).unwrap();
    let (_running, address) = start_smallest(&store);
    let mut first = announce(address);
    assert_eq!(first.head().unwrap().status, 100);
    let (mut second, mut other) = (announce(address), Client::new(address).unwrap());
    assert_eq!(other.call("PUT", "/v2/keys/small", Some("value=1")).unwrap().head.status, 201);
    assert!(other.call("GET", "/v2/keys/large", None).unwrap().body.len() > LARGE);
    assert!(second.is_quiet(Duration::from_millis(100)).unwrap());
    drop(first);
    assert_eq!(second.head().unwrap().status, 100);
    second.send_raw(format!("value={}", "x".repeat(LARGE - 6)).as_bytes()).unwrap();
    assert!(second.read_response("PUT").unwrap().body.len() > LARGE);
    wait_until("all buffers are free", || reserved_bytes(address) == 0);
}

/// A response that is not read keeps its reservation, and that of its request.
#[tokio::test]
async fn a_request_that_waits_too_long_gets_status_503_and_an_applied_write_never_does() {
    let store = Store::in_memory();
    let mut router = smallest(&store, Duration::from_millis(600)).router();
    let mut call = async |method: &str, target: &str, value_bytes| {
        let request = Request::builder().method(method).uri(target);
        let request = request.header("Content-Type", "application/x-www-form-urlencoded");
        router
            .call(request.body(Body::from(format!("value={}", "x".repeat(value_bytes)))).unwrap())
            .await
            .unwrap()
    };
    let unread = call("PUT", "/v2/keys/a", LARGE).await;
    assert_eq!(unread.status(), 201);
    for (method, target, value_bytes) in
        [("PUT", "/v2/keys/b", LARGE), ("GET", "/v2/keys/a", 0), ("PUT", "/v2/keys/a?prevValue=other", 0)]
    {
        let response = call(method, target, value_bytes).await;
        assert_eq!(response.status(), 503, "{method} {target}");
        let body = axum::body::to_bytes(response.into_body(), 1_000).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains("option `buffer_bytes`"), "{body:?}");
    }
    assert!(store.get("/b").is_err());
    assert_eq!(call("DELETE", "/v2/keys/a", 0).await.status(), 200);
    drop(unread);
    assert_eq!(call("PUT", "/v2/keys/b", LARGE).await.status(), 201);
}

#[test]
fn a_body_without_a_length_reserves_as_it_arrives() {
    let store = Store::in_memory();
    let (_running, address) = serve(&store);
    let mut client = Client::new(address).unwrap();
    let headers = "Content-Type: application/x-www-form-urlencoded\r\nTransfer-Encoding: chunked";
    let chunks = format!("3e8\r\n{}\r\n", "x".repeat(1_000)).repeat(LARGE / 1_000);
    client
        .send_raw(format!("PUT /v2/keys/a HTTP/1.1\r\n{headers}\r\n\r\n6\r\nvalue=\r\n{chunks}").as_bytes())
        .unwrap();
    wait_until("the body is counted", || reserved_bytes(address) >= LARGE);
    client.send_raw(b"0\r\n\r\n").unwrap();
    assert_eq!(client.read_response("PUT").unwrap().head.status, 201);
    assert_eq!(store.get("/a").unwrap().value().len(), LARGE);
}

#[test]
fn a_large_head_gets_status_503_while_another_connection_has_the_buffers() {
    let (_running, address) = start_smallest(&Store::in_memory());
    let status = |client: &mut Client, bytes| {
        client.send("GET", "/version", &[("X-Large", &"x".repeat(bytes))], None).unwrap();
        client.read_response("GET").unwrap().head.status
    };
    let (mut first, mut second) = (Client::new(address).unwrap(), Client::new(address).unwrap());
    first.send("GET", "/v2/keys/a?wait=true", &[("X-Large", &"x".repeat(LARGE))], None).unwrap();
    assert_eq!(first.head().unwrap().status, 200);
    for _ in 0..10 {
        assert_eq!(status(&mut second, 15_000), 200, "small heads do not add up");
    }
    // The server reads the end of such a head together with a part of the body.
    let form = format!("value={}", "x".repeat(LARGE));
    let headers =
        format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}", form.len());
    for bytes in [15_000, 0] {
        let request =
            format!("POST /v2/keys/b HTTP/1.1\r\n{headers}\r\nX-Large: {}\r\n\r\n{form}", "x".repeat(bytes));
        second.send_raw(request.as_bytes()).unwrap();
        assert_eq!(second.read_response("POST").unwrap().head.status, 201, "a body is no part of its head");
    }
    assert_eq!(status(&mut second, LARGE), 503);
    drop(first);
    wait_until("the buffers are free", || status(&mut Client::new(address).unwrap(), LARGE) == 200);
}

#[test]
fn an_idle_connection_does_not_keep_the_last_buffers_for_heads() {
    let (_running, address) = start_smallest(&Store::in_memory());
    let mut idle = Vec::new();
    wait_until("two large heads are served", || {
        let mut client = Client::new(address).unwrap();
        client.send("GET", "/version", &[("X-Large", &"x".repeat(LARGE))], None).unwrap();
        if client.read_response("GET").unwrap().head.status == 200 {
            idle.push(client);
        }
        idle.len() == 2
    });
}

#[test]
#[ignore = "long"]
fn a_slow_reader_does_not_keep_the_last_buffers_for_bodies() {
    // Each byte takes six in JSON, so the response is larger than the buffers of the sockets.
    let (store, value) = (Store::in_memory(), "\x01".repeat(1 << 20));
    store.set("/a", &value).unwrap();
    let mut limits = Limits::default();
    (limits.buffer_bytes, limits.write_timeout) = (0, Duration::from_secs(2));
    let (_running, address) = start(Server::new(store).limits(limits));
    // On a busy machine, the server may be slower than the client. It then has no reason to end the response.
    wait_until("a response is cut off", || {
        let mut slow = Client::new(address).unwrap();
        // Otherwise the system may enlarge this buffer until the whole response fits.
        socket2::SockRef::from(slow.stream()).set_recv_buffer_size(256 << 10).unwrap();
        let headers = [("Content-Type", "application/x-www-form-urlencoded"), ("Connection", "close")];
        slow.send("PUT", "/v2/keys/a", &headers, Some(format!("value={value}").as_bytes())).unwrap();
        assert_eq!(slow.head().unwrap().status, 200);
        let (mut received, mut part) = (0, vec![0; 64 << 10]);
        while let Ok(count @ 1..) = slow.stream().read(&mut part) {
            received += count;
            std::thread::sleep(Duration::from_millis(50));
        }
        received < 11 * value.len()
    });
    wait_until("all buffers are free", || reserved_bytes(address) == 0);
}

#[test]
fn large_values_are_complete_on_each_route() {
    let store = Store::in_memory();
    let (_running, address) = serve(&store);
    let [old, new] = ["é< ", " \"😀"].map(|text| text.repeat(LARGE / 8));
    let index = store.set("/a", &old).unwrap().index();
    let call = |method, target: &str, body| call_as(address, "", method, target, body).1;
    let mut stream = Client::new(address).unwrap();
    stream.send("GET", "/v2/keys/a?wait=true&stream=true", &[], None).unwrap();
    assert_eq!(stream.head().unwrap().status, 200);
    // The server now probes this client with spaces, which may not land in a value.
    stream.stream().shutdown(Shutdown::Write).unwrap();
    let mut next_event = || {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend(stream.chunk().unwrap().unwrap());
        }
        serde_json::from_slice::<Value>(&line).unwrap()
    };

    let written = call("POST", "/spinney/v1/txn", Some(json!({"operations": [{"set": "/a", "value": new}]})));
    let past = call("GET", &format!("/v2/keys/a?wait=true&waitIndex={}", index.get() + 1), None);
    let history = call("GET", "/spinney/v1/history/a", None);
    for change in [&written["changes"][0], &past, &history["changes"][1], &next_event()] {
        assert!(change["node"]["value"] == new && change["prevNode"]["value"] == old);
    }
    let deleted = call("DELETE", "/v2/keys/a", None);
    assert!(deleted["prevNode"]["value"] == new);
    // As in etcd, a stream gets the removal of its key twice.
    assert!(next_event() == deleted && next_event() == deleted);
    let reverted = call("POST", &format!("/spinney/v1/revert/a?index={index}"), None);
    assert!(reverted["changes"][0]["node"]["value"] == old);
}
