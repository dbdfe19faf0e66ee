//! Reloads a TLS configuration when its certificate files change, so that renewing a certificate needs no
//! restart.
//!
//! Listeners, members and the proxy each supply a function that builds their configuration from the files.
//! [`Reloading`] does the rest: it limits how often the files are read, detects changes, keeps the last valid
//! configuration, and tells the operator. No thread watches the files. Instead, the owner triggers a reload
//! before a new connection or a status report.
//!
//! A mirror does not use this module, because it reads its files for every connection and reports nothing.
//!
//! # Checking a renewed certificate
//!
//! Open connections outlive a renewal. So a certificate that the other end refuses would go unnoticed until
//! the next reconnect, and could then partition all members at once.
//!
//! This process can only guess what the other end checks: that end may trust other CAs, or dial another name.
//! So except for its dates, a renewed certificate has to pass only the checks that the previous one passed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio::time::Instant;

use super::certificate::Certificate;
use super::pem::{shown, unusable};
use super::validity::{CertificateFile, Validity};
use super::verifier::{names_host, timestamp};
use crate::base::problem::{HealthProblem, ProblemKind};

/// A new connection causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const CONNECTION_INTERVAL: Duration = Duration::from_secs(1);

/// A status report causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(60);

type ReadFiles<C> = Box<dyn Fn() -> io::Result<LoadedTls<C>> + Send + Sync>;

type ReportCallback = Arc<dyn Fn(&str) + Send + Sync>;

/// A TLS configuration that can be reloaded from its certificate files.
pub(crate) struct Reloading<C> {
    used_for: UsedFor,
    files: Vec<PathBuf>,
    read: ReadFiles<C>,
    state: Mutex<ReloadState<C>>,
    on_report: Mutex<Option<ReportCallback>>,
}

struct ReloadState<C> {
    current: Arc<LoadedTls<C>>,
    /// The configuration with which renewed files are compared. It differs from `current` only while a
    /// certificate that has failed the checks stands in for an expired certificate.
    last_accepted: Arc<LoadedTls<C>>,
    /// The hosts at which the other end dials this process.
    hosts: Vec<String>,
    checked: Instant,
    /// The modification time that each file had when it was last loaded.
    modified: Vec<Option<SystemTime>>,
    /// What is wrong with the renewed files.
    renewal_problem: Option<String>,
    /// The latest error passed to [`Reloading::mark_failed`] since the last successful reload.
    last_failure: Option<String>,
}

impl<C> Reloading<C> {
    /// Loads the initial configuration by calling `read`, and keeps `read` for later reloads.
    ///
    /// `files` are the files that `read` opens. Messages mention the first as the certificate file. A
    /// configuration without files is never reloaded.
    pub(crate) fn new(
        used_for: UsedFor,
        files: Vec<PathBuf>,
        read: impl Fn() -> io::Result<LoadedTls<C>> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let modified = modification_times(&files);
        let current = Arc::new(read()?);
        let state = ReloadState {
            last_accepted: Arc::clone(&current),
            current,
            hosts: Vec::new(),
            checked: Instant::now(),
            modified,
            renewal_problem: None,
            last_failure: None,
        };
        Ok(Self {
            used_for,
            files,
            read: Box::new(read),
            state: Mutex::new(state),
            on_report: Mutex::default(),
        })
    }

