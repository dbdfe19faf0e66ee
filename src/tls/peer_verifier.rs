//! Verifiers for connections between members.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme,
};

use super::certificate::Certificate;
use super::verifier::forward_signature_checks;

/// Verifier of a member that opens a connection.
///
/// One CA often signs the certificates of members and clients. So a member needs one that is valid for clients and
/// for servers, and names a host. Each member that accepts connections has such a certificate. The host is not compared
/// with the source of the connection, which differs behind NAT and on machines with several addresses.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    pub(super) as_client: Arc<dyn ClientCertVerifier>,
    pub(super) as_server: Arc<dyn ServerCertVerifier>,
}

impl MemberVerifier {
    /// Returns the reason why members refuse this member's own chain, if its purposes or names are the cause.
    pub(super) fn why_unfit(&self, chain: &[CertificateDer<'_>]) -> Option<&'static str> {
        let (own, intermediates) = chain.split_first()?;
        why_no_member(&self.verify_client_cert(own, intermediates, UnixTime::now()).err()?)
    }
}

/// Returns the reason if `error` says that a certificate is none of a member.
pub(super) fn why_no_member(error: &Error) -> Option<&'static str> {
    match error {
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => Some(
            "it is not made for clients and servers; a member needs extendedKeyUsage=serverAuth,clientAuth",
        ),
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            Some("it names no host; a member needs subjectAltName=DNS:HOST or subjectAltName=IP:ADDRESS")
        }
        _ => None,
    }
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.as_client.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.as_client.verify_client_cert(end_entity, intermediates, now)?;
        // rustls compares the name last, after the purposes of the whole chain.
        let any_host = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
        match self.as_server.verify_server_cert(end_entity, intermediates, &any_host, &[], now) {
            Ok(_)
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            Err(error) => return Err(error),
        }
        if !Certificate::parse(end_entity).is_some_and(|certificate| certificate.names_host) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(verified)
    }

    forward_signature_checks!(as_client);
}

/// Verifier that accepts the key of any server. It checks that the server has the private part.
#[derive(Debug)]
pub(super) struct AnyKey(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(
            message,
            &SubjectPublicKeyInfoDer::from(&**key),
            signature,
            algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
