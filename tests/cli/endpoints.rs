//! Which server a command acts on, and when it moves to another.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::own::{Outcome, good, on, run};
use crate::servers::{LONG_TIMEOUTS, Server, servers, spinney};
use crate::support::launcher::{Launch as _, Process};
use crate::support::wait_until;
use spinney::testing::internals::Proxy;

const LEFT_BEHIND: &str = "HTTP/1.1 503 X\r\nX-Spinney-Left-Behind: true\r\n\r\n\
    {\"errorCode\":300,\"message\":\"Raft Internal Error\",\"cause\":\"the disk is full\",\"index\":0}";

/// Starts a mock member of the cluster `cluster_id`, whose other member advertises `peer_url`. It responds to every
/// request but that for the members with `response`, and runs until the test process exits.
fn mock_member(cluster_id: &str, peer_url: &str, response: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let members = json!({"members": [{"clientURLs": [url]}, {"clientURLs": [peer_url]}]});
    let members = format!("HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: {cluster_id}\r\n\r\n{members}");
    let response = response.to_owned();
    thread::spawn(move || {
        for mut connection in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let response = if head.starts_with("GET /v2/members ") { &members } else { &response };

            // Closing with an unread body would reset the connection. Errors mean that the client has gone.
            let _ = connection.write_all(response.as_bytes());
            let _ = connection.shutdown(Shutdown::Write);
            let _ = io::copy(&mut connection, &mut io::sink());
        }
    });
    url
}

/// Starts a [`mock_member`] of the same cluster as `server`.
fn mock_peer_of(server: &Server, response: &str) -> String {
    let members = server.request("GET", "/v2/members", "").to_lowercase();
    let cluster_id = members.lines().find_map(|line| line.strip_prefix("x-etcd-cluster-id: ")).unwrap();
    mock_member(cluster_id, &server.url, response)
}

/// The response to a watch that begins at `index`, and whose connection is then aborted.
fn aborted_watch(index: u64) -> String {
    format!("HTTP/1.1 200 OK\r\nX-Etcd-Index: {index}\r\nTransfer-Encoding: chunked\r\n\r\n")
}

/// Runs the command `line` in the scratch directory of `server`, with a JSON document on stdin.
fn run_at(endpoints: &str, server: &Server, line: &str) -> Outcome {
    let mut command = spinney();
    command.current_dir(server.scratch()).args(LONG_TIMEOUTS).args(["--endpoints", endpoints]);
    run(command, &line.split(' ').collect::<Vec<_>>(), r#"{"x": 1, "y": 2}"#)
}

fn launch_at(endpoints: &str, line: &str) -> Process {
    let mut command = spinney();
    command.args(LONG_TIMEOUTS).args(["--endpoints", endpoints]).args(line.split(' '));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).launch()
}

fn first_line(process: &mut Process) -> String {
    BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap()
}

#[test]
fn commands_act_on_the_given_server_whatever_it_advertises() {
    let production = Server::spinney(&[]);
    let spare = Server::spinney(&["--advertise-client-urls", &production.url]);
    good(&production, &["set", "/app/site", "production"]);
    let index = production.index();
    fs::write(spare.scratch().join("in"), "{{ site }}").unwrap();

    for (line, expected) in [
        ("set /app/site spare", "spare"),
        ("get /app/site", "spare"),
        ("tree /app", "spare"),
        ("history /app", "spare"),
        ("export /app", "spare"),
        ("watch --after-index 3 /app/site", "spare"),
        ("import --yes /app -", "2 changes made"),
        ("snapshot save backup", "3 keys"),
        ("role add reader", "created"),
        ("render --vars /app in -", "spare"),
        ("run --env /app -- printenv APP__SITE", "spare"),
        ("lock /job -- printenv ETCDCTL_ENDPOINTS", &spare.url),
        ("register /web/1 up -- sleep 0.1", ""),
        ("rm --recursive /app", ""),
    ] {
        let (code, out, err) = run_at(&spare.url, &spare, line);
        assert!(code == 0 && out.contains(expected), "{line}: {out}{err}");
    }
    assert_eq!(production.index(), index + 1, "only `index` itself has written");
}

