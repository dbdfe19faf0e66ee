//! The TLS configuration with which `spinney proxy` connects to the members of a cluster.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::client::TlsClient;
use super::renewal::{CONNECTION_INTERVAL, Renewable};
use super::validity::Validity;

/// The proxy's TLS settings for connections to members. If the certificate files are replaced, new
/// connections use the new certificates.
#[derive(Clone)]
pub(crate) struct MemberTls(Arc<MemberTlsInner>);

struct MemberTlsInner {
    config: Renewable<(TlsClient, Validity)>,
    /// The file to mention in log messages about reloading. `None` if there are no files to reload.
    file: Option<PathBuf>,
    log: fn(&str),
}

impl MemberTls {
    /// Reads the trusted CAs from `ca_file`, and the proxy's certificate and private key from the paths in
    /// `own`. `log` is called when the files are later reloaded, or turn out to be invalid.
    pub(crate) fn new(
        ca_file: Option<PathBuf>,
        own: Option<(PathBuf, PathBuf)>,
        log: fn(&str),
    ) -> io::Result<Self> {
        let file = own.as_ref().map(|(certificate, _)| certificate).or(ca_file.as_ref()).cloned();
        let config = Renewable::new(move || {
            let own = own.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
            read(ca_file.as_deref(), own)
        })?;
        Ok(Self(Arc::new(MemberTlsInner { config, file, log })))
    }

    /// Returns the settings for a new connection.
    pub(crate) fn client(&self) -> TlsClient {
        self.0.config.current().0
    }

    /// Whether the caller should [`check`](Self::check) the files before it opens a connection.
    pub(crate) fn is_check_due(&self) -> bool {
        self.0.config.is_check_due(CONNECTION_INTERVAL)
    }

    /// Reloads the certificate files, and switches to them if they have changed and are valid.
    pub(crate) fn check(&self) {
        if let Some(message) = self.0.file.as_ref().and_then(|file| self.0.config.check(file)) {
            (self.0.log)(&message);
        }
    }

    pub(crate) fn validity(&self) -> Validity {
        self.0.config.current().1
    }
}

/// Reads the certificate files. Returns a hash of the certificates, which is used to detect changes, and the
/// client configuration with the certificates' validity periods.
fn read(
    ca_file: Option<&Path>,
    own: Option<(&Path, &Path)>,
) -> io::Result<(blake3::Hash, (TlsClient, Validity))> {
    let (client, certificates) = TlsClient::with_certificates(ca_file, own)?;
    let mut digest = blake3::Hasher::new();
    for certificate in certificates.trusted.iter().chain(&certificates.chain) {
        digest.update(certificate);
    }

    let chain = own.map(|(file, _)| (file, &certificates.chain[..]));
    let validity = Validity::new(chain, ca_file.map(|file| (file, &certificates.trusted[..])));
    Ok((digest.finalize(), (client, validity)))
}

impl fmt::Debug for MemberTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberTls").finish_non_exhaustive()
    }
}
