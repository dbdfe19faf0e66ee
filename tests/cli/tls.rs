//! TLS between clients, proxies and servers, and invalid certificate files.

#[cfg(feature = "connect-tls")]
mod mirrors;
mod proxy;

use std::io::{BufRead as _, BufReader};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose};

use crate::servers::{LONG_TIMEOUTS, Server, clients, spinney};
use crate::support::certificates::Authority;
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::launcher::{Launch as _, Process};
use crate::support::run::Run as _;

impl Authority {
    /// Starts a server that requires client certificates of this authority.
    pub(crate) fn serve(&self) -> Server {
        self.serve_with(&[])
    }

    pub(crate) fn serve_with(&self, flags: &[&str]) -> Server {
        self.sign("server");
        let (certificate, key, ca) = (
            self.path_argument("server.crt"),
            self.path_argument("server.key"),
            self.path_argument("ca.crt"),
        );
        let url = ["--listen-client-urls", "https://localhost:0"];
        let own = ["--cert-file", &certificate, "--key-file", &key];
        let server = Server::spinney(
            &[&url[..], &own, &["--client-cert-auth", "--trusted-ca-file", &ca], flags].concat(),
        );
        assert!(server.url.starts_with("https://localhost:"), "{}", server.url);
        server
    }

    /// Runs a command with certificate files of this directory, and returns its exit code and output.
    fn run(&self, mut client: Command, files: &[(&str, &str)], words: &[&str]) -> (Option<i32>, String) {
        for (flag, name) in files {
            client.arg(flag).arg(self.path(name));
        }
        let output = client.args(LONG_TIMEOUTS).args(words).run();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    }
}

const KNOWN: [(&str, &str); 3] =
    [("--ca-file", "ca.crt"), ("--cert-file", "client.crt"), ("--key-file", "client.key")];

#[test]
fn clients_with_certificates_are_served_over_tls() {
    let authority = Authority::new("ours");
    let server = authority.serve();
    authority.sign("client");
    let endpoint = ["--endpoints", &server.url];
    for client in clients() {
        let (code, said) = authority.run(client, &KNOWN, &[&endpoint[..], &["set", "/a", "1"]].concat());
        assert_eq!((code, said.as_str()), (Some(0), "1\n"));
    }
    // The server's own certificate is enough, without that of its authority.
    let without_authority = [("--ca-file", "server.crt"), KNOWN[1], KNOWN[2]];
    for client in clients() {
        let (code, said) =
            authority.run(client, &without_authority, &[&endpoint[..], &["get", "/a"]].concat());
        assert_eq!((code, said.as_str()), (Some(0), "1\n"));
    }
    let (code, said) = authority.run(spinney(), &KNOWN, &[&endpoint[..], &["cluster-health"]].concat());
    assert!(code == Some(0) && said.ends_with("cluster is healthy\n"), "{said}");
    server.signal("TERM");
    assert_eq!(server.wait().0.code(), Some(0));
}

/// If etcdctl is installed, it runs the same commands.
#[test]
fn clients_with_invalid_certificates_get_the_errors_of_etcdctl() {
    let authority = Authority::new("ours");
    let server = authority.serve();
    let other = Authority::new("theirs");
    other.sign("client");
    for name in ["client.crt", "client.key"] {
        std::fs::copy(other.path(name), authority.path(&format!("other-{name}"))).unwrap();
    }
    let foreign =
        [("--ca-file", "ca.crt"), ("--cert-file", "other-client.crt"), ("--key-file", "other-client.key")];
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    authority.sign_as("for-servers", params);
    let for_servers =
        [("--ca-file", "ca.crt"), ("--cert-file", "for-servers.crt"), ("--key-file", "for-servers.key")];
    let cases: [(&[(&str, &str)], &str); 4] = [
        (&for_servers, "remote error: tls: unsupported certificate"),
        (&KNOWN[..1], "remote error: tls: certificate required"),
        (&[], "x509: certificate signed by unknown authority"),
        (&foreign, "remote error: tls: unknown certificate authority"),
    ];
    for (files, why) in cases {
        let expected = format!(
            "Error:  client: etcd cluster is unavailable or misconfigured; error #0: {why}\n\nerror #0: {why}\n\n"
        );
        for client in clients() {
            let program = client.get_program().to_owned();
            let (code, text) = authority.run(client, files, &["--endpoints", &server.url, "get", "/a"]);
            // Go's client adds this if the alert arrives before the request is sent.
            let text = text.replace("readLoopPeekFailLocked: ", "");
            assert_eq!((code, text), (Some(4), expected.clone()), "{program:?} {files:?}");
        }
    }
}

