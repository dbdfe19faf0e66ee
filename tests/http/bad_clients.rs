//! Misbehaving clients: slow, silent, too many, too large or invalid. The server limits them, and serves the
//! others.

use std::io::Write;
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use crate::harness::{self, open_watch};
use crate::support::http_client::Client;
use crate::support::{NEW_STORE_INDEX, wait_until};
use spinney::Store;
use spinney::http::{Limits, Running, Server};

/// Timeouts of the servers in these tests.
const SHORT: Duration = Duration::from_millis(200);

/// Number of bytes that a flooding client tries to send.
const GIGABYTE: usize = 1 << 30;

fn serve_with(store: &Store, limit: impl FnOnce(&mut Limits)) -> (Running, SocketAddr) {
    let mut limits = Limits::default();
    limit(&mut limits);
    harness::start(Server::new(store.clone()).limits(limits))
}

fn serve() -> (Running, SocketAddr) {
    serve_with(&Store::in_memory(), |_| {})
}

/// Asserts that the server responds to another client.
fn assert_serves(address: SocketAddr) {
    let response = Client::new(address).unwrap().call("GET", "/version", None).unwrap();
    assert_eq!(response.head.status, 200);
}

fn watchers(store: &Store) -> usize {
    store.status().watches.watchers
}

#[test]
fn an_incomplete_head_times_out() {
    let (_running, address) = serve_with(&Store::in_memory(), |limits| limits.head_timeout = SHORT);
    let mut slow: Vec<Client> = (0..20).map(|_| Client::new(address).unwrap()).collect();
    for client in &mut slow {
        client.send_raw(b"GET /v2/keys/a HTTP/1.1\r\nHost: te").unwrap();
    }
    // On a busy machine, this client can miss the short timeout, too.
    let is_served = || {
        let response = Client::new(address).unwrap().call("GET", "/version", None);
        response.is_ok_and(|response| response.head.status == 200)
    };
    wait_until("another client is served", is_served);
    for client in &mut slow {
        assert!(client.is_closed());
    }
    wait_until("the server goes on", is_served);
}

#[test]
fn an_incomplete_body_times_out() {
    let (_running, address) = serve_with(&Store::in_memory(), |limits| limits.body_timeout = SHORT);
    let mut client = Client::new(address).unwrap();
    client
        .send_raw(
            b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\
              Content-Type: application/x-www-form-urlencoded\r\n\r\nvalue=",
        )
        .unwrap();
    let response = client.read_response("PUT").unwrap();
    assert_eq!(response.head.status, 400);
    assert!(response.text().contains("\"errorCode\":210"), "{}", response.text());
    assert_serves(address);
}

#[test]
fn a_watch_ends_when_its_client_disconnects() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let gone = open_watch(address, "/v2/keys/a?wait=true");
    let stream = open_watch(address, "/v2/keys/a?wait=true&stream=true&recursive=true");
    let half_closed = open_watch(address, "/v2/keys/a?wait=true");
    half_closed.stream().shutdown(Shutdown::Write).unwrap();
    assert_eq!(watchers(&store), 3);
    drop((gone, stream, half_closed));
    wait_until("no watch is left", || watchers(&store) == 0);
}

#[test]
fn a_client_that_reads_nothing_is_disconnected() {
    let store = Store::in_memory();
    let megabyte = vec![b'x'; 1 << 20];
    for n in 0..40 {
        store.set(format!("/big/{n}"), &megabyte).unwrap();
    }
    let (_running, address) = serve_with(&store, |limits| {
        limits.write_timeout = SHORT;
        limits.connections = 1;
    });
    let mut client = Client::new(address).unwrap();
    client.send("GET", "/v2/keys/big?recursive=true", &[], None).unwrap();
    // The limit is one connection, so this response proves that the first client was disconnected.
    assert_serves(address);
    drop(client);
}

#[test]
fn a_stream_that_reads_nothing_is_disconnected() {
    let store = Store::in_memory();
    let (_running, address) = serve_with(&store, |limits| limits.write_timeout = SHORT);
    let client = open_watch(address, "/v2/keys/a?wait=true&stream=true");
    let value = vec![b'x'; 100 << 10];
    for _ in 0..300 {
        store.set("/a", &value).unwrap();
    }
    wait_until("the end of the watch", || watchers(&store) == 0);
    drop(client);
    assert_serves(address);
}

