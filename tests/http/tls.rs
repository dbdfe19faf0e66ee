//! TLS listeners: server and client certificates, renewed files, and errors of invalid files.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use spinney::Store;
use spinney::http::{Cors, Running, Server, Tls};
use tempfile::TempDir;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};

use crate::support::addresses::listener;
use crate::support::http_client::Client;

/// A certificate authority, and a directory for the files that it signs.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Self { issuer, directory: crate::support::directory() }
    }

    /// Creates a certificate for the host and the user `name`.
    fn certificate(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn file(&self, name: &str, content: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    /// Writes a server certificate, its key, and the certificate of the authority.
    fn files(&self) -> [PathBuf; 3] {
        let (certificate, key) = self.certificate("localhost");
        [
            self.file("server.crt", &certificate.pem()),
            self.file("server.key", &key.serialize_pem()),
            self.file("ca.crt", &self.issuer.pem()),
        ]
    }
}

pub(crate) fn serve(store: &Store, tls: Tls) -> (Running, SocketAddr) {
    let running = Server::new(store.clone()).listen_tls(listener(), tls).start().unwrap();
    let address = running.addresses()[0];
    (running, address)
}

/// Sends a request for the version over TLS. The client trusts `authority`, and may have a certificate.
fn send(
    address: SocketAddr,
    authority: &Authority,
    client_certificate: Option<(rcgen::Certificate, KeyPair)>,
) -> std::io::Result<String> {
    send_request(address, authority, client_certificate, "GET /version HTTP/1.1\r\n")
}

/// Sends the request that begins with `head`.
fn send_request(
    address: SocketAddr,
    authority: &Authority,
    client_certificate: Option<(rcgen::Certificate, KeyPair)>,
    head: &str,
) -> std::io::Result<String> {
    exchange(address, client(authority, client_certificate, rustls::DEFAULT_VERSIONS), head)
        .map(|(response, _)| response)
}

fn client(
    authority: &Authority,
    client_certificate: Option<(rcgen::Certificate, KeyPair)>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(authority.issuer.der().to_vec())).unwrap();
    #[allow(deprecated, reason = "the other provider takes minutes to build")]
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).unwrap();
    let builder = builder.with_root_certificates(roots);
    let config = match client_certificate {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
            builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap()
        }
    };
    Arc::new(config)
}

/// Sends a request on a new connection. Returns the response, and whether the connection has resumed a session.
fn exchange(address: SocketAddr, client: Arc<ClientConfig>, head: &str) -> std::io::Result<(String, bool)> {
    let name = ServerName::try_from("localhost").unwrap();
    let connection = ClientConnection::new(client, name).unwrap();
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(crate::support::http_client::HANG_TIMEOUT))?;
    let mut stream = StreamOwned::new(connection, stream);
    write!(stream, "{head}Host: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok((response, stream.conn.handshake_kind() == Some(HandshakeKind::Resumed)))
}

#[test]
fn clients_with_the_authority_are_served_and_plain_http_is_refused() {
    let authority = Authority::new();
    let [certificate, key, _] = authority.files();
    let (_running, address) = serve(&Store::in_memory(), Tls::new(certificate, key).unwrap());
    let response = send(address, &authority, None).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains("etcdserver"), "{response}");

    let response = send_plain(address);
    assert!(response.starts_with("HTTP/1.0 400 ") && response.contains("to an HTTPS server"), "{response}");
}

/// Sends a request without TLS.
fn send_plain(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn one_listener_can_serve_clients_with_and_without_tls() {
    let authority = Authority::new();
    let [certificate, key, _] = authority.files();
    let server = Server::new(Store::in_memory());
    let running = server.listen_both(listener(), Tls::new(certificate, key).unwrap()).start().unwrap();
    let address = running.addresses()[0];
    assert!(send(address, &authority, None).unwrap().contains("etcdserver"));
    assert!(send_plain(address).contains("etcdserver"));
}

#[test]
#[ignore = "long"]
fn new_connections_use_renewed_files_once_these_are_valid() {
    let (old, new) = (Authority::new(), Authority::new());
    let [certificate, key, _] = old.files();
    let reports = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&reports);
    let tls = Tls::new(&certificate, &key).unwrap();
    let (_running, address) =
        serve(&Store::in_memory(), tls.on_report(move |line| reported.lock().unwrap().push(line.to_owned())));
    assert!(send(address, &old, None).is_ok());

    // The certificate is replaced before its key.
    let [new_certificate, new_key, _] = new.files();
    std::fs::copy(new_certificate, &certificate).unwrap();
    crate::support::wait_until("a report of the mismatch", || {
        std::thread::sleep(Duration::from_millis(50));
        assert!(send(address, &old, None).is_ok(), "the old certificate stays in use");
        reports.lock().unwrap().iter().any(|line| line.contains("it is not the key of the certificate"))
    });
    std::fs::copy(new_key, &key).unwrap();
    crate::support::wait_until("the new certificate", || {
        std::thread::sleep(Duration::from_millis(50));
        send(address, &new, None).is_ok()
    });
    assert!(send(address, &old, None).is_err());
    assert_eq!(reports.lock().unwrap().len(), 2, "{reports:?}");
}

