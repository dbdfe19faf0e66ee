//! The TLS configuration with which `spinney proxy` connects to the members of a cluster.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::client::TlsClient;
use super::reloading::{LoadedTls, Reloading, UsedFor};
use super::verifier::why_no_end_entity;

/// The proxy's TLS options for connections to members. If the certificate files are replaced, new
/// connections use the new certificates.
#[derive(Clone)]
pub(crate) struct ProxyTls(Arc<Reloading<TlsClient>>);

impl ProxyTls {
    /// Reads the trusted CAs from `ca_file`, and the proxy's certificate and private key from the paths in
    /// `own`. `log` is called when the files are later reloaded, or turn out to be invalid.
    pub(crate) fn new(
        ca_file: Option<PathBuf>,
        own: Option<(PathBuf, PathBuf)>,
        log: fn(&str),
    ) -> io::Result<Self> {
        let paths =
            own.iter().flat_map(|(certificate, key)| [certificate, key]).chain(&ca_file).cloned().collect();
        let config = Reloading::new(UsedFor::Members, paths, move || {
            let own = own.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
            read(ca_file.as_deref(), own)
        })?;
        config.on_report(log);
        Ok(Self(Arc::new(config)))
    }

    pub(crate) fn config(&self) -> &Reloading<TlsClient> {
        &self.0
    }
}

/// Reads the certificate files, and builds the client configuration from them.
fn read(ca_file: Option<&Path>, own: Option<(&Path, &Path)>) -> io::Result<LoadedTls<TlsClient>> {
    let (client, certificates) = TlsClient::with_certificates(ca_file, own)?;
    let chain = own.map(|(file, _)| (file, &certificates.chain[..]));
    let trusted = ca_file.map(|file| (file, &certificates.trusted[..]));
    let loaded = LoadedTls::new(client, chain, None, trusted);
    Ok(loaded.with_verification(certificates.chain.first().and_then(why_no_end_entity)))
}

impl fmt::Debug for ProxyTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyTls").finish_non_exhaustive()
    }
}
