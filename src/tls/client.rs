//! The client side of TLS: which certificate authorities (CAs) to trust, and which certificate to present.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use super::pem::{certificates, mismatched, private_key};
use super::{provider, server_name, system_cas, verifier};

/// TLS options of a client.
#[derive(Clone)]
pub(crate) struct TlsClient(Arc<ClientConfig>);

/// The certificates that were read from files when a [`TlsClient`] was created.
#[derive(Default)]
pub(crate) struct ClientCertificates {
    /// The client's certificate, followed by the intermediate certificates.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The certificates from the CA file. Empty if the client uses the system's CAs instead.
    pub(crate) trusted: Vec<CertificateDer<'static>>,
}

impl TlsClient {
    /// Creates a client configuration from PEM files.
    ///
    /// `ca_file` contains the CAs to trust. With `None`, the client trusts the system's CAs, which
    /// `SSL_CERT_FILE` and `SSL_CERT_DIR` can override. That requires the feature `client`: without it,
    /// `None` provides no CAs.
    ///
    /// `client_certificate` contains the paths of the client's certificate and of its private key.
    pub(crate) fn new(
        ca_file: Option<&Path>,
        client_certificate: Option<(&Path, &Path)>,
    ) -> io::Result<Self> {
        Self::with_certificates(ca_file, client_certificate).map(|(client, _)| client)
    }

    /// Like [`TlsClient::new`], but also returns the certificates that were read from the files.
    pub(crate) fn with_certificates(
        ca_file: Option<&Path>,
        client_certificate: Option<(&Path, &Path)>,
    ) -> io::Result<(Self, ClientCertificates)> {
        let mut read = ClientCertificates::default();
        let trusted = match ca_file {
            Some(path) => {
                read.trusted = certificates(path)?;
                read.trusted.clone()
            }
            None => system_cas(),
        };

        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        let builder = match verifier::server_cert_verifier(trusted) {
            Ok(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier),
            // Without CAs, the client trusts no server.
            Err(_) => builder.with_root_certificates(RootCertStore::empty()),
        };

        let mut config = match client_certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = certificates(certificate)?;
                let private_key = private_key(key)?;
                read.chain.clone_from(&chain);
                match builder.clone().with_client_auth_cert(chain.clone(), private_key.clone_key()) {
                    // etcd accepts X.509 version 1 certificates, but rustls cannot parse them. Present such a
                    // certificate without checking that it matches the key.
                    Err(error) if verifier::is_x509_v1(&error) => {
                        let signer = any_supported_type(&private_key).map_err(io::Error::other)?;
                        let unchecked = SingleCertAndKey::from(CertifiedKey::new(chain, signer));
                        builder.with_client_cert_resolver(Arc::new(unchecked))
                    }
                    config => config.map_err(|error| mismatched(certificate, key, error))?,
                }
            }
        };

        // A resumed session skips certificate verification, so the client would keep accepting a server whose
        // certificate has expired.
        config.resumption = Resumption::disabled();
        Ok((Self(Arc::new(config)), read))
    }

    /// Runs the TLS handshake over `stream` with the server called `host`.
    #[cfg(feature = "client")]
    pub(crate) async fn connect<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<tokio_rustls::client::TlsStream<S>> {
        tokio_rustls::TlsConnector::from(Arc::clone(&self.0)).connect(server_name(host)?, stream).await
    }

    /// Creates the state of a connection to the server called `host`, for a blocking socket.
    #[cfg(feature = "connect-tls")]
    pub(super) fn session(&self, host: &str) -> io::Result<super::session::TlsSession> {
        let connection = rustls::ClientConnection::new(Arc::clone(&self.0), server_name(host)?);
        Ok(super::session::TlsSession::new(connection.map_err(io::Error::other)?.into()))
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").finish_non_exhaustive()
    }
}
