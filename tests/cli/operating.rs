//! `spinney serve` on machines in unusual states.

use std::io::{BufRead as _, BufReader, PipeReader, PipeWriter, Write as _, pipe};
use std::path::Path;
use std::process::Stdio;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::own::on;
use crate::servers::{Server, signal_process, spinney};
use crate::support::launcher::{Launch as _, Process};
use crate::support::run::{Run as _, wait_for_exit};

/// Starts a server whose log is a pipe. Returns when it serves clients, with both ends of the pipe.
fn serve(data: &Path) -> (Process, BufReader<PipeReader>, PipeWriter) {
    let (log, writer) = pipe().unwrap();
    let mut command = spinney();
    command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]).arg(data);
    let server = command.stdin(Stdio::null()).stderr(writer.try_clone().unwrap()).launch();
    let mut log = BufReader::new(log);
    let mut said = String::new();
    while !said.contains("serves clients on") {
        log.read_line(&mut said).unwrap();
    }
    (server, log, writer)
}

#[test]
fn a_server_whose_log_is_not_read_stops_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, _log, mut writer) = serve(&directory.path().join("data"));
    // A pipe is writable while a write of so many bytes does not block.
    while poll(&mut [PollFd::new(&writer, PollFlags::OUT)], Some(&Timespec::default())).unwrap() > 0 {
        writer.write_all(&[b'x'; 4096]).unwrap();
    }
    signal_process(&server, "TERM");
    assert_eq!(wait_for_exit(&mut server).unwrap().code(), Some(0));
}

#[test]
fn a_url_with_another_scheme_is_corrected() {
    let output = spinney().args(["serve", "--listen-client-urls", "tcp://127.0.0.1:2379"]).run();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        said.trim_end().ends_with("should begin with http:// or https://, such as http://127.0.0.1:2379"),
        "{said}"
    );
}

/// Runs `tests/etcd_suites/run` with a `go` that builds `suite`, a shell script. Returns its exit code and output.
#[cfg(target_os = "linux")]
fn run_suite(suite: &str) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    std::fs::create_dir_all(root.join("src/go.etcd.io/etcd/tests/e2e")).unwrap();
    std::fs::write(root.join("suite"), format!("#!/bin/sh\n{suite}\n")).unwrap();
    // A function of bash, since a new program file may still be open for writing in the child of another test.
    let go = r#"go() { install "$ETCD_GOPATH/suite" "$4"; }; export -f go; exec "$0" Test"#;
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", go, concat!(env!("CARGO_MANIFEST_DIR"), "/tests/etcd_suites/run")]);
    let output = shell.env("ETCD_GOPATH", root).env("SPINNEY", spinney().get_program()).run();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
#[cfg(target_os = "linux")]
fn the_script_for_the_suites_of_etcd_fails_without_tests() {
    let (code, said) = run_suite("true");
    assert!(code == Some(1) && said.contains("no test of etcd matches Test"), "{said}");
}

#[test]
#[cfg(target_os = "linux")]
fn the_script_for_the_suites_of_etcd_ends_only_its_own_servers() {
    let directory = tempfile::tempdir().unwrap();
    let scratch = directory.path().display();
    let other = Server::spinney(&["--name", "testname"]);
    // The suite leaves a server running.
    let (code, said) = run_suite(&format!(
        r#"[ "$1" = -test.list ] && echo TestLeak && exit
        "$2/etcd" --name testname --listen-client-urls http://127.0.0.1:0 --data-dir {scratch}/data >{scratch}/log 2>&1 &
        for _ in $(seq 600); do grep -q published {scratch}/log && exit; sleep 0.05; done; exit 1"#
    ));
    assert!(code == Some(0) && said.contains("ok      TestLeak"), "{said}");
    crate::support::wait_until("the server has released its directory", || {
        spinney::Store::open(directory.path().join("data")).is_ok()
    });
    assert!(other.request("GET", "/health", "").contains("true"));
}

#[test]
fn the_client_shows_why_a_host_is_refused() {
    let server = Server::spinney(&["--host-whitelist", "localhost"]);
    let backup = server.scratch().join("backup");
    for words in [
        &["ls"][..],
        &["--no-sync", "ls"],
        &["cluster-health"],
        &["snapshot", "save", backup.to_str().unwrap()],
    ] {
        let (code, _, err) = on(&server, words);
        assert!(code != 0 && err.contains("add the host to --host-whitelist"), "{words:?}: {err}");
    }
}

#[test]
fn a_missing_previous_secret_may_be_removed_from_the_options() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("secret"), "a secret of many words").unwrap();
    let mut command = spinney();
    command.current_dir(directory.path()).env("ETCD_PREVIOUS_PEER_SECRET_FILE", "hunter2");
    command.args(["serve", "--peer-secret-file", "secret", "--listen-peer-urls", "http://127.0.0.1:0"]);
    let said =
        String::from_utf8(command.args(["--listen-client-urls", "http://127.0.0.1:0"]).run().stderr).unwrap();
    assert!(
        said.contains("remove this flag or ETCD_PREVIOUS_PEER_SECRET_FILE") && !said.contains("hunter2"),
        "{said}"
    );
}

#[test]
fn an_unknown_name_of_a_member_gets_the_known_ones() {
    let (code, _, err) = on(&Server::spinney(&["--name", "n1"]), &["member", "remove", "n9"]);
    assert!(code == 1 && err.ends_with("of n9.\nThe members are: n1\n"), "{err}");
}
