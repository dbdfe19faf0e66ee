//! `spinney serve` as a service: service manager, signals, file descriptors, limits and environment files.

use std::io::Write as _;
#[cfg(target_os = "linux")]
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
#[cfg(target_os = "linux")]
use std::process::Stdio;
#[cfg(target_os = "linux")]
use std::thread;
use std::time::Duration;

use crate::servers::{Server, patient_client, signal_process, spinney};
use crate::support::certificates::Authority;
use crate::support::http_client::Client;
use crate::support::launcher::Launch as _;
#[cfg(target_os = "linux")]
use crate::support::now;
use crate::support::run::{Run as _, wait_for_exit};

fn serve(data: &Path, flags: &[&str]) -> Command {
    let mut command = spinney();
    command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]).arg(data).args(flags);
    command
}

#[test]
fn the_service_manager_is_notified_of_start_and_stop() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut command = serve(&directory.path().join("data"), &[]);
    command.env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "200000");
    let mut server = command.launch_with_log();
    let wait_for = |expected: &str| {
        let mut message = [0; 100];
        let mut is_expected = || {
            let length = manager.recv(&mut message).unwrap();
            message[..length] == *expected.as_bytes()
        };
        // The watchdog's messages come all the time.
        assert!((0..600).any(|_| is_expected()), "{expected} never came");
    };
    wait_for("EXTEND_TIMEOUT_USEC=60000000");
    wait_for("READY=1");
    let url = server.wait_for_url();
    TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
    wait_for("WATCHDOG=1");
    signal_process(&server, "TERM");
    wait_for("STOPPING=1");
    assert_eq!(wait_for_exit(&mut server).unwrap().code(), Some(0));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn a_lack_of_file_descriptors_is_logged() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    // The server raises its soft limit to the hard limit. It needs no files in /dev, which containers may lack.
    command.args([
        "-c",
        "ulimit -Sn 50 && ulimit -Hn 100 || exit
         unshare --mount true && exec unshare --mount sh -c 'mount -t tmpfs tmpfs /dev; exec \"$@\"' sh \"$@\"
         exec \"$@\"",
        "sh",
        env!("CARGO_BIN_EXE_spinney"),
    ]);
    command
        .args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"])
        .arg(directory.path().join("data"));
    let started = now();
    let mut server = command.launch_with_log();
    let url = server.wait_for_url();
    let connect = |_| TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
    let clients: Vec<_> = (0..90).map(connect).collect();
    let begins = server.log_until("problem: ");
    assert!(begins.contains("75 of 100 file descriptors are in use"), "{begins}");
    assert!(started.elapsed() < Duration::from_secs(10), "a lone server waits for no other members");
    drop(clients);
    server.log_until("resolved after");
}

#[test]
fn an_expired_certificate_is_in_the_metrics_and_the_log() {
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new("ours"));
    authority.sign_expired("server", "localhost");
    let file = authority.path_argument("server.crt");
    let mut server = serve(
        directory.path(),
        &[
            "--listen-client-urls",
            "http://127.0.0.1:0,https://127.0.0.1:0",
            "--cert-file",
            &file,
            "--key-file",
            &authority.path_argument("server.key"),
        ],
    )
    .launch_with_log();
    let address = server.wait_for_url().strip_prefix("http://").unwrap().parse().unwrap();
    let metrics = Client::new(address).unwrap().call("GET", "/metrics", None).unwrap().text();
    let end = format!("\nspinney_certificate_expiry_timestamp_seconds{{file=\"{file}\"}} 1580515200\n");
    assert!(metrics.contains(&end) && metrics.contains("\nspinney_problems 1\n"), "{metrics}");
    let begins = server.log_until("problem: ");
    let expected = format!("problem: the certificate in {file} has expired at 2020-02-01T00:00:00Z: ");
    assert!(begins.contains(&expected), "{begins}");
}

#[test]
fn a_restarted_member_ignores_flags_for_the_first_start() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let start = |flags: &[&str]| {
        let peer = [
            "--listen-peer-urls",
            "http://127.0.0.1:0",
            "--initial-advertise-peer-urls",
            "http://127.0.0.1:9",
        ];
        serve(&data, &[&peer[..], flags].concat()).launch_with_log()
    };
    let mut server = start(&["--name", "a", "--initial-cluster", "a=http://127.0.0.1:9"]);
    // The first response means that the member has written to its log.
    let url = server.wait_for_url();
    assert!(patient_client().args(["--endpoints", &url, "ls"]).run().status.success());
    signal_process(&server, "TERM");
    assert_eq!(wait_for_exit(&mut server).unwrap().code(), Some(0));
    for flags in [
        &["--name", "a", "--initial-cluster", "a=http://127.0.0.1:9", "--initial-cluster-state", "existing"]
            [..],
        &["--name", "b", "--initial-cluster", "a=http://127.0.0.1:9"],
        &["--name", "a", "--initial-cluster", "a=http://127.0.0.1:10"],
        &["--name", "a", "--initial-cluster", "a=http://127.0.0.1:9,b=http://127.0.0.1:10"],
    ] {
        let mut server = start(flags);
        let said = server.log_until("serves clients on ");
        let notes = ["already belongs to a member", "is ignored after the first start; the members are a"];
        assert!(notes.iter().any(|note| said.contains(note)), "{flags:?}: {said}");
        signal_process(&server, "TERM");
        assert_eq!(wait_for_exit(&mut server).unwrap().code(), Some(0));
    }
}

