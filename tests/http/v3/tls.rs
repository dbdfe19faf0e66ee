//! gRPC over TLS: protocol negotiation and client certificates.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use spinney::Store;
use spinney::http::Tls;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::requests::{etcd_error, key};
use crate::harness::manage;
use crate::support::certificates::Authority;
use crate::support::v3_client::{self, Client, Error, block_on, text};
use crate::tls::serve;

/// A CA with certificates for the server and for the user `amy`.
fn authority() -> Authority {
    let ca = Authority::new("CA");
    ca.sign("server");
    ca.sign_for_user("amy");
    ca
}

/// Connects with trust in `ca`, and offers `protocols`. With a `signer`, the client has its certificate for `amy`.
fn connect(
    address: SocketAddr,
    ca: &Authority,
    signer: Option<&Authority>,
    protocols: &[&str],
) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca.path("ca.crt")).unwrap()).unwrap();
    #[allow(deprecated, reason = "the other provider takes minutes to build")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let mut config = match signer {
        None => builder.with_no_client_auth(),
        Some(signer) => {
            let certificate = CertificateDer::from_pem_file(signer.path("amy.crt")).unwrap();
            let key = PrivateKeyDer::from_pem_file(signer.path("amy.key")).unwrap();
            builder.with_client_auth_cert(vec![certificate], key).unwrap()
        }
    };
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let (connector, name) = (TlsConnector::from(Arc::new(config)), "localhost".try_into().unwrap());
    // In TLS 1.3, the client's handshake ends before the server checks its certificate.
    block_on(async { connector.connect(name, v3_client::connect(address).await).await.unwrap() })
}

#[test]
fn only_a_client_without_http_1_gets_http_2() {
    let (ca, store) = (authority(), crate::support::v3::open(Store::builder()));
    let (_running, address) = serve(&store, Tls::new(ca.path("server.crt"), ca.path("server.key")).unwrap());
    let stream = connect(address, &ca, None, &["h2", "http/1.1"]);
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));

    // gRPC's clients in Go and in C offer the first two.
    for protocols in [&["h2"][..], &["grpc-exp", "h2"], &[]] {
        let stream = connect(address, &ca, None, protocols);
        assert_eq!(stream.get_ref().1.alpn_protocol(), protocols.last().map(|name| name.as_bytes()));
        let client = Client::grpc_over(address, stream).unwrap();
        let mut watch = client.stream("watch");
        watch.send(json!({"create_request": key("a")}));
        assert_eq!(watch.next().unwrap().unwrap()["created"], true);
        // This takes several TLS records, and several HTTP/2 windows.
        let value = "v".repeat(300_000);
        client.put_key("a", &value);
        assert!(text(&watch.next().unwrap().unwrap()["events"][0]["kv"]["value"]) == value);
    }
}

#[test]
fn a_call_needs_a_trusted_certificate_and_has_its_user_unless_it_has_a_token() {
    let (ca, (store, _plain, plain)) = (authority(), super::serve());
    let permissions = json!({"kv": {"read": [], "write": ["/app/*"]}});
    manage(plain, "roles/app", json!({"role": "app", "permissions": permissions}));
    manage(plain, "users/root", json!({"user": "root", "password": "root"}));
    manage(plain, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
    manage(plain, "enable", json!({}));
    let tls = Tls::with_client_auth(ca.path("server.crt"), ca.path("server.key"), ca.path("ca.crt"));
    let (_running, address) = serve(&store, tls.unwrap().users_by_common_name());
    let client = |signer| Client::grpc_over(address, connect(address, &ca, signer, &["h2"]));

    let other = authority();
    for signer in [None, Some(&other)] {
        let result = client(signer).and_then(|client| client.call("kv/put", key("/app/a")));
        assert!(matches!(result, Err(Error { code: 14, .. })) && store.get("/app").is_err(), "{result:?}");
    }
    let amy = client(Some(&ca)).unwrap();
    amy.put_key("/app/a", "1");
    assert_eq!(store.edits("/app/a").wait().unwrap()[0].author.as_ref().unwrap().to_string(), "user amy");
    assert_eq!(amy.call("kv/put", key("/other")), etcd_error(7, "permission denied"));
    let login = amy.call("auth/authenticate", json!({"name": "root", "password": "root"})).unwrap();
    amy.with("token", login["token"].as_str().unwrap()).put_key("/other", "1");
}
