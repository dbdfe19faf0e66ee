//! Mirrors with `ClientTls`.

use std::thread;

use spinney::{ClientTls, Error, Store};

use super::{Proxy, run_as};
use crate::servers::Server;
use crate::support::certificates::Authority;
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::wait_until;

fn tls_of(ca: &Authority, name: &str) -> ClientTls {
    let [certificate, key] = ["crt", "key"].map(|extension| ca.path(&format!("{name}.{extension}")));
    ClientTls::with_client_auth(certificate, key, ca.path("ca.crt")).unwrap()
}

fn connect(url: &str, tls: ClientTls) -> Result<Store, Error> {
    Store::connector([url]).mirror("/app").tls(tls).request_timeout(HANG_TIMEOUT).connect()
}

#[test]
fn large_writes_and_changes_cross_each_other() {
    let ca = Authority::new("ours");
    let server = ca.serve();
    ca.sign("client");
    let mirrors = [(); 2].map(|()| connect(&server.url, tls_of(&ca, "client")).unwrap());
    let value = |key: usize| format!("{key:04}").repeat(5000);
    thread::scope(|scope| {
        for key in 0..20 {
            let mirror = &mirrors[key % 2];
            scope.spawn(move || mirror.set(format!("/app/{key}"), value(key)).unwrap());
        }
    });
    let late = connect(&server.url, tls_of(&ca, "client")).unwrap();
    for mirror in mirrors.iter().chain([&late]) {
        let has =
            |key| mirror.get(format!("/app/{key}")).is_ok_and(|node| node.value() == value(key).as_bytes());
        wait_until("the mirror has all keys", || (0..20).all(has));
    }
}

#[test]
fn a_refused_connection_names_the_cause() {
    let (ca, other) = (Authority::new("ours"), Authority::new("theirs"));
    let (server, plain) = (ca.serve(), Server::spinney(&[]));
    ca.sign("client");
    ca.sign_expired("expired", "localhost");
    other.sign("client");
    for (url, tls, cause) in [
        (&server.url, tls_of(&other, "client"), "ca.crt has signed the server's certificate"),
        (&server.url, ClientTls::new(ca.path("ca.crt")).unwrap(), "`ClientTls::with_client_auth`"),
        (&server.url, tls_of(&ca, "expired"), "expired.crt (CertificateExpired)"),
        (&server.url.replace("localhost", "127.0.0.1"), tls_of(&ca, "client"), "not valid for name"),
        (&plain.url.replace("http:", "https:"), tls_of(&ca, "client"), "use http://"),
    ] {
        let error = connect(url, tls).unwrap_err().to_string();
        assert!(error.contains(cause), "{cause:?} is not in {error:?}");
    }
}

#[test]
fn a_new_connection_uses_the_last_valid_files() {
    let ca = Authority::new("ours");
    let server = ca.serve();
    ca.sign_expired("client", "localhost");
    let tls = tls_of(&ca, "client");
    ca.sign("client");
    connect(&server.url, tls.clone()).unwrap();
    ca.write("client.key", String::new());
    connect(&server.url, tls).unwrap();
}

#[test]
fn the_certificate_names_the_user_also_through_a_proxy() {
    let ca = Authority::new("ours");
    let server = ca.serve();
    ["root", "reader"].iter().for_each(|name| ca.sign_for_user(name));
    for words in [
        "set /app/a 1",
        "user add root:pw",
        "user add reader:pw",
        "role add guest",
        "role add apps",
        "role grant apps --path /app* --read",
        "user grant reader --roles apps",
        "auth enable",
    ] {
        let (is_done, said) = run_as(&ca, "root", &server.url, words);
        assert!(is_done, "{words}: {said}");
    }
    let trusted = [("--ca-file", "ca.crt"), ("--trusted-ca-file", "ca.crt")];
    let own = [("--cert-file", "root.crt"), ("--key-file", "root.key")];
    let proxy = Proxy::start(&ca, &server.url, &[trusted, own].concat());
    for url in [&server.url, &proxy.url] {
        let reader = connect(url, tls_of(&ca, "reader")).unwrap();
        assert!(matches!(reader.set("/app/a", url.as_str()), Err(Error::Unauthorized { .. })), "{url}");
        connect(url, tls_of(&ca, "root")).unwrap().set("/app/a", url.as_str()).unwrap();
        wait_until("the reader has the change", || reader.get("/app/a").unwrap().value() == url.as_bytes());
    }

    let connector = Store::connector([&server.url]).tls(tls_of(&ca, "reader")).request_timeout(HANG_TIMEOUT);
    let error = connector.mirror("/jobs").connect().unwrap_err().to_string();
    assert!(error.contains("common name") && !error.contains("guest"), "{error}");
}
