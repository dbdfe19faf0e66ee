//! HTTP/2, frame by frame: its other routes, pings, and clients that stop reading or stay idle.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde_json::{Value, json};
use spinney::Store;
use spinney::http::{Limits, Server};

use super::serve_with;
use crate::buffers::reserved_bytes;
use crate::harness;
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::v3_client::{Client, b64, items, text, with_prefix};
use crate::support::{in_own_process, quick_and_long, wait_until};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// Flag of the last frame of a stream, and of the response to a ping.
const END: u8 = 1;
const END_HEADERS: u8 = 4;

const NO_ERROR: [u8; 4] = [0; 4];
const CANCEL: [u8; 4] = [0, 0, 0, 8];

const STREAMS_MAX: u32 = 4_096;
const STREAM_WINDOW_BYTES: usize = 128 << 10;
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// A client that does not enlarge its window of 64 KiB by itself.
struct Connection(TcpStream);

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.extend([kind, flags]);
    frame.put_u32(stream);
    frame.extend(payload);
    frame
}

/// Encodes header fields without compression.
fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let encode = |(name, value): &(&str, &str)| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    fields.iter().flat_map(encode).collect()
}

fn grpc_head(path: &str) -> Vec<u8> {
    // Browsers cannot send gRPC, so its host may be any.
    let target = [(":method", "POST"), (":scheme", "http"), (":authority", "other.example"), (":path", path)];
    [fields(&target), fields(&[("content-type", "application/grpc"), ("te", "trailers")])].concat()
}

impl Connection {
    fn open(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        // The preface may arrive in chunks.
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".chunks(5).for_each(|chunk| stream.write_all(chunk).unwrap());
        let mut connection = Self(stream);
        connection.send(SETTINGS, 0, 0, &[]);
        connection
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        // A test notices a closed connection when it reads.
        let _ = self.0.write_all(&frame(kind, flags, stream, payload));
    }

    fn request(&mut self, stream: u32, method: &str, host: &str, path: &str) {
        self.send_head(stream, END, method, host, path);
    }

    /// Begins a request whose body never comes.
    fn begin_request(&mut self, stream: u32) {
        self.send_head(stream, 0, "POST", "localhost", "/v3/kv/range");
    }

    fn send_head(&mut self, stream: u32, flags: u8, method: &str, host: &str, path: &str) {
        let block =
            fields(&[(":method", method), (":scheme", "http"), (":authority", host), (":path", path)]);
        self.send(HEADERS, flags | END_HEADERS, stream, &block);
    }

    /// Sends each of `messages` in a frame of its own on the first stream, as gRPC for Go does, and as many at once
    /// as flow control allows. Returns the responses once there are as many.
    fn exchange(&mut self, path: &str, messages: &[Bytes]) -> Vec<Bytes> {
        self.send(HEADERS, END_HEADERS, 1, &grpc_head(path));
        self.open_windows();

        // The first frame of a server has its settings, which enlarge the window of a stream.
        self.until(SETTINGS).unwrap();
        self.send(SETTINGS, END, 0, &[]);
        let mut windows = [65_535, STREAM_WINDOW_BYTES];
        let mut unsent = messages.iter().peekable();
        let mut received = BytesMut::new();
        let mut responses = Vec::new();
        while responses.len() < messages.len() {
            let mut burst = Vec::new();
            while let Some(message) =
                unsent.next_if(|next| windows.iter().all(|window| next.len() <= *window))
            {
                windows = windows.map(|window| window - message.len());
                burst.extend(frame(DATA, 0, 1, message));
            }
            self.0.write_all(&burst).unwrap();

            let Frame { kind, stream, payload, .. } = self.receive().expect("the connection stays open");
            match kind {
                DATA => received.extend(payload),
                WINDOW_UPDATE => windows[stream as usize] += (&payload[..]).get_u32() as usize,
                RESET | GO_AWAY => panic!("after {} responses: {}", responses.len(), payload.escape_ascii()),
                _ => {}
            }
            while let Some(length) = received.get(1..5).map(|mut length| 5 + length.get_u32() as usize)
                && length <= received.len()
            {
                responses.push(received.split_to(length).freeze().slice(5..));
            }
        }
        responses
    }

    /// Whether the connection is still open once the server has read everything that was sent.
    fn answers_ping(&mut self) -> bool {
        self.send(PING, 0, 0, &[0; 8]);
        self.until(PING).is_some()
    }

