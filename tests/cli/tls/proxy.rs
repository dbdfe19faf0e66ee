//! Certificates of a proxy, and the permissions that its clients' certificates grant.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{KNOWN, Proxy, run_as};
use crate::servers::spinney;
use crate::support::certificates::Authority;
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::wait_until;

/// Sends a GET request with the certificate of root, and returns the lines of the response.
fn get(
    authority: &Authority,
    url: &str,
    target: &str,
    headers: &str,
) -> impl Iterator<Item = String> + use<> {
    let certificate = |name| CertificateDer::from_pem_file(authority.path(name)).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.crt")).unwrap();
    #[allow(deprecated, reason = "the other provider takes minutes to build")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let key = PrivateKeyDer::from_pem_file(authority.path("root.key")).unwrap();
    let config = builder.with_client_auth_cert(vec![certificate("root.crt")], key).unwrap();
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let stream = TcpStream::connect(url.strip_prefix("https://").unwrap()).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let mut stream = StreamOwned::new(connection, stream);
    write!(stream, "GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n").unwrap();
    BufReader::new(stream).lines().map_while(Result::ok)
}

const OF_ROOT: [(&str, &str); 3] =
    [("--ca-file", "ca.crt"), ("--cert-file", "root.crt"), ("--key-file", "root.key")];

/// A browser adds the certificate of its user to the requests of any page.
#[test]
fn a_page_of_another_site_is_a_guest_in_a_shared_watch() {
    let authority = Authority::new("ours");
    let server = authority.serve_with(&["--cors", "*"]);
    authority.sign_for_user("root");
    for words in ["set /a 1", "user add root:pw", "role add guest", "auth enable"] {
        let (is_done, said) = run_as(&authority, "root", &server.url, words);
        assert!(is_done, "{words}: {said}");
    }
    let status = |url: &str, headers: &str| {
        let line = get(&authority, url, "/v2/keys/a?wait=true&waitIndex=1", headers).next().unwrap();
        line.split(' ').nth(1).unwrap().to_owned()
    };
    let proxy =
        Proxy::start(&authority, &server.url, &[&OF_ROOT[..], &[("--trusted-ca-file", "ca.crt")]].concat());
    for (headers, expected) in
        [("", "200"), ("Origin: https://localhost\r\n", "200"), ("Origin: https://other.example\r\n", "401")]
    {
        assert_eq!([status(&server.url, headers), status(&proxy.url, headers)], [expected; 2], "{headers}");
    }
    // A guest cannot remove the header that marks it as a guest.
    let proxy = Proxy::start(&authority, &server.url, &OF_ROOT);
    assert_eq!(status(&proxy.url, "Connection: X-Spinney-User\r\n"), "401");
}

#[test]
fn a_proxy_uses_renewed_files_for_members() {
    let (authority, other) = (Authority::new("ours"), Authority::new("theirs"));
    let server = authority.serve();
    authority.sign("client");
    authority.sign_expired("proxy", "localhost");
    let replace_ca =
        |from: &Authority| std::fs::copy(from.path("ca.crt"), authority.path("members.crt")).unwrap();
    replace_ca(&other);
    let files = [("--ca-file", "members.crt"), ("--cert-file", "proxy.crt"), ("--key-file", "proxy.key")];
    let proxy = Proxy::start(&authority, &server.url, &files);
    proxy.wait_for_line("proxy.crt has expired at 2020-02-01T00:00:00Z: replace the file");

    authority.sign("proxy");
    replace_ca(&authority);
    wait_until("the proxy reaches the member", || {
        authority.run(spinney(), &KNOWN, &["--no-sync", "--endpoints", &proxy.url, "set", "/a", "1"]).0
            == Some(0)
    });
    proxy.wait_for_line("proxy.crt is in use for members");
}

#[test]
fn the_end_of_a_ca_is_logged_and_in_the_metrics() {
    let authority = Authority::expired("old");
    let server = authority.serve();
    authority.sign("root");
    let proxy = Proxy::start(&authority, &server.url, &OF_ROOT);
    let problem = "has expired at 2020-02-01T00:00:00Z: replace the file";
    proxy.wait_for_line(&format!("ca.crt of the CA \"old\" {problem}"));
    let file = authority.path_argument("ca.crt");
    let end = format!("spinney_certificate_expiry_timestamp_seconds{{file=\"{file}\"}} 1580515200");
    for url in [&proxy.url, &server.url] {
        assert!(get(&authority, url, "/metrics", "").any(|line| line == end), "{url}");
    }
    assert!(get(&authority, &server.url, "/spinney/v1/status", "").any(|line| line.contains(problem)));
}
