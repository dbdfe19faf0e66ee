//! Connections of the commands: proxies, trusted certificates, and passwords in URLs and redirections.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use crate::servers::{LONG_TIMEOUTS, Server, spinney};
use crate::support::run::Run as _;

/// Starts a proxy that rejects all requests and sends their headers to the channel.
fn proxy() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, seen) = channel();
    thread::spawn(move || {
        for mut connection in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(connection.try_clone().unwrap()).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let _ = sender.send(head.join("\n"));
            let _ = connection.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
        }
    });
    (address, seen)
}

#[test]
fn errors_of_a_proxy_have_its_url_without_the_password() {
    let (address, seen) = proxy();
    for (variable, url, request) in [
        ("http_proxy", "http://db.test:2379", "GET http://db.test:2379/v2/keys/a"),
        ("HTTPS_PROXY", "https://db.test:2379", "CONNECT db.test:2379"),
    ] {
        let mut command = spinney();
        command.env(variable, format!("http://u:hunter2@{address}"));
        let output = command.args(["--no-sync", "--endpoints", url, "get", "/a"]).run();
        let said = String::from_utf8(output.stderr).unwrap();
        let named = format!("the proxy http://u:***@{address} of {variable}");
        assert!(said.contains(&named) && said.contains("403 Forbidden"), "{said}");
        let received = seen.recv().unwrap();
        assert!(
            received.starts_with(request) && received.contains("Proxy-Authorization: Basic dTpodW50ZXIy"),
            "{received}"
        );
    }
    let mut command = spinney();
    command.env("http_proxy", &address).env("no_proxy", "other, 127.0.0.1:1, *.test");
    let server = Server::spinney(&[]);
    let output = command.args(["--endpoints", &server.url, "set", "/a", "1"]).run();
    assert_eq!(output.stdout, b"1\n", "loopback addresses need no proxy");
    assert!(seen.try_recv().is_err());
}

