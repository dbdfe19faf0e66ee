//! The certificate of another member, and the hosts that it names.

use rustls::pki_types::CertificateDer;

use super::renewal::names_host;

/// Certificate that the other end of a connection presented. The TLS handshake has verified its chain.
pub(crate) struct PeerCertificate(pub(super) CertificateDer<'static>);

impl PeerCertificate {
    /// Whether the certificate is valid for the host of `address`.
    pub(crate) fn names_host_of(&self, address: &str) -> bool {
        names_host(&self.0, host_of(address))
    }
}

/// Returns the host of a member's address, such as `db-1:2380` or `[::1]:2380`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