#[test]
#[ignore = "long"]
fn a_renewal_that_clients_would_refuse_is_a_problem_and_is_not_used() {
    let authority = Authority::new();
    let renew = |hosts: &[&str], change: fn(&mut CertificateParams)| {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &authority.issuer).unwrap();
        authority.file("server.pem", &(certificate.pem() + &key.serialize_pem()))
    };
    let hosts = ["localhost", "db.test"];
    let file = renew(&hosts, |_| {});
    let store = Store::in_memory();
    let server = Server::new(store.clone()).client_urls(hosts.map(|host| format!("https://{host}:2379")));
    let running = server.listen_tls(listener(), Tls::new(&file, &file).unwrap()).start().unwrap();
    let assert_refused = |why: &str| {
        crate::support::wait_until(why, || {
            std::thread::sleep(Duration::from_millis(100));
            send(running.addresses()[0], &authority, None).unwrap();
            store.status().problems.iter().any(|problem| problem.contains(why))
        });
    };

    renew(&["other.test"], |_| {});
    assert_refused("lacks the advertised host db.test; the previous certificate stays in use");
    renew(&hosts, |params| params.not_after = rcgen::date_time_ymd(2020, 2, 1));
    assert_refused("it has expired at 2020-02-01");
    renew(&hosts, |params| params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth]);
    assert_refused("lacks serverAuth");
    renew(&hosts, |params| {
        params.distinguished_name.push(DnType::CommonName, "server");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    });
    assert_refused("it is marked as a CA");

    renew(&["db.test"], |_| {});
    crate::support::wait_until("a certificate without localhost is used", || {
        store.status().problems.is_empty()
    });
}

#[test]
#[ignore = "long"]
fn an_unreadable_key_is_a_problem_only_after_a_renewal() {
    let authority = Authority::new();
    let [certificate, key, _] = authority.files();
    let (report, reports) = std::sync::mpsc::channel();
    let tls = Tls::new(certificate, &key).unwrap().on_report(move |_| _ = report.send(()));
    let store = Store::in_memory();
    let (_running, address) = serve(&store, tls);
    let connect_until = |what: &str, holds: &dyn Fn() -> bool| {
        crate::support::wait_until(what, || {
            std::thread::sleep(Duration::from_millis(100));
            send(address, &authority, None).unwrap();
            holds()
        });
    };

    std::fs::remove_file(&key).unwrap();
    connect_until("a reload has failed", &|| reports.try_recv().is_ok());
    assert_eq!(store.status().problems, [""; 0]);

    // Even root cannot read a directory as a file.
    std::fs::create_dir(&key).unwrap();
    connect_until("the problem", &|| store.status().problems.iter().any(|it| it.contains("cannot read")));

    std::fs::remove_dir(&key).unwrap();
    authority.files();
    connect_until("the end of the problem", &|| store.status().problems.is_empty());
}

#[test]
fn a_renewed_certificate_may_come_from_another_ca_than_those_of_clients() {
    let (private, public) = (Authority::new(), Authority::new());
    let [certificate, key, ca] = private.files();
    let store = Store::in_memory();
    let (_running, address) = serve(&store, Tls::with_client_auth(&certificate, &key, ca).unwrap());

    let [new_certificate, new_key, _] = public.files();
    std::fs::copy(new_certificate, certificate).unwrap();
    std::fs::copy(new_key, key).unwrap();
    crate::support::wait_until("the new certificate", || {
        std::thread::sleep(Duration::from_millis(250));
        send(address, &public, Some(private.certificate("client"))).is_ok()
    });
    assert!(store.status().problems.is_empty());
}

