//! TLS for all of Spinney's connections, based on rustls, with certificates and keys from PEM files.
//!
//! Each kind of connection has its own configuration. Start reading at its file:
//!
//! | connection | file |
//! | --- | --- |
//! | between members (*peers*) | `peers.rs` |
//! | from a client to a server | `client.rs`, on which the next two build |
//! | from a mirror to a member | `mirror.rs` |
//! | from the proxy to a member | `proxy.rs` |
//! | accepted by the HTTP server | `src/http/transport/tls.rs` |
//!
//! They share these parts:
//!
//! - `pem.rs` reads the files, and `reloading.rs` checks and reloads them after they have been replaced.
//! - `verifier.rs` checks a certificate against the trusted certificate authorities (CAs).
//! - `certificate.rs` parses a certificate's dates and names. `validity.rs` uses them to warn
//!   before a certificate expires.
//! - `session.rs` runs TLS over a blocking socket that a reading and a writing thread share.

#[cfg(feature = "tls")]
pub(crate) mod certificate;
#[cfg(any(feature = "client", feature = "connect-tls"))]
pub(crate) mod client;
#[cfg(feature = "connect-tls")]
pub(crate) mod mirror;
#[cfg(all(feature = "cluster", feature = "tls"))]
pub(crate) mod peers;
pub(crate) mod pem;
#[cfg(feature = "cli")]
pub(crate) mod proxy;
#[cfg(feature = "tls")]
pub(crate) mod reloading;
#[cfg(any(all(feature = "cluster", feature = "tls"), feature = "connect-tls"))]
pub(crate) mod session;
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

/// Converts `host` to the name against which the server's certificate is verified. Brackets around an IPv6
/// address are removed.
fn server_name(host: &str) -> std::io::Result<rustls::pki_types::ServerName<'static>> {
    host.trim_start_matches('[').trim_end_matches(']').to_owned().try_into().map_err(std::io::Error::other)
}

/// Returns the CAs that the operating system trusts. Only the CLI needs them, so the list is
/// empty without the feature `client`.
#[cfg(any(feature = "client", feature = "cluster", feature = "connect-tls"))]
fn system_cas() -> Vec<rustls::pki_types::CertificateDer<'static>> {
    #[cfg(feature = "client")]
    return rustls_native_certs::load_native_certs().certs;
    #[cfg(not(feature = "client"))]
    Vec::new()
}
