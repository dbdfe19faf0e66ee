//! The certificate of another member, and the hosts that it names.

use rustls::client::verify_server_name;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;

use super::server_name;

/// Certificate that the other end of a connection presented. The TLS handshake has verified its chain.
pub(crate) struct PeerCertificate(pub(super) CertificateDer<'static>);

impl PeerCertificate {
    /// Whether the certificate is valid for the host of `address`, such as `db-1:2380` or `[::1]:2380`. The rules are
    /// the same as when that address is dialled, so wildcards count.
    pub(crate) fn names_host_of(&self, address: &str) -> bool {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let Ok(name) = server_name(host) else { return false };
        ParsedCertificate::try_from(&self.0).and_then(|parsed| verify_server_name(&parsed, &name)).is_ok()
    }
}
