//! Faults between the write, the request for its verdict, and the revert.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;

use super::{App, Fleet};

/// Sets `/app/pool` to a typo through a relay, and returns the exit code and stderr. `intercept` receives the head of
/// each request. It returns the head to forward, or `None` to close the connection without a response.
fn set_through_relay(
    fleet: &Fleet,
    flag: &str,
    intercept: impl Fn(String) -> Option<String> + Sync,
) -> (i32, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relay = listener.local_addr().unwrap();
    let member = fleet.address;
    thread::scope(|scope| {
        scope.spawn(|| {
            for client in listener.incoming() {
                let mut client = client.unwrap();
                let Some((head, body)) = read_request(&client) else { return };
                let Some(head) = intercept(head) else { continue };
                let head = head.replacen("\r\n", "\r\nConnection: close\r\n", 1);
                let mut server = TcpStream::connect(member).unwrap();
                server.write_all(&[head.as_bytes(), &body].concat()).unwrap();
                std::io::copy(&mut server, &mut client).unwrap();
            }
        });
        let url = format!("http://{relay}");
        let (code, _, err) = fleet.run(&["--endpoints", &url, "--no-sync", flag, "set", "/app/pool", "2O"]);
        // A connection without a request ends the relay.
        drop(TcpStream::connect(relay));
        (code, err)
    })
}

fn read_request(client: &TcpStream) -> Option<(String, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head).unwrap() == 0 {
            return None;
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    Some((head, body))
}

#[test]
fn a_server_without_verdicts_is_not_mentioned() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    // etcd and earlier versions ignore the header.
    let ignore_header = |head: String| Some(head.replace("X-Spinney-Verdict", "X-Ignored"));
    assert_eq!(set_through_relay(&fleet, "--verify", ignore_header), (0, String::new()));
}

#[test]
fn a_lost_verdict_is_a_warning_or_with_verify_an_error() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let lose_verdict = |head: String| if head.contains("/v1/verdict") { None } else { Some(head) };
    for (flag, expected_code) in [("--verify=false", 0), ("--verify", 4)] {
        let (code, err) = set_through_relay(&fleet, flag, lose_verdict);
        assert!(code == expected_code && err.contains("stored, but it is unknown whether"), "{err}");
    }
}

#[test]
fn a_revert_without_a_response_is_not_called_a_success() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let lose_revert = |head: String| if head.contains("/v1/undo") { None } else { Some(head) };
    let (code, err) = set_through_relay(&fleet, "--verify", lose_revert);
    assert!(code == 4 && err.contains("may or may not have been taken back"), "{err}");
}

#[test]
fn the_edit_of_another_writer_is_never_removed() {
    for (before_request, key, message) in [
        ("/v1/verdict", "/app/greeting", "to undo the edit: "),
        ("/v1/undo", "/app/greeting", "the edit was taken back"),
        ("/v1/undo", "/app/pool", "not taken back, because another edit has followed it"),
    ] {
        let fleet = Fleet::new();
        let _replica = fleet.guarded::<App>();
        let store = &fleet.store;
        let (code, err) = set_through_relay(&fleet, "--verify", |head| {
            if head.contains(before_request) {
                store.set(key, "7").unwrap();
            }
            Some(head)
        });
        assert!(code == 4 && err.contains(message), "{err}");
        assert_eq!(fleet.value(key), "7");
    }
}
