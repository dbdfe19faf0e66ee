//! Watches over HTTP: behaviour that differs from etcd's, or that the recorded cases do not cover.

use crate::harness::{self, open_watch};
use crate::support::http_client::Client;
#[cfg(target_os = "linux")]
use crate::support::quick_and_long;
use spinney::Store;

/// Returns the index of the next event, which is one chunk of the body.
fn next_index(client: &mut Client) -> u64 {
    let line = client.chunk().unwrap().expect("an event");
    let event: serde_json::Value = serde_json::from_slice(&line).unwrap();
    event["node"]["modifiedIndex"].as_u64().unwrap()
}

/// Returns the maximum number of file descriptors of this process.
#[cfg(target_os = "linux")]
fn descriptors_max() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    line.and_then(|line| line.split_whitespace().nth(3)).and_then(|soft| soft.parse().ok()).unwrap_or(1024)
}

/// etcd sends only the first event of the history.
#[test]
fn a_stream_with_an_old_index_sends_the_history_then_new_events() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    for n in 0..50 {
        store.set("/a", n).unwrap();
        store.set("/b", n).unwrap();
    }
    let mut stream = open_watch(address, "/v2/keys/a?wait=true&stream=true&waitIndex=44");
    for expected in (44..103).step_by(2) {
        assert_eq!(next_index(&mut stream), expected);
    }
    for expected in 104..113 {
        store.set("/a", "live").unwrap();
        assert_eq!(next_index(&mut stream), expected);
    }
}

/// In etcd, a slow stream misses events without an error.
#[test]
fn a_gap_in_the_history_is_an_error() {
    let store = Store::builder().history(10).open().unwrap();
    let (_running, address) = harness::serve(&store);
    for n in 0..20 {
        store.set("/a", n).unwrap();
    }
    let mut client = Client::new(address).unwrap();
    let response = client.call("GET", "/v2/keys/a?wait=true&waitIndex=5", None).unwrap();
    assert_eq!((response.head.status, response.head.header("X-Etcd-Index")), (400, Some("23")));
    let expected = "{\"errorCode\":401,\"message\":\"The event in requested index is outdated and cleared\",\
                    \"cause\":\"the requested history has been cleared [14/5]\",\"index\":23}\n";
    assert_eq!(response.text(), expected);

    // The client reads nothing until there are more events than the socket buffers and the history can hold.
    let mut stream = open_watch(address, "/v2/keys/a?wait=true&stream=true");
    let value = "x".repeat(100 << 10);
    for _ in 0..400 {
        store.set("/a", &value).unwrap();
    }
    let mut last = Vec::new();
    while let Some(line) = stream.chunk().unwrap() {
        last = line;
    }
    let last = String::from_utf8(last).unwrap();
    assert!(last.starts_with("{\"errorCode\":401,") && last.ends_with("}\n"), "{last:.200}");
}

#[cfg(target_os = "linux")]
fn waiting_clients_need_no_threads_and_get_only_events_of_their_key(clients_max: usize) {
    if !crate::support::in_own_process() {
        return;
    }
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let waiting = clients_max.min(descriptors_max().saturating_sub(200) / 2);
    let threads_before = crate::support::thread_count();
    let mut clients: Vec<Client> =
        (0..waiting).map(|n| open_watch(address, &format!("/v2/keys/k{}?wait=true", n % 100))).collect();
    assert_eq!(store.status().watches.watchers, waiting);
    let threads = crate::support::thread_count();
    assert!(threads <= threads_before + 4, "threads: {threads_before}, then {threads}");

    let written = store.set("/k7", "now").unwrap().index().get();
    for client in clients.iter_mut().skip(7).step_by(100) {
        assert_eq!(next_index(client), written);
        assert_eq!(client.chunk().unwrap(), None);
    }
    let notified = clients.iter().skip(7).step_by(100).count();
    assert_eq!(store.status().watches.watchers, waiting - notified);
    drop(clients);
    crate::support::wait_until("no watch is left", || store.status().watches.watchers == 0);
}

#[cfg(target_os = "linux")]
quick_and_long!(waiting_clients_need_no_threads_and_get_only_events_of_their_key, 300, 2_000);

#[test]
fn clients_cannot_access_the_reserved_directory() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let mut client = Client::new(address).unwrap();
    let mut watch = open_watch(address, "/v2/keys/?wait=true&recursive=true&stream=true");
    let user = client.send("PUT", "/v2/auth/users/u", &[], Some(br#"{"user":"u","password":"p"}"#));
    user.and_then(|()| client.read_response("PUT")).unwrap();
    assert!(store.get("/_spinney/auth/users/u").is_ok());

    for target in ["/v2/keys/_spinney", "/v2/keys/%5fspinney/auth", "/v2/keys/_spinney/auth/users/u"] {
        assert_eq!(client.call("GET", target, None).unwrap().head.status, 404, "{target}");
    }
    // A client can write to a directory of that name, but that is another directory.
    let response = client.call("PUT", "/v2/keys/_spinney/auth/users/u", Some("value=mine")).unwrap();
    assert_eq!(response.head.status, 201);
    assert!(response.text().contains("\"key\":\"/_spinney/auth/users/u\""), "{}", response.text());
    let response = client.call("GET", "/v2/keys/_spinney?recursive=true", None).unwrap();
    assert!(
        response.text().contains("\"value\":\"mine\"") && !response.text().contains("argon2"),
        "{}",
        response.text()
    );
    assert!(store.get("/_spinney/auth/users/u").unwrap().text().unwrap().contains("argon2"));

    let written = store.set("/visible", "1").unwrap().index().get();
    assert_eq!(next_index(&mut watch), written, "a watch of the root gets no events of hidden keys");
    // As in etcd, a search of the history finds hidden keys. It does not find the reserved directory.
    let mut past = open_watch(address, "/v2/keys/?wait=true&recursive=true&waitIndex=1");
    assert_eq!(next_index(&mut past), written - 1);
}
