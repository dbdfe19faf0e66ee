//! TLS for clients: trusted CAs, and the client certificate.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::pem::{certificates, mismatched, private_key};
use super::{provider, verifier};

/// TLS settings of a client.
#[derive(Clone)]
pub(crate) struct TlsClient(TlsConnector);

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
            None => rustls_native_certs::load_native_certs().certs,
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
        Ok((Self(TlsConnector::from(Arc::new(config))), read))
    }

    /// Runs the TLS handshake over `stream` with the server called `host`.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").finish_non_exhaustive()
    }
}
