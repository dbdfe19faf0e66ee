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
use super::verifier::{forward_signature_checks, verify_for_any_host};

/// Verifies the certificate of an incoming connection, which must belong to another member.
///
/// One CA often signs the certificates of both members and ordinary clients. To keep such clients out, the
/// certificate must be valid for server as well as client authentication, and must name a host. Every member
/// that accepts connections already has such a certificate.
///
/// The host is not compared with the connection's source address, because the two differ behind NAT and on
/// machines with several addresses.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    pub(super) as_client: Arc<dyn ClientCertVerifier>,
    pub(super) as_server: Arc<dyn ServerCertVerifier>,
}

/// Returns an explanation if `error` means that a certificate is unsuitable for a member, because it lacks an
/// extended key usage or names no host. Returns `None` for all other errors.
pub(super) fn why_unsuitable_for_member(error: &Error) -> Option<&'static str> {
    match error {
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => Some(
            "it is not valid for both client and server authentication; a member needs extendedKeyUsage=serverAuth,clientAuth",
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
        verify_for_any_host(&*self.as_server, end_entity, intermediates, now)?;

        if !Certificate::parse(end_entity).is_some_and(|certificate| certificate.names_host) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(verified)
    }

    forward_signature_checks!(as_client);
}

/// A verifier that accepts any raw public key, for members that use TLS without certificates. It only checks
/// that the server owns the matching private key, so it does not establish who the server is.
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
