//! Errors of servers: Spinney's client reports them as etcdctl does.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::own;
use crate::servers::{LONG_TIMEOUTS, Server, clients, spinney};
use crate::support::addresses::free_addresses;
use crate::support::run::Run as _;

/// Starts a server that responds to each request with `status` and `hello`. With status 0, it never responds.
/// It runs until the test process exits.
fn serve(status: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut silent = Vec::new();
        for connection in listener.incoming().map_while(Result::ok) {
            if status == 0 {
                silent.push(connection);
            } else {
                thread::spawn(move || respond(connection, status));
            }
        }
    });
    url
}

fn respond(mut connection: TcpStream, status: u16) {
    let mut lines = BufReader::new(connection.try_clone().unwrap()).lines();
    while lines.next().is_some_and(|line| line.is_ok_and(|line| !line.is_empty())) {}
    let head = format!("HTTP/1.1 {status} X\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello");
    // The client may have closed the connection.
    let _ = connection.write_all(head.as_bytes());
}

/// Runs a command against the server at `url`: exit code, stdout, stderr.
fn outcome(mut client: Command, url: &str, words: &[&str]) -> (Option<i32>, String, String) {
    let output = client.args(["--endpoints", url]).args(words).run();
    let text = |bytes| String::from_utf8(bytes).unwrap().replace(url, "<url>");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Message of a command about keys, which has the errors of all endpoints twice.
fn of_all(error: &str) -> String {
    let all = "client: etcd cluster is unavailable or misconfigured";
    format!("Error:  {all}; error #0: {error}\n\nerror #0: {error}\n\n")
}

/// Message of the other commands.
fn in_short(error: &str) -> String {
    format!("client: etcd cluster is unavailable or misconfigured; error #0: {error}\n\n")
}

/// Starts a server without keys that closes the connection after it has received a write. It runs until the test process
/// exits. Returns its URL, and the number of writes that it has received.
fn serve_without_results() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let writes = Arc::new(AtomicUsize::new(0));
    let received = Arc::clone(&writes);
    thread::spawn(move || {
        let mut has_checked = false;
        for mut connection in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(connection.try_clone().unwrap()).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head.first().map_or("", String::as_str) {
                first if first.starts_with("GET") => (
                    "404 Not Found",
                    r#"{"errorCode":100,"message":"Key not found","cause":"/app","index":1}"#,
                ),
                first if first.starts_with("POST /spinney/v1/txn") && !has_checked => {
                    has_checked = true;
                    ("404 Not Found", "none")
                }
                _ => {
                    received.fetch_add(1, Ordering::SeqCst);
                    continue;
                }
            };
            let length = body.len();
            let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
            // The client may have closed the connection.
            let _ = connection.write_all((head + body).as_bytes());
        }
    });
    (url, writes)
}

#[test]
fn an_import_is_not_split_or_repeated_after_a_broken_connection() {
    // The system resets a connection that is closed before its data are read.
    let (url, writes) = serve_without_results();
    let import = ["--no-sync", "--endpoints", &url, "import", "--yes", "/app", "-"];
    let value = "x".repeat(1_000_000);
    let file = format!(r#"{{"a": "{value}", "b": "{value}"}}"#);
    let (code, _, err) = own::run(spinney(), &[&LONG_TIMEOUTS[..], &import].concat(), &file);
    assert!(code == 4 && err.starts_with("2 changes may have been made, since the server"), "{err}");
    assert_eq!(writes.load(Ordering::SeqCst), 1);
}

#[test]
#[ignore = "long"]
fn a_write_without_a_result_is_not_called_undone() {
    let (url, _) = serve_without_results();
    let words = ["--no-sync", "--endpoints", &url];
    let import = [&words[..], &["import", "--yes", "/app", "-"]].concat();
    let (code, _, err) = own::run(spinney(), &import, r#"{"port": 1}"#);
    assert!(
        code == 4 && err.starts_with("1 change may have been made, since the server has sent no"),
        "{err}"
    );

    // With the longer text, the connection is reset.
    for text in ["echo 1", "seq 9999"] {
        let mut edit = spinney();
        edit.env_remove("VISUAL").env("EDITOR", format!("f() {{ {text} > \"$1\"; }}; f"));
        let (code, _, err) = own::run(edit, &[&words[..], &["edit", "/app/port"]].concat(), "");
        let (said, kept) = err.trim().rsplit_once(' ').unwrap();
        assert!(code == 4 && said.ends_with("/app/port may be unchanged. The edited text is in"), "{err}");
        std::fs::remove_file(kept).unwrap();
    }

    let (code, _, err) = own::run(spinney(), &[&words[..], &["revert", "/app", "--to", "4"]].concat(), "");
    assert!(
        code == 4 && err.ends_with("\nThe change may have been made; `spinney history` shows it.\n"),
        "{err}"
    );
}

#[test]
fn a_revert_waits_for_its_response_beyond_the_header_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let (connection, _) = listener.accept().unwrap();
        thread::sleep(Duration::from_millis(100));
        respond(connection, 200);
    });

    // Only a client that has waited for the response can complain about its body.
    let words = ["--no-sync", "--timeout", "1ms", "--no-verify", "--reveal", "revert", "/app", "--to", "4"];
    let (_, _, err) = outcome(spinney(), &url, &words);
    assert!(err.contains("response is invalid json"), "{err}");
}

