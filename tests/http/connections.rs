//! Connections: bursts, half-closed ones, unescaped targets, invalid heads, aborted responses and large ones.

#[cfg(target_os = "linux")]
use std::io::ErrorKind;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use crate::harness;
use crate::support::http_client::{Client, HANG_TIMEOUT};
use crate::support::{quick_and_long, wait_until};
use spinney::Store;
#[cfg(target_os = "linux")]
use spinney::http::{Limits, Server};

/// Sends a request and closes the sending side.
fn half_closed(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

/// Reads a connection to its end.
fn read_all(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn half_closed_connections_get_responses() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let written = read_all(half_closed(address, "PUT /v2/keys/a?value=1 HTTP/1.0\r\n\r\n"));
    assert!(written.starts_with("HTTP/1.0 201 "), "{written}");
    assert_eq!(store.get("/a").unwrap().text(), Some("1"));

    let waiting = half_closed(address, "GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: localhost\r\n\r\n");
    wait_until("a watch", || store.status().watches.watchers == 1);
    // In this time, the server sends the first probes.
    std::thread::sleep(Duration::from_millis(1500));
    store.set("/a", "new").unwrap();
    let event = read_all(waiting);
    assert!(event.contains("\"value\":\"new\"") && event.ends_with("\r\n0\r\n\r\n"), "{event}");
}

/// In HTTP/1.0, a response ends with its connection, so only a reset shows that it is incomplete.
#[test]
fn clients_of_all_http_versions_notice_an_aborted_watch() {
    for version in ["1.0", "1.1"] {
        let (running, address) = harness::serve(&Store::in_memory());
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        write!(stream, "GET /v2/keys/a?wait=true&stream=true HTTP/{version}\r\nHost: localhost\r\n\r\n")
            .unwrap();
        let mut response = vec![0; 4096];
        let count = stream.read(&mut response).unwrap();
        response.truncate(count);
        running.stop();
        let ended = stream.read_to_end(&mut response);
        let is_complete = ended.is_ok() && (version == "1.0" || response.ends_with(b"0\r\n\r\n"));
        assert!(!is_complete, "HTTP/{version}: {}", String::from_utf8_lossy(&response));
    }
}

#[test]
fn targets_may_have_unescaped_bytes() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let mut client = Client::new(address).unwrap();
    client
        .send_raw(b"PUT /v2/keys/a<\xfc`>?value={\"a\":1}#x HTTP/1.1\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    let written = client.read_response("PUT").unwrap();
    assert_eq!(written.head.status, 201, "{}", written.text());
    let read = client.call("GET", "/v2/keys/a%3C%FC%60%3E", None).unwrap();
    assert!(read.text().contains(r#""value":"{\"a\":1}#x""#), "{}", read.text());
    // After a body, the next request line is parsed too, even if both arrive in chunks.
    for chunk in [
        &b"PUT /v2/keys/b HTTP/1.1\r\nContent-Type: application/x-www-form-urlencoded\r\n"[..],
        b"Content-Length: 8\r\n\r\nval",
        b"ue=<>",
    ] {
        client.send_raw(chunk).unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(client.read_response("PUT").unwrap().text().contains(r#""value":"\u003c\u003e""#));
    client.send_raw(b"GET /v2/keys/a<").unwrap();
    std::thread::sleep(Duration::from_millis(20));
    client.send_raw(b"\xfc`> HTTP/1.1\r\n\r\n").unwrap();
    assert_eq!(client.read_response("GET").unwrap().head.status, 200);
}

#[test]
fn invalid_heads_get_a_response_with_a_reason() {
    let (_running, address) = harness::serve(&Store::in_memory());
    for (head, status, reason) in [
        (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(100_000)), 414, "as a form"),
        (format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(3 << 20)), 431, "to 1048576 bytes"),
        (format!("GET / HTTP/1.1\r\n{}\r\n", "X: x\r\n".repeat(200)), 431, "100 headers"),
        ("GET / HTTP/1.1\r\nno colon\r\n\r\n".to_owned(), 400, "400 Bad Request"),
    ] {
        let mut client = Client::new(address).unwrap();
        client.send_raw(head.as_bytes()).unwrap();
        let response = client.read_response("GET").unwrap();
        assert_eq!(response.head.status, status);
        assert!(response.text().contains(reason), "{}", response.text());
        assert!(client.is_closed());
    }
}

/// The client sends the whole body before it reads the response.
#[test]
fn unread_bodies_are_discarded_before_the_connection_closes() {
    let (_running, address) = harness::serve(&Store::in_memory());
    let body = vec![b'x'; 20 << 20];
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    for (target, status) in [("/v2/keys/a", 413), ("/nothing", 404), ("/v2/auth/users/u", 413)] {
        let mut client = Client::new(address).unwrap();
        client.send("PUT", target, &form, Some(&body)).unwrap();
        assert_eq!(client.read_response("PUT").unwrap().head.status, status, "{target}");
    }
}

/// Handlers ignore these bodies. The last request has an unescaped byte, which the server handles per request.
#[test]
fn a_connection_serves_further_requests_after_an_ignored_body() {
    let (_running, address) = harness::serve(&Store::in_memory());
    let mut client = Client::new(address).unwrap();
    for (method, target, status) in [
        ("DELETE", "/v2/keys/a", 404),
        ("PUT", "/v2/keys/a", 201),
        ("PUT", "/nothing", 404),
        ("GET", "/v2/keys/%3C", 404),
    ] {
        let head =
            format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n");
        for chunk in [&head, "1\r\nx\r\n", "1\r\ny\r\n", "0\r\n\r\n"] {
            client.send_raw(chunk.as_bytes()).unwrap();
            std::thread::sleep(Duration::from_millis(5));
        }
        let response = client.read_response(method).unwrap();
        assert_eq!(
            (response.head.status, response.head.header("Connection")),
            (status, None),
            "{method} {target}"
        );
        assert_eq!(client.call("GET", "/v2/keys/<`", None).unwrap().head.status, 404, "{method} {target}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_burst_of_connections_fits_into_the_backlog() {
    const CLIENTS: usize = 300;
    let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    if limit.trim().parse().unwrap_or(0) < CLIENTS {
        return eprintln!("skipped: net.core.somaxconn is below {CLIENTS}");
    }
    let mut limits = Limits::default();
    limits.connections = 1;
    let (_running, address) = harness::start(Server::new(Store::in_memory()).limits(limits));
    let mut first = Client::new(address).unwrap();
    assert_eq!(first.call("GET", "/version", None).unwrap().head.status, 200);
    // None of these is accepted. The system would retry an attempt that does not fit after a second.
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(900));
    let waiting: Result<Vec<_>, _> = (0..CLIENTS).map(connect).collect();
    assert_eq!(waiting.map_err(|error| error.kind()).map(|all| all.len()), Ok::<_, ErrorKind>(CLIENTS));
}

/// The response is sent in chunks. A directory and a value are larger than one chunk.
fn a_large_listing_is_complete(keys: usize) {
    let store = Store::in_memory();
    let large = "é<".repeat(20 * keys);
    store.set("/large", &large).unwrap();
    let mut transaction = store.txn();
    for n in 0..keys {
        transaction = transaction.set(format!("/n/{:02}/{n}", n % 100), n);
    }
    transaction.commit().unwrap();
    let (_running, address) = harness::serve(&store);
    let mut client = Client::new(address).unwrap();
    let response = client.call("GET", "/v2/keys/?recursive=true", None).unwrap();
    assert_eq!(response.head.header("Transfer-Encoding"), Some("chunked"));
    let listing: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    let nodes = |node: &serde_json::Value| node["nodes"].as_array().unwrap().clone();
    let [value, directory] = &nodes(&listing["node"])[..] else { panic!("two nodes") };
    assert!(value["value"] == large);
    assert_eq!(nodes(directory).iter().map(|directory| nodes(directory).len()).sum::<usize>(), keys);
}

quick_and_long!(a_large_listing_is_complete, 2_000, 10_000);
