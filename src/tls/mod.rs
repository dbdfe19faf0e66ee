//! TLS for the server and the client of the HTTP API, and for members: rustls, with certificates and keys from
//! PEM files.

#[cfg(feature = "tls")]
pub(crate) mod certificate;
#[cfg(feature = "client")]
pub(crate) mod client;
#[cfg(feature = "cli")]
pub(crate) mod member_tls;
#[cfg(all(feature = "cluster", feature = "tls"))]
mod peer_verifier;
#[cfg(all(feature = "cluster", feature = "tls"))]
pub(crate) mod peers;
pub(crate) mod pem;
#[cfg(feature = "tls")]
pub(crate) mod renewal;
#[cfg(feature = "tls")]
pub(crate) mod subject;
#[cfg(feature = "tls")]
pub(crate) mod validity;
pub(crate) mod verifier;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the cryptography provider for all connections.
#[allow(deprecated, reason = "the other provider is built from C, which takes minutes and a compiler for it")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