#[test]
fn a_write_that_cannot_be_retried_finds_the_endpoint_that_works() {
    let server = Server::spinney(&[]);
    let closed = format!("http://{}", free_addresses(1)[0]);
    let endpoints = [closed, serve(503), server.url.clone()].join(",");
    for words in [&["mk", "/a", "1"][..], &["rm", "/a"], &["mkdir", "/a"]] {
        let words = [&["--no-sync"][..], &LONG_TIMEOUTS, words].concat();
        let (code, _, err) = outcome(spinney(), &endpoints, &words);
        assert_eq!(code, Some(0), "{words:?}: {err}");
    }
}

#[test]
fn a_write_that_may_have_arrived_is_not_sent_to_the_next_endpoint() {
    let server = Server::spinney(&[]);
    own::good(&server, &["set", "/a", "1"]);
    let endpoints = format!("{},{}", serve_without_results().0, server.url);
    for line in ["rm /a", "mk --in-order /queue job", "set --swap-with-value 1 /a 2"] {
        let words = [&LONG_TIMEOUTS[..], &["--no-sync"], &line.split(' ').collect::<Vec<_>>()].concat();
        assert_eq!(outcome(spinney(), &endpoints, &words).0, Some(4), "{line}");
    }
    assert_eq!(own::good(&server, &["ls"]), "/a\n");
    assert_eq!(own::good(&server, &["get", "/a"]), "1\n");
}

#[test]
fn errors_are_reported_as_by_etcdctl() {
    let no_leader = "client: etcd member <url> has no leader";
    let bad_gateway = "client: etcd member <url> returns server error [Bad Gateway]";
    let no_json =
        "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";
    let late = "client: endpoint <url> exceeded header timeout";
    let soon = ["--no-sync", "--timeout", "300ms", "--total-timeout", "1h"];
    let in_all = ["--no-sync", "--timeout", "1h", "--total-timeout", "300ms"];
    let cases: Vec<(u16, Vec<&str>, i32, String)> = vec![
        (500, vec!["get", "/x"], 4, of_all(no_leader)),
        (503, vec!["--no-sync", "set", "/x", "1"], 4, of_all(no_leader)),
        (500, vec!["--no-sync", "rm", "/x"], 4, format!("Error:  {no_leader}\n")),
        (500, vec!["--no-sync", "mkdir", "/x"], 4, format!("Error:  {no_leader}\n")),
        (500, vec!["--no-sync", "watch", "/x"], 4, of_all(no_leader)),
        (500, vec!["--no-sync", "member", "list"], 1, in_short(no_leader)),
        (500, vec!["--no-sync", "user", "get", "x"], 1, in_short(no_leader)),
        (502, vec!["get", "/x"], 4, of_all(bad_gateway)),
        (502, vec!["--no-sync", "role", "list"], 1, in_short(bad_gateway)),
        (418, vec!["get", "/x"], 4, format!("Error:  {no_json}\n")),
        (418, vec!["--no-sync", "rm", "/x"], 4, format!("Error:  {no_json}\n")),
        (418, vec!["--no-sync", "member", "list"], 1, "unexpected status code 418\n".to_owned()),
        (418, vec!["--no-sync", "role", "list"], 1, "unexpected status code 418\n".to_owned()),
        (
            418,
            vec!["--no-sync", "user", "list"],
            1,
            "invalid character 'h' looking for beginning of value\n".to_owned(),
        ),
        (418, vec!["cluster-health"], 4, "Error:  unexpected status code 418\n".to_owned()),
        (0, [&soon[..], &["get", "/x"]].concat(), 4, of_all(late)),
        (0, [&soon[..], &["rm", "/x"]].concat(), 4, format!("Error:  {late}\n")),
        (0, [&soon[..], &["user", "list"]].concat(), 1, in_short(late)),
        (0, [&in_all[..], &["get", "/x"]].concat(), 4, "Error:  context deadline exceeded\n".to_owned()),
        (0, [&in_all[1..], &["get", "/x"]].concat(), 2, "Error:  context deadline exceeded\n".to_owned()),
        (0, [&in_all[..], &["member", "list"]].concat(), 1, "context deadline exceeded\n".to_owned()),
    ];
    let urls: Vec<_> = [0, 418, 500, 502, 503].into_iter().map(|status| (status, serve(status))).collect();
    for (status, words, code, said) in &cases {
        let (_, url) = urls.iter().find(|(of, _)| of == status).unwrap();
        let health = if words[0] == "cluster-health" {
            "cluster may be unhealthy: failed to list members\n"
        } else {
            ""
        };
        let expected = (Some(*code), health.to_owned(), said.clone());
        let may_have_written =
            *status != 418 && words.iter().any(|word| ["set", "rm", "mkdir"].contains(word));
        for client in clients() {
            let program = client.get_program().to_owned();
            let mut expected = expected.clone();
            if may_have_written && program == spinney().get_program() {
                expected.2 += "The change may have been made; `spinney history` shows it.\n";
            }
            assert_eq!(outcome(client, url, words), expected, "{program:?} {words:?}, status {status}");
        }
    }
}