#[test]
fn connections_and_watches_are_limited() {
    let store = Store::in_memory();
    let (_running, address) = serve_with(&store, |limits| {
        limits.connections = 3;
        limits.waits = 2;
    });
    let (one, two) =
        (open_watch(address, "/v2/keys/a?wait=true"), open_watch(address, "/v2/keys/a?wait=true"));
    let mut third = Client::new(address).unwrap();
    let refused = third.call("GET", "/v2/keys/a?wait=true", None).unwrap();
    assert_eq!(refused.head.status, 503);
    assert!(refused.text().contains("too many watches are waiting"), "{}", refused.text());

    let mut fourth = Client::new(address).unwrap();
    fourth.send("GET", "/version", &[], None).unwrap();
    assert!(fourth.is_quiet(SHORT).unwrap(), "the fourth connection has to wait");
    drop(one);
    assert_eq!(fourth.read_response("GET").unwrap().head.status, 200);
    wait_until("a free permit for a watch", || {
        third.send("GET", "/v2/keys/a?wait=true", &[], None).unwrap();
        match third.head().unwrap().status {
            200 => true,
            _ => third.chunk().unwrap().is_none(),
        }
    });
    drop(two);
}

/// Sends `head`, then a gigabyte or until the server closes the connection. Returns the number of bytes and
/// the status.
fn flood(address: SocketAddr, head: &str) -> (usize, Option<u16>) {
    let mut client = Client::new(address).unwrap();
    client.send_raw(head.as_bytes()).unwrap();
    let chunk = vec![b'x'; 64 << 10];
    let mut sent = 0;
    while sent < GIGABYTE {
        if client.stream().write_all(&chunk).is_err() {
            break;
        }
        sent += chunk.len();
    }
    // A reset of the connection may discard the response.
    (sent, client.head().ok().map(|head| head.status))
}

#[test]
fn a_body_of_a_gigabyte_is_refused() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    for content_type in ["application/x-www-form-urlencoded", "application/octet-stream"] {
        for length in [format!("Content-Length: {GIGABYTE}"), "Transfer-Encoding: chunked".to_owned()] {
            let chunk = if length.starts_with('T') { "40000000\r\n" } else { "" };
            let head = format!(
                "PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Type: {content_type}\r\n{length}\r\n\r\n{chunk}"
            );
            let (sent, status) = flood(address, &head);
            assert!(sent < 100 << 20, "{content_type}, {length}: the server accepted {sent} bytes");
            let expected: &[u16] = if content_type.contains("form") { &[413] } else { &[200, 201] };
            assert!(status.is_none_or(|status| expected.contains(&status)), "{status:?}");
        }
    }
    assert!(
        store.get("/a").is_ok_and(|node| node.value().is_empty()),
        "a body that is not a form is ignored"
    );
    assert_serves(address);
}

#[test]
fn the_error_for_a_large_value_names_the_limit_and_the_setting() {
    let (_running, address) = serve();
    let form = format!("value={}", "x".repeat((1 << 20) + 1));
    let response = Client::new(address).unwrap().call("PUT", "/v2/keys/a", Some(&form)).unwrap();
    assert_eq!(response.head.status, 413);
    assert!(
        response.text().contains("exceeds the limit of 1048576 (option `value_bytes`)"),
        "{}",
        response.text()
    );
    let form = format!("value={}", "x".repeat(10 << 20));
    let response = Client::new(address).unwrap().call("PUT", "/v2/keys/a", Some(&form)).unwrap();
    assert_eq!(response.head.status, 413);
    assert!(
        response.text().contains("exceeds the limit of 10485760 bytes (option `body_bytes`)"),
        "{}",
        response.text()
    );
}

