//! Certificate verifiers that accept the trusted certificates themselves.
//!
//! `openssl req -x509` creates CA certificates by default. webpki refuses a CA certificate as that of a
//! server or a client, and one whose CA is not trusted. Go accepts both if they are among the trusted
//! certificates, and so do these verifiers.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
#[cfg(feature = "tls")]
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

use super::provider;
use crate::base::model::ids::Timestamp;

/// Creates a verifier of server certificates, for a client.
#[cfg(any(feature = "client", feature = "cluster", feature = "connect-tls"))]
pub(crate) fn of_servers(
    trusted: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots(&trusted), provider()).build()?;
    Ok(Arc::new(DirectTrust { verifier, trusted }))
}

/// Creates a verifier of client certificates, for a server.
#[cfg(feature = "tls")]
pub(crate) fn of_clients(
    trusted: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(&trusted), provider()).build()?;
    Ok(Arc::new(DirectTrust { verifier, trusted }))
}

fn roots(trusted: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    Arc::new(roots)
}

/// Verifier that accepts the certificates in `trusted` themselves.
#[derive(Debug)]
struct DirectTrust<V: ?Sized> {
    trusted: Vec<CertificateDer<'static>>,
    verifier: Arc<V>,
}

impl<V: ?Sized> DirectTrust<V> {
    /// Whether `error` only says that a trusted certificate is a CA certificate, or that its CA is not
    /// trusted. webpki has checked its dates before.
    fn is_trusted(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        let is_unsigned = *error == Error::InvalidCertificate(CertificateError::UnknownIssuer);
        (is_ca_certificate(error) || is_unsigned) && self.trusted.iter().any(|known| known == certificate)
    }
}

/// Whether a certificate was refused because it is a CA certificate.
pub(crate) fn is_ca_certificate(error: &Error) -> bool {
    is_webpki(error, "CaUsedAsEndEntity")
}

/// Whether a certificate was refused because it has version 1.
pub(crate) fn is_old_version(error: &Error) -> bool {
    is_webpki(error, "UnsupportedCertVersion")
}

/// Returns the reason why a certificate was refused. If openssl's defaults are the cause, the message has a
/// command that creates a valid certificate.
pub(crate) fn explain(error: &Error) -> String {
    let what = if is_ca_certificate(error) {
        "it is a CA's own certificate, which is not among the trusted ones"
    } else if is_old_version(error) {
        "it is of version 1, which has no names of hosts"
    } else {
        return message(error);
    };
    format!(
        "{what}; `openssl req -x509 -newkey rsa:2048 -nodes -keyout new.key -out new.pem -subj /CN=HOST -addext \
         subjectAltName=DNS:HOST -addext basicConstraints=CA:FALSE` makes a good one"
    )
}

/// Returns the message of rustls, but with a date in place of seconds since 1970.
pub(crate) fn message(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("the certificate has expired at {}", timestamp(*not_after))
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("the certificate is not valid before {}", timestamp(*not_before))
        }
        error => error.to_string(),
    }
}

/// Converts a time of rustls.
pub(crate) fn timestamp(time: UnixTime) -> Timestamp {
    Timestamp::new(time.as_secs().saturating_mul(1000))
}

/// Whether an error is the one that webpki calls `name`. rustls has no variant for it.
fn is_webpki(error: &Error, name: &str) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.0.to_string() == name)
}

/// Implements the methods for signatures, which the traits for servers and for clients both have, by those of a field.
macro_rules! forward_signature_checks {
    ($verifier:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$verifier.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$verifier.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$verifier.supported_verify_schemes()
        }
    };
}
#[cfg(all(feature = "cluster", feature = "tls"))]
pub(super) use forward_signature_checks;

impl ServerCertVerifier for DirectTrust<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            Err(error) if self.is_trusted(end_entity, &error) => {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    forward_signature_checks!(verifier);
}

impl ClientCertVerifier for DirectTrust<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.verifier.verify_client_cert(end_entity, intermediates, now) {
            Err(error) if self.is_trusted(end_entity, &error) => Ok(ClientCertVerified::assertion()),
            verified => verified,
        }
    }

    forward_signature_checks!(verifier);
}