#[test]
fn a_self_signed_certificate_is_trusted_if_it_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    for name in ["server", "other"] {
        // `openssl req -x509` also creates certificates for an authority.
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        std::fs::write(file(name), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(file(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    let (certificate, key) = (file("server"), file("server.key"));
    let flags =
        ["--listen-client-urls", "https://localhost:0", "--cert-file", &certificate, "--key-file", &key];
    // The client has the same certificate.
    let server =
        Server::spinney(&[&flags[..], &["--client-cert-auth", "--trusted-ca-file", &certificate]].concat());
    let set = |words: &[&str], authorities: &str| {
        let own = ["--no-sync", "--endpoints", &server.url, "--cert-file", &certificate, "--key-file", &key];
        let output =
            spinney().env("SSL_CERT_FILE", authorities).args(own).args(words).args(["set", "/a", "1"]).run();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!(set(&["--ca-file", &certificate], ""), "1\n");
    assert_eq!(set(&[], &certificate), "1\n");
    let refused = set(&["--ca-file", &file("other")], "");
    assert!(refused.contains("a CA's own certificate") && refused.contains("openssl req"), "{refused}");
}

#[test]
fn no_output_has_a_password() {
    let server = Server::spinney(&[]);
    let with_password = server.url.replace("http://", "http://root:hunter2@");
    let unreachable = "http://root:hunter2@127.0.0.1:1";
    for words in [
        &["--debug", "--endpoints", &with_password, "user", "add", "u:hunter2"][..],
        &["--debug", "--endpoints", unreachable, "get", "/a"],
        &["--endpoints", "http://root:hunter2@127.0.0.1:x", "get", "/a"],
        &["--endpoints", "http://root:hunter2/@127.0.0.1:1", "get", "/a"],
        &["--endpoints", unreachable, "proxy", "--listen-client-urls", "http://127.0.0.1:0"],
        &["serve", "--listen-client-urls", unreachable],
        &["serve", "--listen-peer-urls", unreachable],
        &["serve", "--initial-cluster", "default=http://root:hunter2@127.0.0.1:1"],
        &["serve", "--listen-peer-urls", "http://127.0.0.1:0", "--peer-secret-file", "hunter2hunter2hunter2"],
        &["help", "get"],
        &["help"],
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut command = spinney();
        command
            .current_dir(directory.path())
            .env("ETCDCTL_ENDPOINTS", unreachable)
            .env("ETCDCTL_USERNAME", "root:hunter2");
        let output = command.args(words).run();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!said.is_empty() && !said.contains("hunter2"), "{words:?}: {said}");
    }
}

/// Server that gives one response to all requests but that for the members, and keeps their text.
struct FixedServer {
    url: String,
    requests: Receiver<String>,
    thread: Option<thread::JoinHandle<()>>,
}

impl FixedServer {
    /// `response` has the status and perhaps headers. `members` are the URLs that the server lists besides its own.
    fn start(response: String, members: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let list =
            serde_json::json!({ "members": [{ "clientURLs": ([&[url.as_str()], members].concat()) }] });
        let (sender, requests) = channel();
        let thread = thread::spawn(move || {
            for mut connection in listener.incoming().map_while(Result::ok) {
                let mut reader = BufReader::new(connection.try_clone().unwrap());
                let mut request = String::new();
                while reader.read_line(&mut request).unwrap_or(0) > 2 {}
                if request == "end" {
                    return;
                }
                let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: "));
                let length = length.map_or(0, |length| length.parse().unwrap());
                reader.take(length).read_to_string(&mut request).unwrap();
                let (head, body) = if request.starts_with("GET /v2/members ") {
                    ("200 OK", list.to_string())
                } else {
                    sender.send(request).unwrap();
                    (response.as_str(), r#"{"action":"get","node":{"key":"/a","value":"1"}}"#.to_owned())
                };
                let length = body.len();
                let whole =
                    format!("HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
                let _ = connection.write_all(whole.as_bytes());
            }
        });
        Self { url, requests, thread: Some(thread) }
    }

    fn redirecting(to: &Self) -> Self {
        Self::start(format!("307 Temporary Redirect\r\nLocation: {}/v2/keys/a", to.url), &[])
    }
}

impl Drop for FixedServer {
    fn drop(&mut self) {
        let connection = TcpStream::connect(self.url.strip_prefix("http://").unwrap());
        if connection.and_then(|mut connection| connection.write_all(b"end")).is_ok() {
            let _ = self.thread.take().unwrap().join();
        }
    }
}

#[test]
fn a_redirection_takes_passwords_only_to_endpoints_and_members() {
    let run = |endpoints: &str, words: &str| {
        let output = spinney()
            .args(["--timeout=60s", "--total-timeout=60s", "--endpoints", endpoints])
            .args(words.split(' '))
            .run();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let target = FixedServer::start("200 OK".to_owned(), &[]);
    let has_password = || target.requests.try_recv().unwrap().contains("\r\nAuthorization: Basic ");
    let first = FixedServer::redirecting(&target);
    assert_eq!((run(&first.url, "-u root:pw get /a").as_str(), has_password()), ("1\n", false));
    let both = format!("{},{}", first.url, target.url);
    assert_eq!((run(&both, "--no-sync -u root:pw get /a").as_str(), has_password()), ("1\n", true));
    // The client sorts the members, and uses the first one.
    let later = target.url.replace("127.0.0.1", "localhost");
    let member =
        FixedServer::start(format!("307 Temporary Redirect\r\nLocation: {later}/v2/keys/a"), &[&later]);
    assert_eq!((run(&member.url, "-u root:pw get /a").as_str(), has_password()), ("1\n", true));
    assert!(member.requests.try_recv().is_ok());

    let said = run(&first.url, "user add anna:hunter2");
    assert!(
        said.contains("the password was not sent; add it to --endpoints") && !said.contains("hunter2"),
        "{said}"
    );
    assert!(target.requests.try_iter().all(|request| !request.contains("hunter2")));
    let strict = FixedServer::start("401 Unauthorized".to_owned(), &[]);
    let said = run(&FixedServer::redirecting(&strict).url, "-u root:pw get /a");
    assert!(
        said.contains(&format!("redirects to {}, which is neither an endpoint nor a member", strict.url)),
        "{said}"
    );
}

/// Starts a mock member at an https URL, whose other member advertises `plain_url`. It responds to every request but
/// that for the members with `response`. Returns its URL and its certificate.
fn member_with_tls(plain_url: &str, response: String) -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate =
        rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    #[allow(deprecated, reason = "the product uses ring")]
    let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let members = json!({"members": [{"clientURLs": [url]}, {"clientURLs": [plain_url]}]}).to_string();
    let head = format!("HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 1\r\nContent-Length: {}", members.len());
    let members = format!("{head}\r\nConnection: close\r\n\r\n{members}");
    thread::spawn(move || {
        for connection in listener.incoming().map_while(Result::ok) {
            let mut stream =
                StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), connection);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let response = if head.starts_with("GET /v2/members ") { &members } else { &response };
            // An error means that the client has gone.
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (url, certificate.pem())
}

#[test]
fn a_command_for_https_never_moves_to_http() {
    let plain = TcpListener::bind("127.0.0.1:0").unwrap();
    plain.set_nonblocking(true).unwrap();
    let plain_url = format!("http://{}", plain.local_addr().unwrap());
    let directory = crate::support::directory();
    let ca = directory.path().join("ca.pem");

    for (status, reason) in [("500 X", "has no leader"), ("307 X", "which has no TLS")] {
        let response = format!("HTTP/1.1 {status}\r\nLocation: {plain_url}/\r\nContent-Length: 0\r\n\r\n");
        let (url, certificate) = member_with_tls(&plain_url, response);
        std::fs::write(&ca, certificate).unwrap();
        let mut command = spinney();
        command.args(LONG_TIMEOUTS).args(["--endpoints", &url, "-u", "ann:secret", "--ca-file"]).arg(&ca);
        let said = String::from_utf8(command.args(["get", "/a"]).run().stderr).unwrap();
        assert!(said.contains(reason) && plain.accept().is_err(), "{said}");
    }
}