#[test]
fn the_alert_for_a_seven_day_certificate_fires_only_in_the_last_fifth_of_its_lifetime() {
    let authority = Authority::new();
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(2020, 2, 1);
    params.not_after = rcgen::date_time_ymd(2020, 2, 8);
    let key = KeyPair::generate().unwrap();
    // The file also contains a CA, which expires much later.
    let chain = params.signed_by(&key, &authority.issuer).unwrap().pem() + &authority.issuer.pem();
    let file = authority.file("server.pem", &(chain + &key.serialize_pem()));
    let server = Server::new(Store::in_memory()).listen_both(listener(), Tls::new(&file, &file).unwrap());
    let running = server.start().unwrap();

    let metrics = Client::new(running.addresses()[0]).unwrap().call("GET", "/metrics", None).unwrap().text();
    let value_of = |name: &str| -> i64 {
        let line = metrics.lines().find(|line| line.starts_with(name)).unwrap();
        line.rsplit_once(' ').unwrap().1.parse().unwrap()
    };
    let end = params.not_after.unix_timestamp();
    let warning = "spinney_certificate_warning_timestamp_seconds";
    assert_eq!(value_of("spinney_certificate_expiry_timestamp_seconds"), end);
    assert_eq!(value_of(warning), end - 7 * 24 * 3600 / 5);
    assert!(include_str!("../../examples/deploy/alerts.yaml").contains(&format!("expr: {warning} < time()")));
}

#[test]
fn client_auth_accepts_only_certificates_of_the_authority() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    let (_running, address) =
        serve(&Store::in_memory(), Tls::with_client_auth(certificate, key, ca).unwrap());
    let response = send(address, &authority, Some(authority.certificate("client"))).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(send(address, &authority, None).is_err());
    assert!(send(address, &authority, Some(Authority::new().certificate("client"))).is_err());
}

/// A resumed session has no check of the certificate, so one that has expired meanwhile would keep its permissions.
#[test]
fn sessions_are_resumed_only_without_client_certificates() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    for (tls, resumes) in
        [(Tls::new(&certificate, &key), true), (Tls::with_client_auth(&certificate, &key, ca), false)]
    {
        let (_running, address) = serve(&Store::in_memory(), tls.unwrap());
        for version in rustls::ALL_VERSIONS {
            let client = client(&authority, Some(authority.certificate("client")), &[version]);
            let resumed = [(); 2]
                .map(|()| exchange(address, Arc::clone(&client), "GET /version HTTP/1.1\r\n").unwrap().1);
            assert_eq!(resumed, [false, resumes], "{version:?}");
        }
    }
}

#[test]
fn client_auth_accepts_a_certificate_that_is_itself_among_the_trusted_ones() {
    let (authority, other) = (Authority::new(), Authority::new());
    let [certificate, key, _] = authority.files();
    let client = other.certificate("client");
    let trusted = authority.file("clients.crt", &client.0.pem());
    let (_running, address) =
        serve(&Store::in_memory(), Tls::with_client_auth(certificate, key, trusted).unwrap());
    assert!(send(address, &authority, Some(client)).unwrap().starts_with("HTTP/1.1 200 OK\r\n"));
    assert!(send(address, &authority, Some(other.certificate("client"))).is_err());
}

#[test]
fn the_report_of_a_refused_client_says_how_its_authority_makes_a_valid_certificate() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    let reports = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&reports);
    let tls = Tls::with_client_auth(certificate, key, ca).unwrap();
    let (_running, address) = serve(
        &Store::in_memory(),
        tls.on_report(move |message| reported.lock().unwrap().push(message.to_owned())),
    );
    let (client_key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let client = params.signed_by(&client_key, &authority.issuer).unwrap();
    assert!(send(address, &authority, Some((client, client_key))).is_err());
    // The client may get the refusal before the server reports it.
    crate::support::wait_until("a report", || !reports.lock().unwrap().is_empty());
    let reports = reports.lock().unwrap();
    let [report] = &reports[..] else { panic!("{reports:?}") };
    assert!(report.contains("its certificate is marked as that of a CA; `openssl req "), "{report}");
    assert!(report.contains(" -CA ca.pem -CAkey ca.key -key client.key "), "{report}");
}

/// A browser adds the certificate of its user to the requests of any page.
#[test]
fn pages_of_other_origins_do_not_get_the_permissions_of_a_certificate() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    let store = Store::in_memory();
    store.set("/_spinney/auth/users/root", r#"{"user": "root"}"#).unwrap();
    store.set("/_spinney/auth/enabled", "true").unwrap();
    let page = "https://page.example";
    for (cors, is_listed) in [(Cors::Any, false), (Cors::Origins(vec![page.to_owned()]), true)] {
        let tls = Tls::with_client_auth(&certificate, &key, &ca).unwrap().users_by_common_name();
        let running = Server::new(store.clone()).cors(cors).listen_tls(listener(), tls).start().unwrap();
        for (origin, is_allowed) in
            [("", true), ("Origin: https://localhost\r\n", true), (&format!("Origin: {page}\r\n"), is_listed)]
        {
            let root = Some(authority.certificate("root"));
            let head = format!("POST /v2/keys/queue HTTP/1.1\r\nContent-Length: 0\r\n{origin}");
            let response = send_request(running.addresses()[0], &authority, root, &head).unwrap();
            let status = if is_allowed { "HTTP/1.1 201 " } else { "HTTP/1.1 401 " };
            assert!(response.starts_with(status), "{origin}: {response}");
        }
    }
}