/// Certificate of version 1, as `openssl x509 -req` makes it before OpenSSL 3.2.
const OF_VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBFTCBuwIUHYSwi1xaZ1lNoZmRkMFd/j5acaUwCgYIKoZIzj0EAwIwDDEKMAgG
A1UEAwwBdTAgFw0yNjEyMjAxNTEyMTVaGA8yMTI2MTEyNjE1MTIxNVowDDEKMAgG
A1UEAwwBdTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABB4z7rw0o1a84qQLzwZG
VJk0xUZbUYeIYp7/r8vkAVcJKkcgYWI06GNu6Oa1LLPnXeiYjEjGT5Wmn5laEryD
Jp0wCgYIKoZIzj0EAwIDSQAwRgIhAPh7HfMVRuP48gFbNbGMOTDqniXiuQ3NHrtm
m5hz5/p5AiEA5GXSoQBG1Ew7XtWvzPGO9yuQFyAKdM5vEnmC42vkN7s=
-----END CERTIFICATE-----
";

/// etcd accepts such certificates, so the server decides.
#[test]
fn clients_show_certificates_of_version_1_to_the_server() {
    let authority = Authority::new("ours");
    let server = authority.serve();
    authority.sign("client");
    authority.write("old.crt", OF_VERSION_1.to_owned());
    let files = [KNOWN[0], ("--cert-file", "old.crt"), KNOWN[2]];
    let (code, said) = authority.run(spinney(), &files, &["--endpoints", &server.url, "get", "/a"]);
    assert!(code == Some(4) && said.contains("remote error: tls: unknown certificate"), "{said}");
}

/// Starts a server with the certificate `NAME.crt`, and checks that clients report it as invalid.
fn assert_distrusted(authority: &Authority, name: &str, host: &str, why: &str) {
    let (certificate, key) =
        (authority.path_argument(&format!("{name}.crt")), authority.path_argument(&format!("{name}.key")));
    let url = ["--listen-client-urls", "https://localhost:0"];
    let server = Server::spinney(&[&url[..], &["--cert-file", &certificate, "--key-file", &key]].concat());
    let url = server.url.replace("localhost", host);
    for client in clients() {
        let program = client.get_program().to_owned();
        let (code, said) = authority.run(client, &KNOWN[..1], &["--endpoints", &url, "get", "/a"]);
        // The current time differs between runs.
        let said = match said.split_once("current time ") {
            Some((before, after)) => {
                format!("{before}current time NOW{}", &after[after.find(' ').unwrap()..])
            }
            None => said,
        };
        let first = said.lines().next().unwrap();
        let expected =
            format!("Error:  client: etcd cluster is unavailable or misconfigured; error #0: {why}");
        assert_eq!((code, first), (Some(4), expected.as_str()), "{program:?} {name} {host}");
    }
}

#[test]
fn servers_with_invalid_certificates_are_reported_as_by_etcdctl() {
    let authority = Authority::new("ours");
    let names = |names: &[&str]| {
        CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap()
    };
    authority.sign_as("elsewhere", names(&["a.example", "b.example"]));
    authority.sign_as("address", names(&["10.0.0.1"]));
    authority.sign_expired("past", "localhost");
    let mut future = names(&["localhost"]);
    future.not_before = rcgen::date_time_ymd(2222, 2, 1);
    authority.sign_as("future", future);
    let mut for_clients = names(&["localhost"]);
    for_clients.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    authority.sign_as("for-clients", for_clients);
    let of_usage = "x509: certificate specifies an incompatible key usage";
    assert_distrusted(&authority, "for-clients", "localhost", of_usage);
    let of_names = "x509: certificate is valid for a.example, b.example, not localhost";
    assert_distrusted(&authority, "elsewhere", "localhost", of_names);
    let no_address = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
    assert_distrusted(&authority, "elsewhere", "127.0.0.1", no_address);
    let of_address = "x509: certificate is valid for 10.0.0.1, not 127.0.0.1";
    assert_distrusted(&authority, "address", "127.0.0.1", of_address);
    let time = "x509: certificate has expired or is not yet valid: current time NOW is";
    assert_distrusted(&authority, "past", "localhost", &format!("{time} after 2020-02-01T00:00:00Z"));
    assert_distrusted(&authority, "future", "localhost", &format!("{time} before 2222-02-01T00:00:00Z"));
}

