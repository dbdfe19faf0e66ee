//! Watches that return several changes, which recorded sessions cannot contain.

use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Command, Stdio};

use crate::servers::{LONG_TIMEOUTS, Server, clients, patient_client, servers, signal_process, spinney};
use crate::support::launcher::{Launch as _, Process};
use crate::support::run::Run as _;

/// A running `watch` or `exec-watch`. It is killed when it is dropped.
struct Watching {
    child: Process,
    lines: BufReader<ChildStdout>,
}

impl Watching {
    fn start(mut client: Command, server: &Server, arguments: &[&str]) -> Self {
        client.args(LONG_TIMEOUTS).arg("--endpoints").arg(&server.url).args(arguments);
        let mut child = client.stdin(Stdio::null()).stdout(Stdio::piped()).launch();
        let lines = BufReader::new(child.stdout.take().unwrap());
        Self { child, lines }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line
    }

    fn lines(&mut self, count: usize) -> String {
        (0..count).map(|_| self.line()).collect()
    }
}

#[test]
fn watch_forever_prints_each_change_until_interrupted() {
    for server in servers() {
        for client in clients() {
            let index = server.index().to_string();
            let mut watching =
                Watching::start(client, &server, &["watch", "-f", "-r", "--after-index", &index, "/w"]);
            server.request("PUT", "/v2/keys/w/a", "value=1");
            server.request("PUT", "/v2/keys/elsewhere", "value=1");
            assert_eq!(watching.lines(2), "[set] /w/a\n1\n");
            server.request("PUT", "/v2/keys/w/d?dir=true", "");
            server.request("PUT", "/v2/keys/w/a?prevExist=true", "value=2");
            assert_eq!(watching.lines(2), "[update] /w/a\n2\n");
            server.request("DELETE", "/v2/keys/w/a", "");
            assert_eq!(watching.lines(2), "[delete] /w/a\nPrevNode.Value: 2\n");
            server.request("PUT", "/v2/keys/w/b", "value=5&ttl=1");
            assert_eq!(watching.lines(4), "[set] /w/b\n5\n[expire] /w/b\n\n");

            signal_process(&watching.child, "INT");
            assert_eq!(watching.child.wait().unwrap().code(), Some(0));
            assert_eq!(watching.line(), "");
            server.request("DELETE", "/v2/keys/w?recursive=true", "");
        }
    }
}

#[test]
fn a_watch_does_not_continue_in_another_store() {
    let mut servers = [Server::spinney(&[]), Server::spinney(&[])];
    let index = servers[0].index().min(servers[1].index()).to_string();
    for (number, server) in servers.iter().enumerate() {
        server.request("PUT", "/v2/keys/w", &format!("value={number}"));
    }
    let endpoints = format!("{},{}", servers[0].url, servers[1].url);
    let mut client = patient_client();
    client.args(["--no-sync", "--endpoints", &endpoints, "watch", "-f", "--after-index", &index, "/w"]);
    let mut child = client.stdout(Stdio::piped()).stderr(Stdio::piped()).launch();
    let mut watching = Watching { lines: BufReader::new(child.stdout.take().unwrap()), child };

    let followed: usize = watching.line().trim().parse().unwrap();
    servers[1 - followed].request("PUT", "/v2/keys/w", "value=foreign");
    servers[followed].kill();
    assert_eq!(watching.line(), "");
    let said = std::io::read_to_string(watching.child.stderr.take().unwrap()).unwrap();
    assert!(said.contains("the data of another store"), "{said}");
}

/// Without etcdctl, which reads the arguments of `exec-watch` in another order if there are flags.
#[test]
fn exec_watch_runs_the_program_for_each_change() {
    for server in servers() {
        let index = server.index().to_string();
        let script = "echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
        let words = ["exec-watch", "--recursive", "--after-index", &index, "/x", "--", "sh", "-c", script];
        let mut watching = Watching::start(spinney(), &server, &words);
        for (form, line) in [("value=1", "set /x/a 1\n"), ("value=two", "set /x/a two\n")] {
            server.request("PUT", "/v2/keys/x/a", form);
            assert_eq!(watching.line(), line);
        }
        signal_process(&watching.child, "INT");
        assert_eq!(watching.child.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn exec_watch_runs_one_program_at_a_time_and_outlasts_awkward_values() {
    let server = Server::spinney(&[]);
    let index = server.index().to_string();
    for value in ["0.3", "a%00b", "%FF", &"x".repeat(140_000), "0"] {
        server.request("PUT", "/v2/keys/x?noValueOnSuccess=true", &format!("value={value}"));
    }
    let script = "sleep ${ETCD_WATCH_VALUE-0}; echo ${ETCD_WATCH_VALUE-unset}";
    let mut client = spinney();
    client.env("ETCD_WATCH_VALUE", "inherited");
    let words = ["exec-watch", "--after-index", &index, "/x", "--", "sh", "-c", script];
    assert_eq!(Watching::start(client, &server, &words).lines(5), "0.3\nunset\nunset\nunset\n0\n");
}

#[test]
fn exec_watch_passes_flags_to_the_program_and_reports_a_missing_one() {
    let server = Server::spinney(&[]);
    let index = server.index().to_string();
    server.request("PUT", "/v2/keys/x", "value=1");
    for arguments in [&["/x", "echo", "-r"][..], &["/x", "--", "echo", "-r"]] {
        let mut watching = Watching::start(
            spinney(),
            &server,
            &[&["exec-watch", "--after-index", &index], arguments].concat(),
        );
        assert_eq!(watching.line(), "-r\n");
    }

    let mut command = patient_client();
    command.args([
        "--endpoints",
        &server.url,
        "exec-watch",
        "--after-index",
        &index,
        "/x",
        "--",
        "/nonexistent",
    ]);
    let output = command.run();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "fork/exec /nonexistent: no such file or directory");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn watch_ends_when_its_stdout_is_closed() {
    let server = Server::spinney(&[]);
    let index = server.index().to_string();
    let arguments = ["watch", "--forever", "--after-index", &index, "/w"];
    let mut watching = Watching::start(spinney(), &server, &arguments);
    server.request("PUT", "/v2/keys/w", "value=1");
    assert_eq!(watching.line(), "1\n");
    let Watching { child, lines } = &mut watching;
    *lines =
        BufReader::new(Command::new("true").stdout(Stdio::piped()).spawn().unwrap().stdout.take().unwrap());
    // Processes that other tests start at this time may hold the pipe for a moment. After that, a write to it
    // ends the client without an error message.
    let code = loop {
        server.request("PUT", "/v2/keys/w", "value=2");
        if let Some(status) = child.try_wait().unwrap() {
            break status.code();
        }
        std::thread::sleep(std::time::Duration::from_millis(5));
    };
    assert_eq!(code, Some(1));
}

#[test]
fn exec_watch_runs_its_program_when_the_key_goes_with_its_directory() {
    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/dir/x", "value=1");
    let index = server.index().to_string();
    server.request("DELETE", "/v2/keys/dir?recursive=true", "");
    let words =
        ["exec-watch", "-r", "--after-index", &index, "/dir", "--", "sh", "-c", "echo $ETCD_WATCH_ACTION"];
    assert_eq!(Watching::start(spinney(), &server, &words).line(), "delete\n");
}