#[test]
fn a_certificate_has_the_permissions_of_its_user_and_only_root_may_name_another() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    let store = Store::in_memory();
    store
        .set("/_spinney/auth/roles/app", r#"{"role": "app", "permissions": {"kv": {"read": ["/app"]}}}"#)
        .unwrap();
    store.set("/_spinney/auth/users/amy", r#"{"user": "amy", "roles": ["app"]}"#).unwrap();
    store.set("/_spinney/auth/users/root", r#"{"user": "root"}"#).unwrap();
    store.txn().set("/_spinney/auth/enabled", "true").set("/app", 1).set("/other", 1).commit().unwrap();
    let tls = Tls::with_client_auth(&certificate, &key, &ca).unwrap().users_by_common_name();
    let running = Server::new(store).listen_tls(listener(), tls).start().unwrap();
    for (user, named, key, status) in [
        ("amy", None, "app", 200),
        ("amy", None, "other", 401),
        ("amy", Some("root"), "app", 401),
        ("root", Some("amy"), "app", 200),
        ("root", Some("amy"), "other", 401),
    ] {
        let header = named.map(|name| format!("X-Spinney-User: {name}\r\n")).unwrap_or_default();
        let head = format!("GET /v2/keys/{key} HTTP/1.1\r\n{header}");
        let certificate = Some(authority.certificate(user));
        let response = send_request(running.addresses()[0], &authority, certificate, &head).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{user}: {head}{response}");
    }
}

#[test]
fn errors_name_the_invalid_file_and_the_cause() {
    let authority = Authority::new();
    let [certificate, key, ca] = authority.files();
    let (_, other_key) = authority.certificate("other");
    let other = authority.file("other.key", &other_key.serialize_pem());
    let empty = authority.file("empty", "");
    let missing = authority.directory.path().join("missing");
    let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let locked = authority.file("locked", locked);
    for (result, message) in [
        (Tls::new(&missing, &key), "missing"),
        (Tls::new(&certificate, &missing), "missing"),
        (Tls::new(&empty, &key), "empty: it holds no certificate"),
        (Tls::new(&certificate, &empty), "empty: it holds no private key"),
        (Tls::new(&certificate, &locked), "locked: its private key is encrypted"),
        (Tls::new(&certificate, &other), "other.key: it is not the key of the certificate in "),
        (Tls::with_client_auth(&certificate, &key, &empty), "empty"),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    assert!(Tls::with_client_auth(certificate, key, ca).is_ok());
}

#[test]
fn the_host_whitelist_applies_only_without_tls() {
    let authority = Authority::new();
    let [certificate, key, _] = authority.files();
    let server = Server::new(Store::in_memory()).host_whitelist(["db.example"]);
    let running = server.listen_both(listener(), Tls::new(certificate, key).unwrap()).start().unwrap();
    let address = running.addresses()[0];
    assert!(send(address, &authority, None).unwrap().starts_with("HTTP/1.1 200 OK"));
    let mut plain = crate::support::http_client::Client::new(address).unwrap();
    assert_eq!(plain.call("GET", "/version", None).unwrap().head.status, 421);
}

#[cfg(feature = "v3")]
#[test]
fn only_a_client_without_http_1_gets_http_2() {
    let authority = Authority::new();
    let [certificate, key, _] = authority.files();
    let (_running, address) = serve(&Store::in_memory(), Tls::new(certificate, key).unwrap());
    for (offered, chosen) in [(&["h2", "http/1.1"][..], "http/1.1"), (&["h2"], "h2")] {
        let mut config = Arc::unwrap_or_clone(client(&authority, None, rustls::DEFAULT_VERSIONS));
        config.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
        let name = ServerName::try_from("localhost").unwrap();
        let mut connection = ClientConnection::new(Arc::new(config), name).unwrap();
        connection.complete_io(&mut TcpStream::connect(address).unwrap()).unwrap();
        assert_eq!(connection.alpn_protocol(), Some(chosen.as_bytes()));
    }
}