#[test]
fn tls_on_a_plain_port_and_http_on_a_tls_port_are_reported() {
    let authority = Authority::new("ours");
    let plain = Server::spinney(&[]);
    let url = plain.url.replace("http://127.0.0.1", "https://localhost");
    let why = "tls: first record does not look like a TLS handshake";
    for client in clients() {
        let (code, said) = authority.run(client, &KNOWN[..1], &["--endpoints", &url, "get", "/a"]);
        assert!(code == Some(4) && said.ends_with(&format!("\nerror #0: {why}\n\n")), "{said}");
    }
    let secret = authority.serve();
    let url = secret.url.replace("https", "http");
    for client in clients() {
        let (code, said) = authority.run(client, &[], &["--endpoints", &url, "get", "/a"]);
        assert!(code == Some(4) && said.starts_with("Error:  client: response is invalid json"), "{said}");
    }
}

#[test]
fn invalid_certificate_files_are_reported() {
    let authority = Authority::new("ours");
    let server = authority.serve();
    authority.sign("client");
    authority.sign("another");
    authority.write("empty", String::new());
    let armour = |side| format!("-----{side} ENCRYPTED PRIVATE KEY-----\n");
    authority.write("locked", format!("{}MIIB\n{}", armour("BEGIN"), armour("END")));
    let with = |ca: &'static str, certificate: &'static str, key: &'static str| {
        [("--ca-file", ca), ("--cert-file", certificate), ("--key-file", key)]
    };
    let cases = [
        (
            with("ca.crt", "client.crt", "another.key"),
            "tls: private key does not match public key".to_owned(),
        ),
        (
            with("ca.crt", "client.crt", "client.crt"),
            format!("cannot use {}: it holds no private key\n", authority.path_argument("client.crt")),
        ),
        (
            with("ca.crt", "client.crt", "locked"),
            format!("cannot use {}: its private key is encrypted; ", authority.path_argument("locked")),
        ),
        (
            with("ca.crt", "empty", "client.key"),
            format!("cannot use {}: it holds no certificate\n", authority.path_argument("empty")),
        ),
        (
            with("empty", "client.crt", "client.key"),
            format!("cannot use {}: it holds no certificate\n", authority.path_argument("empty")),
        ),
        (
            with("none", "client.crt", "client.key"),
            format!("open {}: no such file or directory", authority.path_argument("none")),
        ),
    ];
    for (files, why) in cases {
        let outcome = authority.run(spinney(), &files, &["--endpoints", &server.url, "get", "/a"]);
        assert!(outcome.0 == Some(1) && outcome.1.starts_with(&why), "{files:?}: {outcome:?}");
    }
}

/// A proxy. It is killed when it is dropped.
struct Proxy {
    _process: Process,
    url: String,
    /// Lines of its log.
    log: Receiver<String>,
}

impl Proxy {
    fn start(authority: &Authority, members: &str, files: &[(&str, &str)]) -> Self {
        let mut command = spinney();
        command.args(["proxy", "--endpoints", members, "--listen-client-urls", "https://localhost:0"]);
        command.args(["--proxy-dial-timeout", "30000", "--proxy-failure-wait", "100"]);
        for (flag, name) in files {
            command.arg(flag).arg(authority.path(name));
        }
        if files.iter().any(|(flag, _)| *flag == "--trusted-ca-file") {
            command.arg("--client-cert-auth");
        }
        let mut child = command.launch_with_log();
        let (lines, (sender, log)) = (BufReader::new(child.stderr.take().unwrap()).lines(), channel());
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut proxy = Self { _process: child, url: String::new(), log };
        proxy.url = proxy.wait_for_line("serves clients on ");
        proxy
    }

    /// Skips the lines of the log until one has `text`, and returns the rest of that line.
    fn wait_for_line(&self, text: &str) -> String {
        let mut skipped = Vec::new();
        while let Ok(line) = self.log.recv_timeout(HANG_TIMEOUT) {
            if let Some((_, rest)) = line.split_once(text) {
                return rest.to_owned();
            }
            skipped.push(line);
        }
        panic!("{text:?} is not in {skipped:?}");
    }
}