#[test]
fn the_given_endpoint_comes_before_the_advertised_ones() {
    let server = Server::spinney(&[]);
    let member = mock_peer_of(&server, "HTTP/1.1 200 OK\r\n\r\n{\"node\":{\"value\":\"given\"}}");
    let tunnel = Proxy::start(member["http://".len()..].parse().unwrap());
    let (_, out, err) = run_at(&format!("http://{}", tunnel.address()), &server, "get /a");
    assert_eq!((out.as_str(), tunnel.connection_count()), ("given\n", 2), "{err}");
}

#[test]
fn a_request_does_not_move_to_another_cluster() {
    for server in servers() {
        let index = server.index();
        let foreign_member = mock_member("123", &server.url, LEFT_BEHIND);
        for endpoints in [format!("{foreign_member},{}", server.url), foreign_member] {
            for line in ["set /a 1", "get /_base", "watch /a", "snapshot save backup"] {
                let (code, _, err) = run_at(&endpoints, &server, line);
                assert!(code == 4 && err.contains("belongs to another cluster"), "{line}: {err}");
            }
            assert_eq!(run_at(&endpoints, &server, "rm /_base").0, 4);
        }
        assert_eq!(server.index(), index + 1);
    }
}

/// Starts a mock server of another cluster, which responds once. Returns its URL, and a thread that returns the head of
/// the request in lower case.
fn foreign_server() -> (String, thread::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let received = thread::spawn(move || {
        let (mut connection, _) = listener.accept().unwrap();
        let lines = BufReader::new(&connection).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        connection
            .write_all(b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 456\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        head.to_lowercase()
    });
    (url, received)
}

#[test]
fn an_advertised_server_of_another_cluster_gets_no_password() {
    let (foreign, received) = foreign_server();
    let member = mock_member("123", &foreign, LEFT_BEHIND);
    let (code, _, err) = run(
        spinney(),
        &[&LONG_TIMEOUTS[..], &["--endpoints", &member, "-u", "amy:hunter2", "get", "/a"]].concat(),
        "",
    );
    assert!(code == 4 && err.contains("belongs to another cluster"), "{err}");
    let head = received.join().unwrap();
    assert!(head.starts_with("get /v2/members ") && !head.contains("authorization"), "{head}");
}

#[test]
fn a_mirror_sends_no_password_to_an_advertised_server_of_another_cluster() {
    let (foreign, received) = foreign_server();
    let mut server = Server::spinney(&["--advertise-client-urls", &foreign]);
    let _wrapper = launch_at(&server.url, "-u amy:hunter2 register /web/1 up");
    wait_until("the key is registered", || on(&server, &["get", "/web/1"]).0 == 0);

    server.kill();
    let head = received.join().unwrap();
    assert!(head.starts_with("get /v2/members ") && !head.contains("authorization"), "{head}");
}

#[test]
fn a_script_is_told_that_a_write_without_a_response_may_have_been_made() {
    let member = mock_member("123", "", "");
    let is_told = |line: &str| {
        let words =
            [&LONG_TIMEOUTS[..], &["--endpoints", &member], &Vec::from_iter(line.split(' '))].concat();
        let (code, _, err) = run(spinney(), &words, "");
        assert_ne!(code, 0, "{line}");
        err.contains("\nThe change may have been made; ")
    };
    for write in [
        "set /a 1",
        "mk /a 1",
        "update /a 1",
        "mkdir /a",
        "rm /a",
        "rmdir /a",
        "undo 5",
        "revert /a --to 5",
        "user add amy:hunter2",
        "user remove amy",
        "role add web",
        "role grant web --path /a --read",
        "auth enable",
        "member add n2 http://127.0.0.1:7",
        "member update 12 http://127.0.0.1:7",
        "move-leader",
        "setdir /a",
        "updatedir /a",
    ] {
        assert!(is_told(write), "{write}");
    }
    for line in ["get /a", "user list", "revert /a --to 5 --dry-run"] {
        assert!(!is_told(line), "{line}");
    }
}

#[test]
fn the_refusal_of_a_retry_does_not_hide_that_the_first_attempt_may_have_been_applied() {
    let server = Server::spinney(&[]);
    let (code, _, err) = run_at(&server.url, &server, "update /a 1");
    assert!(code == 4 && !err.contains("may have been made"), "{err}");

    let (code, _, err) = run_at(&mock_peer_of(&server, ""), &server, "update /a 1");
    assert!(code == 4 && err.contains("Key not found") && err.contains("may have been made"), "{err}");
}

#[test]
fn a_wrapper_does_not_move_to_another_cluster() {
    let production = Server::spinney(&[]);
    production.raise_index(100);
    let mut spare = Server::spinney(&["--advertise-client-urls", &production.url]);
    let mut wrapper = launch_at(&spare.url, "register /web/1 up");
    wait_until("the key is registered", || on(&spare, &["get", "/web/1"]).0 == 0);

    spare.kill();
    wrapper.log_until("belongs to another cluster");
    assert_eq!(good(&production, &["ls", "/"]), "");
}

#[test]
fn a_wrapper_without_sync_tries_no_advertised_url() {
    let advertised = TcpListener::bind("127.0.0.1:0").unwrap();
    advertised.set_nonblocking(true).unwrap();
    let mut server = Server::spinney(&[
        "--advertise-client-urls",
        &format!("http://{}", advertised.local_addr().unwrap()),
    ]);
    // The second given endpoint closes each connection, and counts them.
    let second = TcpListener::bind("127.0.0.1:0").unwrap();
    let _wrapper = launch_at(
        &format!("{},http://{}", server.url, second.local_addr().unwrap()),
        "--no-sync register /web/1 up",
    );
    let (attempted, attempts) = mpsc::channel();
    thread::spawn(move || second.incoming().try_for_each(|_| attempted.send(())));
    wait_until("the key is registered", || on(&server, &["get", "/web/1"]).0 == 0);

    server.kill();
    attempts.try_iter().for_each(drop);
    for _ in 0..4 {
        attempts.recv_timeout(Duration::from_secs(60)).unwrap();
    }
    assert_eq!(advertised.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn every_request_moves_on_from_a_member_that_is_left_behind() {
    for server in servers() {
        let member = mock_peer_of(&server, LEFT_BEHIND);
        for (endpoints, flag) in [(format!("{member},{}", server.url), "--no-sync "), (member, "")] {
            for line in ["mk /a 1", "set /a 2", "get /a", "rm /a", "mkdir /a", "rmdir /a"] {
                let (code, _, err) = run_at(&endpoints, &server, &format!("{flag}{line}"));
                assert_eq!(code, 0, "{flag}{line}: {err}");
            }
        }
    }

    let server = Server::spinney(&[]);
    let member = mock_peer_of(&server, LEFT_BEHIND);
    let revert = format!("revert /app --to {}", server.index());
    for line in ["import --yes /app -", &revert, "snapshot save backup"] {
        let (code, _, err) = run_at(&member, &server, line);
        assert_eq!(code, 0, "{line}: {err}");
    }
    let (code, _, err) = run_at(&member, &server, &format!("--no-sync {revert}"));
    assert!(code == 4 && err.contains("the disk is full") && !err.contains("may have been made"), "{err}");
}

#[test]
fn a_removal_does_not_move_on_after_any_other_503() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/a", "1"]);
    assert_eq!(run_at(&mock_peer_of(&server, "HTTP/1.1 503 X\r\n\r\n"), &server, "rm /a").0, 4);
    assert_eq!(good(&server, &["get", "/a"]), "1\n");
}

#[test]
#[ignore = "long"]
fn a_request_moves_on_with_its_password() {
    let server = Server::spinney(&[]);
    server.enable_authentication("reader", "/*");
    let member = mock_peer_of(&server, LEFT_BEHIND);
    assert_eq!(run_at(&member, &server, "-u root:root user list").1, "reader\nroot\n");
    assert_eq!(run_at(&member, &server, "user list").0, 1);
}

#[test]
fn a_proxy_skips_an_advertised_url_of_another_cluster() {
    let production = Server::spinney(&[]);
    let spare = Server::spinney(&["--advertise-client-urls", &production.url]);
    good(&production, &["set", "/site", "production"]);
    let mut proxy = launch_at(&spare.url, "proxy --listen-client-urls http://127.0.0.1:0");
    let log = proxy.log_until("serves clients on ");
    let url = log.split_whitespace().last().unwrap();
    if !log.contains("the members are at") {
        proxy.log_until("the members are at");
    }

    assert_eq!(run_at(url, &spare, "set /site spare").0, 0);
    proxy.log_until("does not report this cluster's id");
    assert_eq!(good(&production, &["get", "/site"]), "production\n");
    assert_eq!(good(&spare, &["get", "/site"]), "spare\n");
}

#[test]
fn a_write_does_not_bypass_a_read_only_proxy() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/a", "1"]);
    let member = mock_peer_of(&server, "HTTP/1.1 404 X\r\n\r\n{\"errorCode\":100}");
    let mut proxy = launch_at(
        &member,
        "proxy --readonly --proxy-refresh-interval 0 --listen-client-urls http://127.0.0.1:0",
    );
    let url = proxy.wait_for_url();

    for line in ["set /a 2", "rm /a", "import --yes /app -"] {
        let (code, _, err) = run_at(&url, &server, line);
        assert!(code == 4 && err.contains("read-only proxy") && !err.contains("may have"), "{line}: {err}");
    }
    assert_eq!(good(&server, &["get", "/a"]), "1\n");

    // A user who names the member too may write there.
    assert_eq!(run_at(&format!("{url},{}", server.url), &server, "rm /a").0, 0);
}

#[test]
fn a_watch_that_moves_gets_the_changes_since_its_start() {
    for server in servers() {
        let member = mock_peer_of(&server, &aborted_watch(server.index()));
        good(&server, &["set", "/a", "missed"]);
        for line in ["watch /a", "exec-watch /a -- printenv ETCD_WATCH_VALUE"] {
            assert_eq!(first_line(&mut launch_at(&member, line)), "missed", "{line}");
        }
    }
}

/// A restore changes the cluster id, but continues the lineage.
#[test]
fn a_watch_follows_its_lineage_to_another_cluster_id() {
    let server = Server::spinney(&[]);
    let mut connection = TcpStream::connect(&server.url["http://".len()..]).unwrap();
    connection.write_all(b"GET /v2/keys HTTP/1.0\r\nX-Spinney-Lineage: ask\r\n\r\n").unwrap();
    let head = io::read_to_string(connection).unwrap();
    let lineage = head.lines().find(|line| line.to_lowercase().starts_with("x-spinney-lineage")).unwrap();

    let response = aborted_watch(server.index()).replace("OK", &format!("OK\r\n{lineage}"));
    good(&server, &["set", "/a", "1"]);
    assert_eq!(run_at(&mock_member("123", &server.url, &response), &server, "watch /a").1, "1\n");
}

#[test]
fn a_watch_that_moves_warns_if_its_start_has_left_the_history() {
    let server = Server::spinney(&["--history", "10"]);
    let index = server.index();
    let member = mock_peer_of(&server, &aborted_watch(index));
    for _ in 0..20 {
        server.index();
    }

    good(&server, &["set", "/a", "recent"]);
    let mut watch = launch_at(&member, "watch /a");
    watch.log_until("may have missed changes");
    assert_eq!(first_line(&mut watch), "recent");

    let (code, _, err) = run_at(&member, &server, &format!("watch --after-index {index} /a"));
    assert!(code == 4 && err.contains("401"), "{err}");
}

#[test]
fn a_watch_that_moves_fails_if_it_has_missed_a_write() {
    let server = Server::spinney(&["--history", "10"]);
    let member = mock_peer_of(&server, &aborted_watch(server.index()));
    good(&server, &["set", "/a", "missed"]);
    for _ in 0..20 {
        server.index();
    }
    let (code, _, err) = run_at(&member, &server, "watch /a");
    assert!(code == 4 && err.contains("401"), "{err}");
}