#[test]
#[ignore = "long"]
fn the_default_value_limit_is_that_of_etcd_and_flags_change_limits() {
    let large = format!("value={}", "v".repeat(9 << 20));
    assert!(Server::with_default_sizes(&[]).request("PUT", "/v2/keys/a", &large).starts_with("HTTP/1.1 201"));
    let small =
        ["--value-bytes", "1K", "--key-bytes=50", "--history=5", "--tree-bytes", "1G", "--log-bytes", "32M"];
    let server = Server::spinney(&small);
    assert!(
        server
            .request("PUT", "/v2/keys/a", &format!("value={}", "v".repeat(1024)))
            .starts_with("HTTP/1.1 201")
    );
    let refusal = server.request("PUT", "/v2/keys/a", &format!("value={}", "v".repeat(1025)));
    assert!(!refusal.starts_with("HTTP/1.1 20") && refusal.contains("1024"), "{refusal}");
}

#[test]
fn quotes_and_line_breaks_of_environment_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = spinney();
    command.arg("serve").current_dir(directory.path()).env("ETCD_LISTEN_CLIENT_URLS", "'http://127.0.0.1:0'");
    command.env("ETCD_DATA_DIR", "data\r").env("ETCD_NAME", "\"n1\"\r");
    let said = command.launch_with_log().log_until("serves clients on ");
    assert!(said.contains("data is open") && said.contains("member n1 serves"), "{said}");
    assert!(directory.path().join("data").is_dir());
    let output = serve(Path::new("data\r"), &[]).current_dir(directory.path()).run();
    assert!(String::from_utf8_lossy(&output.stderr).contains("has a control character"));
}

#[test]
fn config_files_of_etcd_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("etcd.conf.yml");
    let text = "name: 'n1'\ndata-dir: data\nlisten-client-urls: http://127.0.0.1:0\nadvertise-client-urls: http://db:1\n\
                wal-dir:\nenable-v2: true\nstrict-reconfig-check: false\nlog-outputs: [stderr]\nunheard-of: 1\n\
                cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]\ntls-min-version: TLS1.2\ntls-max-version: TLS1.3\n\
                proxy: 'off'\npeer-transport-security:\n  auto-tls: false\n  allowed-cn:\n\
                client-transport-security:\n  cert-file:\n  client-cert-auth: false\n";
    std::fs::write(&file, text).unwrap();
    let mut command = spinney();
    command.current_dir(directory.path()).args(["serve", "--name", "n2", "--config-file"]).arg(&file);
    command.env("ETCD_DATA_DIR", "elsewhere");
    let said = command.launch_with_log().log_until("serves clients on ");
    assert!(said.contains("data is open") && said.contains("member n1 serves"), "{said}");
    assert!(said.contains("flags and variables are ignored") && said.contains("unheard-of"), "{said}");
    for (text, why) in [
        ("name: [", "not YAML: line 2"),
        ("value-bytes: 10X", "invalid value '10X' for '--value-bytes"),
        ("force-new-cluster: maybe", "invalid boolean value \"maybe\" for -force-new-cluster"),
    ] {
        std::fs::write(&file, text).unwrap();
        let output = spinney().args(["serve", "--config-file"]).arg(&file).run();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains(why) && said.contains("etcd.conf.yml"), "{said}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn exec_watch_stops_its_programs() {
    let server = Server::spinney(&[]);
    let mut command = spinney();
    let script = "sleep 1000 & echo $!; wait";
    command.args([
        "--endpoints",
        &server.url,
        "exec-watch",
        "--after-index",
        "1",
        "/x",
        "--",
        "sh",
        "-c",
        script,
    ]);
    server.request("PUT", "/v2/keys/x", "value=1");
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut process = String::new();
    let mut said = BufReader::new(watch.stdout.take().unwrap());
    said.read_line(&mut process).unwrap();
    signal_process(&watch, "TERM");
    assert_eq!(wait_for_exit(&mut watch).unwrap().code(), None, "the signal ends the process");
    // The program also holds the pipe, which closes when both have exited.
    said.read_to_string(&mut String::new()).unwrap();
    let is_running = || {
        Path::new("/proc")
            .join(process.trim())
            .join("fd")
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some())
    };
    while is_running() {
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn no_error_shows_an_invalid_key() {
    let directory = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (directory.path().join("cert"), directory.path().join("key"));
    std::fs::write(&certificate, certified.cert.pem()).unwrap();
    let flat = certified.signing_key.serialize_pem().replace(['\n', '\r'], "");
    let start = |text: &str| {
        std::fs::File::create(&key).unwrap().write_all(text.as_bytes()).unwrap();
        let mut command = spinney();
        command
            .args(["serve", "--listen-client-urls", "https://127.0.0.1:0", "--cert-file"])
            .arg(&certificate);
        command.arg("--key-file").arg(&key).arg("--data-dir").arg(directory.path().join("data"));
        command
    };
    start(&certified.signing_key.serialize_pem()).launch_with_log().wait_for_url();
    let secret = &flat[40..flat.len() - 30];
    for text in [&flat, &flat[..flat.len() - 30], &flat.replace("-----END", "!-----END")] {
        let said = String::from_utf8(start(text).run().stderr).unwrap();
        assert!(said.contains("cannot use") && !said.contains(&secret[..20]), "{said}");
    }
}