#[test]
fn a_proxy_uses_tls_with_members_and_clients() {
    let authority = Authority::new("ours");
    let server = authority.serve();
    ["client", "proxy"].iter().for_each(|name| authority.sign(name));
    let own = [("--cert-file", "proxy.crt"), ("--key-file", "proxy.key")];
    let trusting = [&own[..], &[("--ca-file", "ca.crt")]].concat();
    let proxy =
        Proxy::start(&authority, &server.url, &[&trusting[..], &[("--trusted-ca-file", "ca.crt")]].concat());
    let endpoint = ["--no-sync", "--endpoints", &proxy.url];
    for client in clients() {
        let (code, said) = authority.run(client, &KNOWN, &[&endpoint[..], &["set", "/a", "1"]].concat());
        assert_eq!((code, said.as_str()), (Some(0), "1\n"));
    }
    let (code, said) = authority.run(spinney(), &KNOWN[..1], &[&endpoint[..], &["get", "/a"]].concat());
    assert!(code == Some(4) && said.contains("certificate required"), "{said}");

    // The proxy does not use a member whose certificate is invalid.
    let other = Authority::new("theirs");
    std::fs::copy(other.path("ca.crt"), authority.path("other.crt")).unwrap();
    let proxy = Proxy::start(&authority, &server.url, &[&own[..], &[("--ca-file", "other.crt")]].concat());
    let endpoint = ["--no-sync", "--endpoints", &proxy.url];
    let (code, said) = authority.run(spinney(), &KNOWN, &[&endpoint[..], &["get", "/a"]].concat());
    assert!(
        code == Some(4) && said.contains("unable to get response") || said.contains("Bad Gateway"),
        "{said}"
    );
}

/// Runs a command with the certificate of `user`. Returns whether it succeeded, and its output.
fn run_as(authority: &Authority, user: &str, url: &str, words: &str) -> (bool, String) {
    let (certificate, key) = (format!("{user}.crt"), format!("{user}.key"));
    let files = [("--ca-file", "ca.crt"), ("--cert-file", &certificate), ("--key-file", &key)];
    let words: Vec<_> = ["--no-sync", "--timeout=60s", "--total-timeout=60s", "--endpoints", url]
        .into_iter()
        .chain(words.split(' '))
        .collect();
    let (code, said) = authority.run(spinney(), &files, &words);
    (code == Some(0), said)
}

#[test]
#[ignore = "long"]
fn the_common_name_of_a_certificate_is_the_user() {
    // There is a user with the name of the authority, too.
    let authority = Authority::new("boss");
    let server = authority.serve();
    ["root", "reader", "stranger"].iter().for_each(|name| authority.sign_for_user(name));
    for words in [
        "set /app/a 1",
        "set /other 1",
        "user add root:pw",
        "user add boss:pw",
        "user grant boss --roles root",
        "user add reader:pw",
        "role add apps",
        "role grant apps --path /app/* --read",
        "user grant reader --roles apps",
        "auth enable",
        "role remove guest",
    ] {
        let (is_done, said) = run_as(&authority, "root", &server.url, words);
        assert!(is_done, "{words}: {said}");
    }
    let assert_users = |url: &str| {
        for (user, words, is_allowed) in [
            ("reader", "get /app/a", true),
            ("reader", "watch --after-index 1 /app/a", true),
            ("reader", "set /app/a 2", false),
            ("reader", "get /other", false),
            ("reader", "user list", false),
            ("reader", "-u root:pw get /other", true),
            ("reader", "-u reader:wrong get /app/a", false),
            ("stranger", "get /app/a", false),
            ("stranger", "watch --after-index 1 /app/a", false),
            ("stranger", "-u reader:pw get /app/a", true),
            ("root", "get /other", true),
            ("root", "user list", true),
        ] {
            let (is_done, said) = run_as(&authority, user, url, words);
            assert_eq!(is_done, is_allowed, "{user} {words} at {url}: {said}");
        }
    };
    assert_users(&server.url);

    // A proxy names its clients, and the member believes the certificate of root.
    let root = [("--ca-file", "ca.crt"), ("--cert-file", "root.crt"), ("--key-file", "root.key")];
    let strict = [&root[..], &[("--trusted-ca-file", "ca.crt")]].concat();
    assert_users(&Proxy::start(&authority, &server.url, &strict).url);

    // Clients do not get the permissions of a proxy.
    let reader = [root[0], ("--cert-file", "reader.crt"), ("--key-file", "reader.key")];
    for files in [root, reader] {
        let proxy = Proxy::start(&authority, &server.url, &files);
        for (words, is_allowed) in [("get /app/a", false), ("-u reader:pw get /app/a", true)] {
            let (is_done, said) = run_as(&authority, "reader", &proxy.url, words);
            assert_eq!(is_done, is_allowed, "{words} with {files:?}: {said}");
        }
    }

    // With another certificate than that of root, a proxy can name only its own user.
    let strict = [&reader[..], &[("--trusted-ca-file", "ca.crt")]].concat();
    let proxy = Proxy::start(&authority, &server.url, &strict);
    for (user, is_allowed) in [("reader", true), ("root", false)] {
        let (is_done, said) = run_as(&authority, user, &proxy.url, "get /app/a");
        assert_eq!(is_done, is_allowed, "{user} through the proxy of reader: {said}");
    }
}
