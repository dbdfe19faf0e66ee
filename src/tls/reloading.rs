//! Reloads a TLS configuration when its certificate files change, so that renewing a certificate needs no
//! restart.
//!
//! Listeners, members and the proxy each supply a function that builds their configuration from the files.
//! [`Reloading`] does the rest: it limits how often the files are read, detects changes, keeps the last valid
//! configuration, and tells the operator. No thread watches the files. Instead, the owner asks for a reload
//! before a new connection or a status report.
//!
//! A mirror does not use this module, because it reads its files for every connection and reports nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use tokio::time::Instant;

use super::pem::shown;
use super::validity::{CertificateFile, Validity};

/// A new connection causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const CONNECTION_INTERVAL: Duration = Duration::from_secs(1);

/// A status report causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The result of reading the certificate files once.
pub(crate) struct LoadedTls<C> {
    pub(crate) config: C,
    pub(crate) validity: Validity,
    /// A hash of the certificates and the key, which is used to detect changes.
    digest: blake3::Hash,
}

impl<C> LoadedTls<C> {
    /// Combines `config` with what it was built from: this process's certificate `chain`, its private `key`,
    /// and the `trusted` CAs.
    pub(crate) fn new(
        config: C,
        chain: Option<CertificateFile<'_>>,
        key: Option<&PrivateKeyDer<'_>>,
        trusted: Option<CertificateFile<'_>>,
    ) -> Self {
        let mut digest = blake3::Hasher::new();
        for (_, certificates) in [trusted, chain].into_iter().flatten() {
            for certificate in certificates {
                digest.update(certificate);
            }
        }
        if let Some(key) = key {
            digest.update(key.secret_der());
        }

        Self { config, validity: Validity::new(chain, trusted), digest: digest.finalize() }
    }
}

/// The other end of the connections that a configuration is for. A process may use the same files for both,
/// so the messages about reloading differ.
#[derive(Clone, Copy)]
pub(crate) enum UsedFor {
    Clients,
    #[cfg(feature = "cluster")]
    Members,
}

type ReadFiles<C> = Box<dyn Fn() -> io::Result<LoadedTls<C>> + Send + Sync>;

type ReportCallback = Arc<dyn Fn(&str) + Send + Sync>;

/// A TLS configuration that can be reloaded from its certificate files.
pub(crate) struct Reloading<C> {
    used_for: UsedFor,
    file: Option<PathBuf>,
    read: ReadFiles<C>,
    state: Mutex<ReloadState<C>>,
    on_report: Mutex<Option<ReportCallback>>,
}

struct ReloadState<C> {
    current: Arc<LoadedTls<C>>,
    checked: Instant,
    /// Whether [`Reloading::mark_failed`] was called since the files were last read successfully.
    has_failed: bool,
}

impl<C> Reloading<C> {
    /// Loads the initial configuration by calling `read`, and keeps `read` for later reloads.
    ///
    /// `file` is the certificate file that messages mention. Pass `None` for a configuration without files,
    /// which is then never reloaded.
    pub(crate) fn new(
        used_for: UsedFor,
        file: Option<PathBuf>,
        read: impl Fn() -> io::Result<LoadedTls<C>> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let state = ReloadState { current: Arc::new(read()?), checked: Instant::now(), has_failed: false };
        Ok(Self {
            used_for,
            file,
            read: Box::new(read),
            state: Mutex::new(state),
            on_report: Mutex::default(),
        })
    }

    /// Returns the certificate file that messages mention, or `None` if the configuration uses no files.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns the configuration in use.
    pub(crate) fn current(&self) -> Arc<LoadedTls<C>> {
        Arc::clone(&self.state.lock().current)
    }

    /// Returns true if the files were last checked at least `interval` ago. The caller should then reload
    /// them. Returning true restarts the interval, so that only one caller does so.
    pub(crate) fn claim_check(&self, interval: Duration) -> bool {
        let mut state = self.state.lock();
        let is_due = state.checked.elapsed() >= interval;
        if is_due {
            state.checked = Instant::now();
        }
        is_due
    }

    /// Rereads the certificate files. If they have changed, switches to the new configuration and reports
    /// that. After an error, the previous configuration stays in use.
    pub(crate) fn reload(&self) -> io::Result<()> {
        let Some(file) = self.file() else { return Ok(()) };
        let loaded = (self.read)()?;

        let mut state = self.state.lock();
        state.has_failed = false;
        if state.current.digest == loaded.digest {
            return Ok(());
        }
        state.current = Arc::new(loaded);
        drop(state);

        let outcome = match self.used_for {
            UsedFor::Clients => "is in use",
            #[cfg(feature = "cluster")]
            UsedFor::Members => "is in use for members",
        };
        self.report(&format!("the renewed certificate in {} {outcome}", shown(file)));
        Ok(())
    }

    /// Like [`reload`](Self::reload), but reports an error instead of returning it. Files that stay invalid
    /// are reported only once.
    #[cfg(feature = "cluster")]
    pub(crate) fn reload_or_report(&self) {
        if let Err(error) = self.reload()
            && self.mark_failed()
        {
            self.report_failure(&error);
        }
    }

    /// Records that a reload has failed. Returns true for the first failure since the files were last valid,
    /// which the caller should report.
    pub(crate) fn mark_failed(&self) -> bool {
        let had_failed = std::mem::replace(&mut self.state.lock().has_failed, true);
        !had_failed
    }

    /// Tells the operator that a reload has failed with `error`.
    pub(crate) fn report_failure(&self, error: &io::Error) {
        let outcome = match self.used_for {
            UsedFor::Clients => "the previous certificate stays in use",
            #[cfg(feature = "cluster")]
            UsedFor::Members => "the previous certificate stays in use for members",
        };
        self.report(&format!("{error}; {outcome}"));
    }

    /// Sets the callback that receives the messages for the operator.
    pub(crate) fn on_report(&self, callback: impl Fn(&str) + Send + Sync + 'static) {
        *self.on_report.lock() = Some(Arc::new(callback));
    }

    /// Passes `message` to the callback, and to `tracing` if that feature is enabled.
    pub(crate) fn report(&self, message: &str) {
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "spinney::tls", "{message}");

        // Clone the callback, so that no lock is held while it runs.
        let callback = self.on_report.lock().clone();
        if let Some(callback) = callback {
            callback(message);
        }
    }
}