    /// Returns the next frame, or `None` if the server has closed the connection.
    fn receive(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        if let Err(error) = self.0.read_exact(&mut head) {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the server is silent");
            return None;
        }
        let mut payload = vec![0; (&head[..]).get_uint(3) as usize];
        self.0.read_exact(&mut payload).ok()?;
        Some(Frame { kind: head[3], flags: head[4], stream: (&head[5..]).get_u32(), payload })
    }

    fn until(&mut self, kind: u8) -> Option<Frame> {
        std::iter::from_fn(|| self.receive()).find(|frame| frame.kind == kind)
    }

    /// Opens a connection whose first stream watches `key`.
    fn watch(address: SocketAddr, key: &str) -> Self {
        let mut connection = Self::open(address);
        connection.send_head(1, 0, "POST", "localhost", "/v3/watch");
        connection.send(DATA, END, 1, json!({"create_request": {"key": b64(key)}}).to_string().as_bytes());
        connection.until(DATA).unwrap();
        connection
    }

    /// Enlarges the windows of the connection and of its first stream by 1 GiB.
    fn open_windows(&mut self) {
        for stream in [0, 1] {
            self.send(WINDOW_UPDATE, 0, stream, &[0x40, 0, 0, 0]);
        }
    }

    /// Returns the values of the watch's next `count` events.
    fn watched_values(&mut self, count: usize) -> Vec<String> {
        let mut values = Vec::new();
        let mut line = Vec::new();
        while values.len() < count {
            let frame = self.receive().unwrap();
            assert_ne!(frame.kind, RESET);
            if frame.kind == DATA {
                line.extend(frame.payload);
            }
            if line.ends_with(b"\n") {
                let response: Value = serde_json::from_slice(&std::mem::take(&mut line)).unwrap();
                let events = items(&response["result"]["events"]);
                values.extend(events.iter().map(|event| text(&event["kv"]["value"])));
            }
        }
        values
    }

    /// Returns the body of the next response.
    fn body(&mut self) -> String {
        let mut body = Vec::new();
        loop {
            let frame = self.receive().unwrap();
            // The announcement of a graceful shutdown of the connection can overtake the last frames of a response.
            assert!(frame.kind != RESET && (frame.kind != GO_AWAY || frame.payload[4..8] == NO_ERROR));
            if frame.kind == DATA {
                body.extend(frame.payload);
            }
            if frame.kind <= HEADERS && frame.flags & END != 0 {
                return String::from_utf8(body).unwrap();
            }
        }
    }
}

