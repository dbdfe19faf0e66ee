//! `unix:PATH` for `serve`, for a store URL and for the client.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;

use spinney::Store;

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
    let connector = Store::connector([&url]).request_timeout(crate::support::http_client::HANG_TIMEOUT);
    let mirror = connector.connect().unwrap();
    mirror.set("/a", "1").unwrap();
    server.kill();
    let _server = Server::spinney_in(server.wait().2, &["--listen-client-urls", &url]);
    assert_eq!(run(&url, "set /a 2 --swap-with-value 1").0, 0);
    crate::support::wait_until("the mirror has the change", || mirror.get("/a").unwrap().value() == b"2");
}

#[test]
fn a_store_url_serves_at_a_private_socket_until_the_last_handle_is_dropped() {
    #[derive(serde::Deserialize)]
    struct App {
        port: u16,
    }

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let url = format!("unix:{}", path.display());
    let first = Store::open_url(format!("memory:?serve={url}")).wait().unwrap();
    let store = first.clone();
    drop(first);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    assert_eq!(run(&url, "set /app/port 80"), (0, "80\n".to_owned()));
    assert_eq!(run(&url, "get /app/port"), (0, "80\n".to_owned()));
    assert_eq!(run(&url, "ls /app"), (0, "/app/port\n".to_owned()));
    let app: spinney::settings::Live<App> = store.settings("/app").start().wait().unwrap();
    assert_eq!(app.load().port, 80);
    crate::support::wait_until("the settings are reported", || run(&url, "settings /app").0 == 0);
    drop(app);
    assert_eq!(run(&url, "rm /app/port").0, 0);

    drop(store);
    crate::support::wait_until("the socket is removed", || !path.exists());
}

#[test]
fn the_socket_of_a_store_url_can_be_in_or_beside_its_data_and_may_be_stale() {
    // The test changes the working directory.
    if !crate::support::in_own_process() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&directory).unwrap();
    fs::create_dir("empty").unwrap();
    std::os::unix::fs::symlink("empty", "link").unwrap();

    for (data, socket) in [("new", "./new/s"), ("empty", "link/s"), ("state/data", "state/s"), ("data", "s")]
    {
        let url = format!("dir:{data}?serve=unix:{socket}");
        for words in ["set /a 1", "get /a"] {
            let store = Store::open_url(&url).wait().unwrap();
            let second = Store::open_url(&url).wait().unwrap_err().to_string();
            assert!(second.contains("another program listens there"), "{second}");
            assert_eq!(fs::metadata(socket).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(run(&format!("unix:{socket}"), words), (0, "1\n".to_owned()));
            store.shutdown().wait().unwrap();

            // Leave a socket behind, as a killed process does.
            drop(UnixListener::bind(socket).unwrap());
        }
    }
}

#[test]
fn a_store_url_with_an_unusable_socket_changes_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    fs::write(format!("{root}/file"), "text").unwrap();
    let _listener = UnixListener::bind(format!("{root}/live")).unwrap();

    for (socket, reason) in [
        (String::new(), "must be HOST:PORT or unix:PATH"),
        (format!("{root}/a%00b"), "must be HOST:PORT or unix:PATH"),
        (format!("{root}/file"), "is not a socket"),
        (format!("{root}/live"), "another program listens there"),
        (format!("{root}/typo/s"), "its directory does not exist"),
        (format!("{root}/data/{}", "s".repeat(110)), "the limit for sockets"),
        (format!("{root}/s&cert_file=c&key_file=k"), "`cert_file` does not apply to a Unix socket"),
        (format!("{root}/s&host_whitelist=a"), "`host_whitelist` does not apply to a Unix socket"),
    ] {
        let error = Store::open_url(format!("dir:{root}/data?serve=unix:{socket}")).wait().unwrap_err();
        assert!(error.to_string().contains(reason), "{socket}: {error}");
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    assert_eq!(fs::read_to_string(format!("{root}/file")).unwrap(), "text");
    UnixStream::connect(format!("{root}/live")).unwrap();
}