#[test]
fn the_size_of_heads_is_limited() {
    let (_running, address) = serve();
    for head in [
        format!("GET /version HTTP/1.1\r\n{}\r\n", "X-Header: x\r\n".repeat(100_000)),
        format!("GET /v2/keys/{} HTTP/1.1\r\n\r\n", "a".repeat(2 << 20)),
        format!("GET /version HTTP/1.1\r\nX-Header: {}\r\n\r\n", "x".repeat(2 << 20)),
    ] {
        let mut client = Client::new(address).unwrap();
        // The server may close the connection before it has the whole head.
        let _ = client.send_raw(head.as_bytes());
        let status = client.head().ok().map(|head| head.status);
        assert!(status.is_none_or(|status| (400..500).contains(&status)), "{status:?}");
        assert_serves(address);
    }
}

#[test]
fn invalid_requests_are_refused() {
    let (_running, address) = serve();
    for bytes in [
        &b"\0\0\0\0\r\n\r\n"[..],
        b"GET\r\n\r\n",
        b"GET /version HTTP/9.9\r\n\r\n",
        b"GET /version HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"GET /version HTTP/1.1\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\n",
        b"GET /version HTTP/1.1\r\nno colon\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    ] {
        let mut client = Client::new(address).unwrap();
        client.send_raw(bytes).unwrap();
        client.stream().shutdown(Shutdown::Write).unwrap();
        let status = client.head().ok().map(|head| head.status);
        assert!(status.is_none_or(|status| (400..600).contains(&status)), "{bytes:?}: {status:?}");
        assert!(client.is_closed());
    }
    assert_serves(address);
}

#[test]
fn a_path_with_an_invalid_escape_closes_the_connection() {
    let (_running, address) = serve();
    for target in ["/v2/keys/%zz", "/v2/keys/%", "/%4", "/v2/keys/a%"] {
        let mut client = Client::new(address).unwrap();
        let response = client.call("GET", target, None).unwrap();
        assert_eq!((response.head.status, &*response.text()), (400, "400 Bad Request"), "{target}");
        assert!(client.is_closed());
    }
}

#[test]
fn only_options_may_have_an_asterisk_as_target() {
    let (_running, address) = serve();
    for method in ["GET", "PUT", "DELETE"] {
        let mut client = Client::new(address).unwrap();
        let response = client.call(method, "*", None).unwrap();
        assert_eq!((response.head.status, &*response.text()), (400, ""), "{method}");
        assert!(client.is_closed());
    }
    let mut client = Client::new(address).unwrap();
    assert_eq!(client.call("OPTIONS", "*", None).unwrap().head.status, 200);
}

#[test]
fn pipelined_requests_get_responses_in_order() {
    let (_running, address) = serve();
    let mut client = Client::new(address).unwrap();
    let request =
        |n| format!("PUT /v2/keys/n?value={n} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    let requests: String = (0..200).map(request).collect();
    client.send_raw(requests.as_bytes()).unwrap();
    for n in 0..200 {
        let response = client.read_response("PUT").unwrap();
        assert_eq!(response.head.header("X-Etcd-Index"), Some(&*(NEW_STORE_INDEX + n + 1).to_string()));
        assert!(response.text().contains(&format!("\"value\":\"{n}\"")), "{}", response.text());
    }
}

#[test]
fn stopping_the_server_aborts_watches_and_closes_connections() {
    let store = Store::in_memory();
    let (running, address) = serve_with(&store, |limits| limits.stop_timeout = Duration::from_secs(5));
    let mut watch = open_watch(address, "/v2/keys/a?wait=true");
    let mut idle = Client::new(address).unwrap();
    assert_eq!(idle.call("GET", "/version", None).unwrap().head.status, 200);
    let mut slow = Client::new(address).unwrap();
    slow.send_raw(b"GET /version HTTP/1.1\r\nHo").unwrap();
    running.stop();
    assert!(watch.chunk().is_err(), "the response is aborted, not complete");
    assert!(watch.is_closed() && idle.is_closed() && slow.is_closed());
    assert!(std::net::TcpStream::connect(address).is_err());
    assert_eq!(watchers(&store), 0);
    assert!(store.set("/a", "still open").is_ok());
}

#[test]
fn a_server_keeps_its_store_open() {
    let store = Store::in_memory();
    let (running, address) = harness::serve(&store);
    drop(store);
    let response = Client::new(address).unwrap().call("PUT", "/v2/keys/a", Some("value=1")).unwrap();
    assert_eq!(response.head.status, 201);
    running.stop();
}
