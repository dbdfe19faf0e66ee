//! TLS for the server and the client of the HTTP API, for members and for mirrors: rustls, with certificates and keys
//! from PEM files.

#[cfg(feature = "tls")]
pub(crate) mod certificate;
#[cfg(any(feature = "client", feature = "connect-tls"))]
pub(crate) mod client;
#[cfg(feature = "cli")]
pub(crate) mod member_tls;
#[cfg(feature = "connect-tls")]
pub(crate) mod mirror;
#[cfg(all(feature = "cluster", feature = "tls"))]
pub(crate) mod peer_certificate;
#[cfg(all(feature = "cluster", feature = "tls"))]
mod peer_verifier;
#[cfg(all(feature = "cluster", feature = "tls"))]
pub(crate) mod peers;
pub(crate) mod pem;
#[cfg(feature = "tls")]
pub(crate) mod renewal;
#[cfg(any(all(feature = "cluster", feature = "tls"), feature = "connect-tls"))]
pub(crate) mod session;
#[cfg(feature = "tls")]
pub(crate) mod subject;
#[cfg(feature = "tls")]
pub(crate) mod validity;
pub(crate) mod verifier;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns the cryptography provider for all connections.
#[allow(deprecated, reason = "the other provider is built from C, which takes minutes and a compiler for it")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Returns the name that the certificate of the server at `host` must have.
#[cfg(any(feature = "client", feature = "cluster", feature = "connect-tls"))]
fn server_name(host: &str) -> std::io::Result<rustls::pki_types::ServerName<'static>> {
    host.trim_start_matches('[').trim_end_matches(']').to_owned().try_into().map_err(std::io::Error::other)
}

/// Returns the CAs that the system trusts. Only the program reads them.
#[cfg(any(feature = "client", feature = "cluster", feature = "connect-tls"))]
fn system_cas() -> Vec<rustls::pki_types::CertificateDer<'static>> {
    #[cfg(feature = "client")]
    return rustls_native_certs::load_native_certs().certs;
    #[cfg(not(feature = "client"))]
    Vec::new()
}