    /// Returns the certificate file that messages mention, or `None` if the configuration uses no files.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.files.first().map(PathBuf::as_path)
    }

    /// Returns the configuration in use.
    pub(crate) fn current(&self) -> Arc<LoadedTls<C>> {
        Arc::clone(&self.state.lock().current)
    }

    /// Sets the hosts that a renewed certificate must keep naming.
    pub(crate) fn set_hosts(&self, hosts: Vec<String>) {
        self.state.lock().hosts = hosts;
    }

    /// Returns the most urgent problem: an expired certificate, a bad renewal, or an approaching expiry.
    pub(crate) fn problem(&self) -> Option<HealthProblem> {
        let state = self.state.lock();
        let expiry = state.current.validity.problem();
        let has_expired =
            expiry.as_ref().is_some_and(|expiry| expiry.kind == ProblemKind::CertificateExpired);
        if !has_expired && let Some(text) = &state.renewal_problem {
            return Some(HealthProblem::new(ProblemKind::CertificateRefused, text).about(text));
        }
        expiry
    }

    /// Reloads the files before a status report, unless they were checked recently.
    pub(crate) fn reload_for_status(&self) {
        // Files that are replaced one by one do not match for a moment. That problem should end promptly.
        let has_problem = self.state.lock().renewal_problem.is_some();
        let interval = if has_problem { CONNECTION_INTERVAL } else { REPORT_INTERVAL };
        if self.claim_check(interval) {
            self.reload_or_report();
        }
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
    /// that. After an error, the whole previous configuration stays in use, including its CAs.
    pub(crate) fn reload(&self) -> io::Result<()> {
        let Some(file) = self.file() else { return Ok(()) };
        let modified = modification_times(&self.files);
        let result = (self.read)().and_then(|loaded| self.switch_to(Arc::new(loaded), file));

        let mut state = self.state.lock();
        let Err(error) = result else {
            state.modified = modified;
            return Ok(());
        };

        // A file that cannot be opened is a problem only after a renewal, because an application may delete its
        // key or drop its privileges after startup.
        let is_renewed =
            modified.iter().zip(&state.modified).any(|(now, before)| now.is_some() && now != before);
        if is_renewed || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput) {
            state.renewal_problem = Some(self.describe_failure(&error));
        }
        Err(error)
    }

    /// Makes `loaded` the current configuration. Fails if its certificate does not pass the checks, and the
    /// previous certificate is still valid.
    fn switch_to(&self, loaded: Arc<LoadedTls<C>>, file: &Path) -> io::Result<()> {
        let is_in_use = format!("the renewed certificate in {} is {}", shown(file), self.used_for.in_use());

        let mut state = self.state.lock();
        match loaded.why_cannot_replace(&state.last_accepted, &state.hosts) {
            // The other end certainly refuses the previous certificate, but might accept the renewed one.
            Some(why) if state.last_accepted.is_outside_validity() => {
                state.renewal_problem = Some(format!("{is_in_use}, although {why}"));
            }
            Some(why) => return Err(unusable(file, why)),
            None => {
                state.renewal_problem = None;
                // Unchanged files keep their first verification, because a later verification fails once the
                // certificate has expired.
                if state.last_accepted.digest != loaded.digest {
                    state.last_accepted = Arc::clone(&loaded);
                }
            }
        }

        state.last_failure = None;
        if state.current.digest != loaded.digest {
            state.current = loaded;
            drop(state);
            self.report(&is_in_use);
        }
        Ok(())
    }

    /// Like [`reload`](Self::reload), but reports an error instead of returning it. An error that persists is
    /// reported only once.
    pub(crate) fn reload_or_report(&self) {
        if let Err(error) = self.reload()
            && self.mark_failed(&error)
        {
            self.report_failure(&error);
        }
    }

    /// Records that a reload has failed. Returns true if `error` is new, so that the caller should report it.
    pub(crate) fn mark_failed(&self, error: &io::Error) -> bool {
        let mut state = self.state.lock();
        let previous = state.last_failure.replace(error.to_string());
        previous != state.last_failure
    }

    /// Tells the operator that a reload has failed with `error`.
    pub(crate) fn report_failure(&self, error: &io::Error) {
        self.report(&self.describe_failure(error));
    }

    fn describe_failure(&self, error: &io::Error) -> String {
        format!("{error}; the previous certificate stays {}", self.used_for.in_use())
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

/// Returns when each of `files` was modified, which needs no permission to read it.
fn modification_times(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    files.iter().map(|file| file.metadata().ok()?.modified().ok()).collect()
}

/// The result of reading the certificate files once.
pub(crate) struct LoadedTls<C> {
    pub(crate) config: C,
    pub(crate) validity: Validity,
    certificate: Option<OwnCertificate>,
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

        let own = chain.and_then(|(_, certificates)| certificates.first());
        let certificate = own.map(|der| OwnCertificate { der: der.clone(), verification_error: None });
        Self { config, validity: Validity::new(chain, trusted), certificate, digest: digest.finalize() }
    }

    /// Records why the other end is expected to refuse this process's certificate, if there is a reason.
    pub(crate) fn with_verification(mut self, verification_error: Option<String>) -> Self {
        if let Some(certificate) = &mut self.certificate {
            certificate.verification_error = verification_error;
        }
        self
    }

    fn why_cannot_replace(&self, previous: &Self, hosts: &[String]) -> Option<String> {
        if self.digest == previous.digest {
            return None;
        }
        self.certificate.as_ref()?.why_cannot_replace(previous.certificate.as_ref()?, hosts)
    }

    fn is_outside_validity(&self) -> bool {
        self.certificate.as_ref().and_then(OwnCertificate::why_outside_validity).is_some()
    }
}

/// The certificate that this process presents.
struct OwnCertificate {
    der: CertificateDer<'static>,
    /// Why the verification of the certificate's issuer and key usage failed when the files were read.
    verification_error: Option<String>,
}

impl OwnCertificate {
    /// Returns why this certificate must not replace `previous`. The other end dials this process at `hosts`.
    fn why_cannot_replace(&self, previous: &Self, hosts: &[String]) -> Option<String> {
        if let Some(why) = self.why_outside_validity() {
            return Some(why);
        }
        if self.verification_error.is_some() && previous.verification_error.is_none() {
            return self.verification_error.clone();
        }

        let lost =
            hosts.iter().find(|host| names_host(&previous.der, host) && !names_host(&self.der, host))?;
        Some(format!("its subjectAltName lacks the advertised host {lost}"))
    }

    /// Returns an explanation if the certificate has expired, or is not valid yet.
    fn why_outside_validity(&self) -> Option<String> {
        let Certificate { not_before, not_after, .. } = Certificate::parse(&self.der)?;
        let now = timestamp(UnixTime::now());
        if now < not_before {
            return Some(format!("it is not valid before {not_before}"));
        }
        if now > not_after {
            return Some(format!("it has expired at {not_after}"));
        }
        None
    }
}

/// Whether a configuration is for connections with clients or with members. A process may use the same files
/// for both, so the messages about reloading differ.
#[derive(Clone, Copy)]
pub(crate) enum UsedFor {
    Clients,
    #[cfg(feature = "cluster")]
    Members,
}

impl UsedFor {
    fn in_use(self) -> &'static str {
        match self {
            Self::Clients => "in use",
            #[cfg(feature = "cluster")]
            Self::Members => "in use for members",
        }
    }
}
