//! TLS options of the client, and messages for failed handshakes.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use crate::tls::client::TlsClient;
use crate::tls::{pem, verifier};

/// Certificate files of the client. All are optional.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientTlsFiles {
    /// CAs to trust instead of those of the system.
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate.
    pub(crate) certificate: Option<PathBuf>,
    /// Private key of the client certificate.
    pub(crate) key: Option<PathBuf>,
}

impl ClientTlsFiles {
    /// Returns whether any file is set.
    pub(super) fn are_set(&self) -> bool {
        self.ca.is_some() || self.certificate.is_some() || self.key.is_some()
    }
}

/// Builds the TLS configuration from the certificate files. Errors that etcdctl also reports use its wording.
pub(super) fn client(files: &ClientTlsFiles) -> Result<TlsClient, String> {
    let ClientTlsFiles { ca, certificate, key } = files;
    let own = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate.as_path(), key.as_path())),
        (None, None) => None,
        (certificate, key) => {
            let show =
                |path: &Option<PathBuf>| path.as_ref().map_or_else(String::new, |path| pem::shown(path));
            let certificate = show(certificate);
            let key = show(key);
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
            ));
        }
    };

    // Try to open each file first, so that a missing or unreadable one is reported in etcdctl's wording.
    for path in [ca, certificate, key].into_iter().flatten() {
        let why = match File::open(path).map_err(|error| error.kind()) {
            Err(io::ErrorKind::NotFound) => "no such file or directory",
            Err(io::ErrorKind::PermissionDenied) => "permission denied",
            _ => continue,
        };
        return Err(format!("open {}: {why}", pem::shown(path)));
    }

    TlsClient::new(ca.as_deref(), own).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => "tls: private key does not match public key".to_owned(),
        _ => error.to_string(),
    })
}

/// Describes a failed TLS handshake as Go's TLS client would. Returns `None` if `error` is not a TLS error
/// that we can translate.
pub(super) fn handshake_error(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref::<Error>()? {
        error if verifier::is_ca_certificate(error) || verifier::is_x509_v1(error) => {
            Some(format!("x509: the server's certificate cannot be used: {}", verifier::explain(error)))
        }
        Error::InvalidCertificate(error) => certificate_error(error).map(|why| format!("x509: {why}")),
        Error::AlertReceived(alert) => alert_text(*alert).map(|what| format!("remote error: tls: {what}")),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            Some("tls: first record does not look like a TLS handshake".to_owned())
        }
        _ => None,
    }
}

/// Returns Go's message for an invalid server certificate.
fn certificate_error(error: &CertificateError) -> Option<String> {
    let expired = |now, relation, limit| {
        let now = verifier::timestamp(now);
        let limit = verifier::timestamp(limit);
        format!("certificate has expired or is not yet valid: current time {now} is {relation} {limit}")
    };
    Some(match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::ExpiredContext { time, not_after } => expired(*time, "after", *not_after),
        CertificateError::NotValidYetContext { time, not_before } => expired(*time, "before", *not_before),
        CertificateError::NotValidForNameContext { expected, presented } => name_error(expected, presented),
        CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "certificate is signed with an unsupported algorithm, such as SHA-1; its CA has to sign it with SHA-256"
                .to_owned()
        }
        CertificateError::BadSignature => {
            "the signature of the server or its CA is invalid; RSA keys need at least 2048 bits".to_owned()
        }
        _ => return None,
    })
}

/// Returns Go's error message for a certificate that is not valid for the host `expected`. `presented` lists
/// the names in the certificate, in forms such as `DnsName("a.example")` or `IpAddress(10.0.0.1)`.
fn name_error(expected: &ServerName<'_>, presented: &[String]) -> String {
    let is_address = matches!(expected, ServerName::IpAddress(_));
    let kind = if is_address { "IpAddress(" } else { "DnsName(" };
    let names = presented.iter().filter_map(|name| name.strip_prefix(kind)?.strip_suffix(')'));
    let names: Vec<_> = names.map(|name| name.trim_matches('"')).collect();
    let expected = expected.to_str();

    if !names.is_empty() {
        format!("certificate is valid for {}, not {expected}", names.join(", "))
    } else if is_address {
        format!("cannot validate certificate for {expected} because it doesn't contain any IP SANs")
    } else {
        format!(
            "certificate is not valid for any names, but wanted to match {expected}; create one with the option `-addext \
             subjectAltName=DNS:{expected}` of openssl"
        )
    }
}

/// Returns the text that Go prints for this TLS alert, or `None` for an alert that we do not translate.
fn alert_text(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_old_certificates_say_what_to_change() {
        let of_sha1 = CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: vec![6, 9, 42, 134, 72, 134, 247, 13, 1, 1, 5, 5, 0],
            supported_algorithms: Vec::new(),
        };
        for (error, expected) in [(of_sha1, "SHA-256"), (CertificateError::BadSignature, "2048 bits")] {
            let text = handshake_error(&io::Error::other(Error::InvalidCertificate(error))).unwrap();
            assert!(text.starts_with("x509: ") && text.ends_with(expected), "{text}");
        }
    }
}
