//! TLS for clients: trusted CAs, and the client certificate.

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

/// TLS settings of a client.
#[derive(Clone)]
pub(crate) struct TlsClient(Arc<ClientConfig>);

/// Certificates in the files of a [`TlsClient`].
#[derive(Default)]
pub(crate) struct ClientCertificates {
    /// The client's certificate, then the intermediate ones.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The trusted CAs. Empty if they are those of the system.
    pub(crate) trusted: Vec<CertificateDer<'static>>,
}

impl TlsClient {
    /// Reads the settings. `ca_file` is a file with the trusted CAs. The default is those of the
    /// system, which `SSL_CERT_FILE` and `SSL_CERT_DIR` can override. `client_certificate` has the files of a
    /// certificate and its key.
    pub(crate) fn new(
        ca_file: Option<&Path>,
        client_certificate: Option<(&Path, &Path)>,
    ) -> io::Result<Self> {
        Self::with_certificates(ca_file, client_certificate).map(|(client, _)| client)
    }

    /// The same as [`TlsClient::new`], and returns the certificates that were read.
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
        let builder = match verifier::of_servers(trusted) {
            Ok(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier),
            // Without CAs, the client trusts no server.
            Err(_) => builder.with_root_certificates(RootCertStore::empty()),
        };
        let mut config = match client_certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let (chain, private_key) = (certificates(certificate)?, private_key(key)?);
                read.chain.clone_from(&chain);
                match builder.clone().with_client_auth_cert(chain.clone(), private_key.clone_key()) {
                    // etcd accepts certificates of version 1, which rustls cannot read.
                    Err(error) if verifier::is_old_version(&error) => {
                        let signer = any_supported_type(&private_key).map_err(io::Error::other)?;
                        let unchecked = SingleCertAndKey::from(CertifiedKey::new(chain, signer));
                        builder.with_client_cert_resolver(Arc::new(unchecked))
                    }
                    config => config.map_err(|error| mismatched(certificate, key, error))?,
                }
            }
        };
        // A resumed session skips the verifier, so a server's certificate would outlive its end.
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
