//! `unix:PATH` for `serve` and for the client.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::servers::{LONG_TIMEOUTS, Server, clear_variables, spinney};
use crate::serving::refused;
use crate::support::run::Run as _;

/// Runs a command at `endpoints`. Returns its exit code, and stdout followed by stderr.
fn run(endpoints: &str, words: &str) -> (i32, String) {
    let output = spinney().args(["--endpoints", endpoints]).args(LONG_TIMEOUTS).args(words.split(' ')).run();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_socket_has_the_same_keys_and_users_as_the_port() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("unix:{}/s", directory.path().display());
    let server = Server::spinney(&["--listen-client-urls", &format!("http://127.0.0.1:0,{url}")]);
    assert_eq!(run(&url, "set /app/a 1"), (0, "1\n".to_owned()));
    assert_eq!(run(&server.url, "get /app/a"), (0, "1\n".to_owned()));
    assert!(run(&url, "member list").1.contains(&format!(" clientURLs={} ", server.url)));

    server.enable_authentication("reader", "/app/*");
    assert_eq!(run(&url, "-u reader:reader get /app/a"), (0, "1\n".to_owned()));
    for words in ["-u reader:reader set /app/a 2", "-u reader:wrong get /app/a"] {
        let (code, said) = run(&url, words);
        assert!(code == 4 && said.contains("Insufficient credentials"), "{words}: {said}");
    }
}

#[test]
fn a_killed_server_starts_again_at_its_socket_and_a_stopped_one_removes_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let url = format!("unix://{}", path.display());
    let assert_absent = |why: &str| {
        let (code, said) = run(&url, "get /a");
        assert!(
            code == 2 && said.contains(&format!("dial unix {}: connect: {why}", path.display())),
            "{said}"
        );
    };
    let mut server = Server::spinney(&["--listen-client-urls", &url]);
    assert_eq!(run(&url, "set /a 1").0, 0);
    assert!(refused(&["--listen-client-urls", &url]).contains("another program listens there"));
    server.kill();
    assert_absent("connection refused");

    let server = Server::spinney_in(server.wait().2, &["--listen-client-urls", &url]);
    assert_eq!(run(&format!("{url}.missing,{url}"), "get /a"), (0, "1\n".to_owned()));
    server.signal("TERM");
    assert!(server.wait().0.success());
    assert_absent("no such file or directory");
}

#[test]
fn the_umask_sets_who_may_connect() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let mut command = Command::new("sh");
    clear_variables(&mut command);
    command.args(["-c", r#"umask 007 && exec "$@""#, "sh", env!("CARGO_BIN_EXE_spinney")]);
    let _server =
        Server::serve(command, directory, &["--listen-client-urls", &format!("unix:{}", path.display())]);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o770);
}

#[test]
fn invalid_urls_of_sockets_are_refused_with_the_way_out() {
    for (flag, url, way_out) in [
        ("--listen-client-urls", "unix:", "such as unix:/run/spinney.sock"),
        ("--listen-client-urls", "/run/s", "write unix:/run/s"),
        ("--listen-client-urls", "unixs:///run/s", "use unix:PATH"),
        ("--advertise-client-urls", "unix:/run/s", "name it in --listen-client-urls only"),
    ] {
        let said = refused(&[flag, url]);
        assert!(said.contains(way_out), "{said}");
    }
}

#[test]
#[cfg(feature = "connect")]
fn a_mirror_follows_a_server_at_a_socket_across_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("unix:{}/s", directory.path().display());
    let mut server = Server::spinney(&["--listen-client-urls", &url]);
    let connector =
        spinney::Store::connector([&url]).request_timeout(crate::support::http_client::HANG_TIMEOUT);
    let mirror = connector.connect().unwrap();
    mirror.set("/a", "1").unwrap();
    server.kill();
    let _server = Server::spinney_in(server.wait().2, &["--listen-client-urls", &url]);
    assert_eq!(run(&url, "set /a 2 --swap-with-value 1").0, 0);
    crate::support::wait_until("the mirror has the change", || mirror.get("/a").unwrap().value() == b"2");
}