#[test]
fn the_v2_api_is_served_with_its_checks() {
    let (store, mut limits) = (Store::in_memory(), Limits::default());
    limits.stop_timeout = HANG_TIMEOUT;
    let (running, address) =
        harness::start(Server::new(store.clone()).limits(limits).host_whitelist(["listed"]));
    let mut connection = Connection::open(address);
    connection.request(1, "PUT", "listed", "/v2/keys/a?value=1");
    assert!(connection.body().contains(r#""value":"1""#));
    connection.request(3, "PUT", "other", "/v2/keys/a?value=2");
    assert!(connection.body().contains("DNS rebinding"));
    connection.request(5, "HEAD", "listed", "/v2/keys/a");
    assert_eq!(connection.body(), "");
    assert_eq!(store.get("/a").unwrap().text(), Some("1"));

    connection.request(7, "GET", "listed", "/v2/keys/a?wait=true");
    wait_until("a watch", || store.status().watches.watchers == 1);
    store.set("/a", "3").unwrap();
    assert!(connection.body().contains(r#""value":"3""#));

    // A regular end would look like a success.
    connection.request(9, "GET", "listed", "/v2/keys/a?wait=true");
    connection.until(HEADERS).unwrap();
    running.stopper().stop();
    assert!(connection.until(RESET).is_some());
}

/// etcd's Go clients 3.4 and 3.5.0 send such values.
#[test]
fn an_authority_may_be_no_host() {
    let (_running, address) = harness::start(Server::new(Store::in_memory()).host_whitelist(["listed"]));
    let long = [&b"\x7f\x80\x01"[..], &[b'/'; 255]].concat();
    // The first three have the Huffman code. The second and the third are from RFC 7541, appendix C.
    for (value, expected) in [
        (&b"\x83\xff\xa3\x57"[..], "etcdserver"),
        (b"\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3", "etcdserver"),
        (b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff", r#""www.example.com" is refused"#),
        (b"\x0b/run/socket", "etcdserver"),
        (&long, "etcdserver"),
    ] {
        let mut connection = Connection::open(address);
        // A request refers to the field of the one before, or has it again. One is larger than a read.
        let new = [b"\x41", value].concat();
        let large = [&new[..], b"\x00\x01x\x7f\x80\x20", &[b'x'; 127 + 4096]].concat();
        for (stream, fields) in [(1, &new[..]), (3, b"\xbe"), (5, &large), (7, &new), (9, b"\xbf")] {
            connection.send(
                HEADERS,
                END | END_HEADERS,
                stream,
                &[b"\x82\x86\x04\x08/version", fields].concat(),
            );
            assert!(connection.body().contains(expected), "{value:?}");
        }
    }
}

/// gRPC's C core sends such values, and spells out the name of the field.
#[test]
fn an_authority_may_list_endpoints_or_name_a_socket() {
    let (_running, address) = harness::start(Server::new(Store::in_memory()).host_whitelist(["listed"]));
    for (value, expected) in [
        (&b"\x0f[::1]:1,[::1]:2"[..], "etcdserver"),
        (b"\x0crun%2Fsocket", "etcdserver"),
        // This is `a:1,a:1` in the Huffman code.
        (b"\x86\x1d\xc0\xfd\x0e\xe0\x7f", "etcdserver"),
        (b"\x07other:1", r#""other" is refused"#),
    ] {
        let mut connection = Connection::open(address);
        let spelled_out = [b"\x40\x0a:authority", value].concat();
        for (stream, field) in [(1, &spelled_out[..]), (3, b"\xbe")] {
            connection.send(
                HEADERS,
                END | END_HEADERS,
                stream,
                &[b"\x82\x86\x04\x08/version", field].concat(),
            );
            assert!(connection.body().contains(expected), "{value:?}");
        }
    }
}

#[test]
fn each_ping_is_acknowledged() {
    let (_running, address) = harness::serve(&Store::in_memory());
    let mut connection = Connection::open(address);
    for number in 0..20 {
        connection.send(PING, 0, 0, &[number; 8]);
        let response = connection.until(PING).unwrap();
        assert_eq!((response.flags, response.payload), (END, vec![number; 8]));
    }
}

#[test]
fn a_client_that_stops_reading_a_response_loses_its_connection() {
    let (store, _running, address) = serve_with(|limits| limits.write_timeout = Duration::from_millis(100));
    store.set("/large", "x".repeat(500_000)).unwrap();
    let mut connection = Connection::open(address);
    connection.request(1, "GET", "localhost", "/v2/keys/large");
    let frames = std::iter::from_fn(|| connection.receive()).filter(|frame| frame.kind == DATA);
    assert!(frames.map(|frame| frame.payload.len()).sum::<usize>() <= 65_535);
}

/// etcd's Go client would not resume the watch after a reset, and may be renewing leases on the same connection.
#[test]
fn a_paused_watcher_keeps_its_stream_and_its_connection() {
    let (store, _running, address) = serve_with(|limits| limits.write_timeout = Duration::from_secs(1));
    let mut connection = Connection::watch(address, "/large");
    let large = "x".repeat(500_000);
    store.set("/large", &*large).unwrap();
    std::thread::sleep(Duration::from_millis(2_500));
    store.set("/large", "after the pause").unwrap();

    connection.open_windows();
    assert!(connection.watched_values(2) == [&large, "after the pause"]);
    connection.request(3, "GET", "localhost", "/version");
    assert!(connection.body().contains("etcdserver"));
}

#[test]
fn frozen_watchers_starve_no_other_client() {
    const BUFFER_BYTES: usize = 8 << 20;
    const QUOTA_BYTES: usize = BUFFER_BYTES * 3 / 32;
    let (store, _running, address) = serve_with(|limits| limits.buffer_bytes = BUFFER_BYTES);
    let large = "x".repeat(200_000);

    // Each watcher has its own event, and together these exceed the whole pool for responses.
    let mut frozen = Vec::new();
    for number in 0..13 {
        let key = format!("/frozen/{number}");
        let mut connection = Connection::watch(address, &key);
        store.set(&key, &*large).unwrap();
        connection.until(DATA).unwrap();
        frozen.push(connection);
    }
    assert!((QUOTA_BYTES / 2..=QUOTA_BYTES).contains(&reserved_bytes(address)));

    let client = Client::grpc(address);
    let mut reader = Connection::watch(address, "/read");
    reader.open_windows();
    client.put_key("/read", &large);
    assert!(reader.watched_values(1) == [&*large]);
    assert_eq!(client.all_keys().len(), frozen.len() + 1);

    drop(frozen);
    wait_until("the buffers are released", || reserved_bytes(address) == 0);
}

#[test]
fn a_connection_ends_when_it_is_idle_but_not_while_it_waits() {
    const TIMEOUT: Duration = Duration::from_millis(200);
    let (store, _running, address) = serve_with(|limits| {
        (limits.head_timeout, limits.write_timeout, limits.stop_timeout) = (TIMEOUT, 10 * TIMEOUT, TIMEOUT);
    });
    let mut waiting = None;
    // On a busy machine, a connection can be idle for too long before its request.
    wait_until("a watch", || {
        let connection = waiting.insert(Connection::open(address));
        connection.request(1, "GET", "localhost", "/v2/keys/a?wait=true");
        let has_response =
            |frame: Frame| [HEADERS, GO_AWAY].contains(&frame.kind).then_some(frame.kind == HEADERS);
        std::iter::from_fn(|| connection.receive()).find_map(has_response) == Some(true)
    });
    let mut connection = waiting.unwrap();
    std::thread::sleep(4 * TIMEOUT);
    store.set("/a", "1").unwrap();
    assert!(connection.body().contains(r#""value":"1""#));
    assert!(connection.until(HEADERS).is_none());
}

#[test]
fn reset_streams_release_their_watches() {
    let (store, _running, address) = serve_with(|_| {});
    let mut connection = Connection::open(address);
    let streams = (1..400).step_by(2);
    streams.clone().for_each(|stream| connection.request(stream, "GET", "localhost", "/v2/keys/a?wait=true"));
    wait_until("all watches", || store.status().watches.watchers == 200);
    streams.take(150).for_each(|stream| connection.send(RESET, 0, stream, &CANCEL));
    wait_until("the other watches", || store.status().watches.watchers == 50);
    drop(connection);
    wait_until("no watch", || store.status().watches.watchers == 0);
}

#[test]
fn a_client_may_open_all_its_streams_at_once_and_cancel_them() {
    const MAX_CONCURRENT_STREAMS_4096: &[u8] = b"\x00\x03\x00\x00\x10\x00";
    let (_running, address) = harness::serve(&Store::in_memory());
    let settings = Connection::open(address).until(SETTINGS).unwrap().payload;
    assert!(settings.chunks(6).any(|setting| setting == MAX_CONCURRENT_STREAMS_4096), "{settings:?}");

    let request = |stream| frame(HEADERS, END | END_HEADERS, stream, b"\x82\x86\x04\x08/version");
    let streams = (0..STREAMS_MAX).map(|n| 2 * n + 1);
    let frames = streams.clone().map(request).chain(streams.map(|stream| frame(RESET, 0, stream, &CANCEL)));
    let mut connection = Connection::open(address);
    connection.0.write_all(&frames.collect::<Vec<_>>().concat()).unwrap();
    assert!(connection.answers_ping());
}

fn a_burst_of_renewals_is_answered(count: usize) {
    let (_store, _running, address) = serve_with(|_| {});
    Client::grpc(address).grant(1_000_000);
    let renewals = vec![with_prefix(b"\x08\xc0\x84\x3d"); count];
    let responses = Connection::open(address).exchange(KEEP_ALIVE, &renewals);
    // A response ends with the id, and with the TTL of 3,600 s.
    assert!(responses.iter().all(|response| response.ends_with(b"\x10\xc0\x84\x3d\x18\x90\x1c")));
}

// The long burst fills the window of its stream twice.
quick_and_long!(a_burst_of_renewals_is_answered, 2_000, 30_000);

#[test]
fn a_stream_may_create_all_its_watches_at_once() {
    let (_store, _running, address) = serve_with(|_| {});
    let create = |number| with_prefix(format!("\x0a\x06\x0a\x04{number:04}").as_bytes());
    let requests: Vec<_> = (0..10_000).map(create).collect();
    let responses = Connection::open(address).exchange("/etcdserverpb.Watch/Watch", &requests);
    // The last field is `created`. A refusal would go on with `canceled`.
    assert!(responses.iter().all(|response| response.ends_with(b"\x18\x01")));
}

/// gRPC for Go may end a request with an empty frame, so that its message is a small frame like that of a stream.
#[test]
#[ignore = "long"]
fn a_connection_may_make_all_its_calls_at_once() {
    let (_store, _running, address) = serve_with(|limits| limits.body_timeout = HANG_TIMEOUT);
    let call = |number: u32| {
        let put = with_prefix(format!("\x0a\x04{number:04}").as_bytes());
        let stream = 2 * number + 1;
        let head = frame(HEADERS, END_HEADERS, stream, &grpc_head("/etcdserverpb.KV/Put"));
        [head, frame(DATA, 0, stream, &put), frame(DATA, END, stream, &[])].concat()
    };
    let mut connection = Connection::open(address);
    connection.send(WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]);
    connection.0.write_all(&(0..STREAMS_MAX).flat_map(call).collect::<Vec<_>>()).unwrap();
    for _ in 0..STREAMS_MAX {
        connection.until(DATA).expect("the connection stays open");
    }
    assert_eq!(Client::grpc(address).all_keys().len(), STREAMS_MAX as usize);
}

/// Opens a connection that reads no response, so that its handler soon stops. It fills a whole window with frames of
/// one byte.
fn pause_with_full_window(address: SocketAddr) -> Connection {
    const INITIAL_WINDOW_SIZE_0: &[u8] = b"\x00\x04\x00\x00\x00\x00";
    let mut connection = Connection::open(address);
    connection.send(SETTINGS, 0, 0, INITIAL_WINDOW_SIZE_0);
    connection.until(SETTINGS).unwrap();
    connection.send(SETTINGS, END, 0, &[]);
    connection.send(HEADERS, END_HEADERS, 1, &grpc_head(KEEP_ALIVE));
    let renewal = with_prefix(b"\x08\x01");
    let frames =
        renewal.iter().cycle().take(STREAM_WINDOW_BYTES).flat_map(|byte| frame(DATA, 0, 1, &[*byte]));
    connection.0.write_all(&frames.collect::<Vec<_>>()).unwrap();
    assert!(connection.answers_ping());
    connection
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn unread_frames_take_little_memory_however_small_they_are() {
    const CONNECTIONS: usize = 10;
    if !in_own_process() {
        return;
    }
    let heap_bytes = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap();
        kib.parse::<usize>().unwrap() << 10
    };
    let (_store, _running, address) = serve_with(|_| {});
    let before = heap_bytes();
    let _paused: Vec<_> = (0..CONNECTIONS).map(|_| pause_with_full_window(address)).collect();
    // In h2's own queue, the frames would take 32 MiB for each connection.
    let each = heap_bytes().saturating_sub(before) / CONNECTIONS;
    assert!(each < 2 << 20, "{each}");
}

#[test]
#[ignore = "long"]
fn a_client_that_ignores_flow_control_loses_its_stream() {
    let (_store, _running, address) = serve_with(|_| {});
    let mut connection = pause_with_full_window(address);
    let renewals = with_prefix(b"\x08\x01").repeat(2_000);
    (0..20).for_each(|_| connection.send(DATA, 0, 1, &renewals));
    assert!(connection.until(RESET).is_some() && connection.answers_ping());
}

#[test]
fn the_first_closed_connection_of_each_kind_is_logged() {
    if !in_own_process() {
        return;
    }
    let (sender, lines) = mpsc::channel();
    spinney::set_notice_handler(move |line| sender.send(line.to_owned()).unwrap());
    let expect_line = |reason: &str| {
        let line = lines.recv_timeout(HANG_TIMEOUT).unwrap();
        assert!(
            line.starts_with("closed the connection of a client at 127.0.0.1: ") && line.contains(reason),
            "{line}"
        );
    };
    let (store, _running, address) = serve_with(|limits| limits.write_timeout = Duration::from_millis(100));

    assert!(Connection::open(address).answers_ping());
    for _ in 0..3 {
        let mut connection = Connection::open(address);
        connection.send(DATA, 0, 0, b"no stream");
        assert!(!connection.answers_ping());
    }
    expect_line("the rules of HTTP/2");

    store.set("/large", "x".repeat(500_000)).unwrap();
    let mut connection = Connection::open(address);
    connection.request(1, "GET", "localhost", "/v2/keys/large");
    expect_line("it has not read its response within 100ms");

    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"no request\r\n\r\n").unwrap();
    expect_line("400 Bad Request");
}

#[test]
fn the_streams_of_all_connections_are_limited() {
    const REFUSAL: &str = "too many requests are in progress";
    let (_store, _running, address) = serve_with(|limits| {
        // The server then has 4,097 streams: those of one connection, and one to wait.
        (limits.connections, limits.waits, limits.body_timeout) = (64, 1, HANG_TIMEOUT);
    });
    let is_refused = |connection: &mut Connection, stream| {
        connection.request(stream, "GET", "localhost", "/version");
        connection.body().contains(REFUSAL)
    };
    let (mut first, mut second) = (Connection::open(address), Connection::open(address));
    (0..4_095).for_each(|n| first.begin_request(2 * n + 1));
    assert!(!is_refused(&mut first, 8_191));
    [1, 3].into_iter().for_each(|stream| second.begin_request(stream));
    let mut streams = (5..).step_by(2);
    wait_until("a refusal", || is_refused(&mut second, streams.next().unwrap()));

    drop(first);
    wait_until("the streams are free", || !is_refused(&mut Connection::open(address), 1));
}
