//! How the server at the other end of an incoming connection has proved that it belongs to the cluster.

use super::connection::{Connection, PeerCertificate};
use super::error::Refusal;
use super::handshake_io::HandshakeResult;
use super::peer::{ConnectionKind, Peer};
use super::secret::FrameMac;

/// The strongest proof that a server gave in its handshake.
pub(crate) enum Credential {
    /// The cluster's secret, which only members know.
    Secret,
    /// A certificate signed by the trusted CA. That CA may also sign certificates for machines outside the
    /// cluster, so it matters which hosts the certificate names.
    Certificate(PeerCertificate),
    /// No proof, because the cluster requires none.
    None,
}

impl Credential {
    /// Determines how the other side of `connection` authenticated itself.
    pub(super) fn of(connection: &Connection, handshake: &HandshakeResult) -> Self {
        // Frames are keyed only if both sides have proved that they know the secret.
        if matches!(handshake.incoming, FrameMac::Keyed(_)) {
            return Self::Secret;
        }
        connection.peer_certificate().map_or(Self::None, Self::Certificate)
    }

    /// Guards against impersonation of `peer`. A server that claims to be `peer` is refused if its
    /// certificate names none of the peer's hosts, while the real peer is connected with a certificate that
    /// does.
    ///
    /// At other times such a certificate is accepted, because a member that has moved must connect before it can
    /// publish its new address, and because versions before 0.4 let members join with a certificate for any host.
    pub(super) fn check_claim_to_be(&self, peer: &Peer) -> Result<(), Refusal> {
        let Self::Certificate(presented) = self else { return Ok(()) };
        let state = peer.connection(ConnectionKind::Messages).state.lock();
        let Some(session) = state.session.clone() else { return Ok(()) };
        let addresses = state.addresses.clone();
        drop(state);

        let names_peer = |certificate: &PeerCertificate| {
            addresses.iter().any(|address| certificate.names_host_of(address))
        };
        if !names_peer(presented) && session.connection.peer_certificate().as_ref().is_some_and(names_peer) {
            return Err(Refusal::Tls);
        }
        Ok(())
    }
}
