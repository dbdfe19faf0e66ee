//! Certificate verifiers that also accept a certificate which is itself listed in the file of trusted CAs.
//!
//! webpki, on which rustls relies, rejects a server's or client's certificate if it is marked as a CA, which
//! `openssl req -x509` does by default. It also rejects a certificate whose issuer is not trusted. Go, and
//! therefore etcd, accepts both if the certificate itself is in the trusted list. These verifiers do the
//! same.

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
pub(crate) fn server_cert_verifier(
    trusted: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots(&trusted), provider()).build()?;
    Ok(Arc::new(DirectTrustVerifier { verifier, trusted }))
}

/// Creates a verifier of client certificates, for a server.
#[cfg(feature = "tls")]
pub(crate) fn client_cert_verifier(
    trusted: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(&trusted), provider()).build()?;
    Ok(Arc::new(DirectTrustVerifier { verifier, trusted }))
}

/// Verifies a server's certificate, except for the hosts that it names.
#[cfg(feature = "tls")]
pub(super) fn verify_for_any_host(
    verifier: &dyn ServerCertVerifier,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    // rustls compares the name last, so a mismatch means that all other checks have passed.
    let any_host = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
    match verifier.verify_server_cert(end_entity, intermediates, &any_host, &[], now) {
        Ok(_)
        | Err(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns an explanation if `certificate` is marked as a CA, so that trusting its issuer is not enough. A
/// self-signed certificate is exempt, because the other end has to trust it directly in any case.
#[cfg(feature = "tls")]
pub(super) fn why_no_end_entity(certificate: &CertificateDer<'static>) -> Option<String> {
    let parsed = super::certificate::Certificate::parse(certificate)?;
    let roots = roots(std::slice::from_ref(certificate));
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider()).build().ok()?;
    let error = verify_for_any_host(&*verifier, certificate, &[], UnixTime::now()).err()?;
    if is_ca_certificate(&error) && parsed.issuer != parsed.subject {
        return Some("it is marked as a CA, and needs basicConstraints=CA:FALSE".to_owned());
    }
    None
}

/// Returns an explanation if `certificate` is marked as a CA, or its extended key usage excludes servers,
/// whoever has issued it.
#[cfg(feature = "tls")]
pub(crate) fn why_unsuitable_for_server(certificate: &CertificateDer<'static>) -> Option<String> {
    let verifier = server_cert_verifier(vec![certificate.clone()]).ok()?;
    match verify_for_any_host(&*verifier, certificate, &[], UnixTime::now()) {
        Err(Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        )) => Some("its extendedKeyUsage lacks serverAuth".to_owned()),
        _ => why_no_end_entity(certificate),
    }
}

/// Whether `certificate` is valid for `host`. The rules are those of a handshake, so wildcards match.
#[cfg(feature = "tls")]
pub(super) fn names_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = super::server_name(host) else { return false };
    ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, &name)).is_ok()
}

fn roots(trusted: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    Arc::new(roots)
}

/// Wraps a standard verifier, and additionally accepts a certificate that is identical to one in `trusted`.
#[derive(Debug)]
struct DirectTrustVerifier<V: ?Sized> {
    trusted: Vec<CertificateDer<'static>>,
    verifier: Arc<V>,
}

impl<V: ?Sized> DirectTrustVerifier<V> {
    /// Returns true if `certificate` should be accepted although webpki rejected it with `error`. That
    /// requires that the certificate itself is in the trusted list, and that the error is only about it being
    /// a CA or having an unknown issuer. webpki checks the validity period before it reports either error.
    fn is_trusted(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        let has_unknown_issuer = *error == Error::InvalidCertificate(CertificateError::UnknownIssuer);
        (is_ca_certificate(error) || has_unknown_issuer)
            && self.trusted.iter().any(|known| known == certificate)
    }
}

/// Whether a certificate was refused because it is a CA certificate.
pub(crate) fn is_ca_certificate(error: &Error) -> bool {
    is_webpki(error, "CaUsedAsEndEntity")
}

/// Returns true if a certificate was rejected because it uses X.509 version 1.
pub(crate) fn is_x509_v1(error: &Error) -> bool {
    is_webpki(error, "UnsupportedCertVersion")
}

/// Explains why a certificate was rejected. If openssl's defaults are the cause, the message includes a
/// command that creates a valid certificate.
pub(crate) fn explain(error: &Error) -> String {
    let what = if is_ca_certificate(error) {
        "it is a CA's own certificate, which is not among the trusted ones"
    } else if is_x509_v1(error) {
        "it is of version 1, which cannot contain host names"
    } else {
        return message(error);
    };
    format!(
        "{what}; `openssl req -x509 -newkey rsa:2048 -nodes -keyout new.key -out new.pem -subj /CN=HOST -addext \
         subjectAltName=DNS:HOST -addext basicConstraints=CA:FALSE` creates a valid one"
    )
}

/// Formats a rustls error. If a certificate has expired or is not valid yet, the message shows a readable
/// date instead of seconds since 1970.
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

/// Converts rustls's time in seconds since 1970 to a [`Timestamp`] in milliseconds.
pub(crate) fn timestamp(time: UnixTime) -> Timestamp {
    Timestamp::new(time.as_secs().saturating_mul(1000))
}

/// Returns true if `error` wraps the webpki error called `name`. The text is compared, because rustls offers
/// no enum variant for these errors.
fn is_webpki(error: &Error, name: &str) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.0.to_string() == name)
}

/// Implements the signature methods of `ServerCertVerifier` or `ClientCertVerifier` by delegating to the
/// field `$verifier`. These methods are identical in both traits.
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

impl ServerCertVerifier for DirectTrustVerifier<WebPkiServerVerifier> {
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

impl ClientCertVerifier for DirectTrustVerifier<dyn ClientCertVerifier> {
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
