//! Reloads a TLS configuration when its certificate files change, so that renewing a certificate needs no
//! restart.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A new connection causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const CONNECTION_INTERVAL: Duration = Duration::from_secs(1);

/// A status report causes the certificate files to be reread, unless they were checked within this interval.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A function that reads the certificate files. It returns a hash of their content, which is used to detect
/// changes, and the configuration built from them.
type ReadFiles<C> = dyn Fn() -> io::Result<(blake3::Hash, C)> + Send + Sync;

/// A TLS configuration that can be reloaded from its certificate files.
pub(crate) struct Renewable<C> {
    read: Box<ReadFiles<C>>,
    current: Mutex<LoadedConfig<C>>,
}

struct LoadedConfig<C> {
    config: C,
    digest: blake3::Hash,
    checked: Instant,
    /// True if the last [`check`](Renewable::check) found invalid files, so that the error is not reported
    /// again.
    #[cfg(feature = "cluster")]
    has_failed: bool,
}

impl<C: Clone> Renewable<C> {
    /// Loads the initial configuration by calling `read`, and keeps `read` for later reloads.
    pub(crate) fn new(
        read: impl Fn() -> io::Result<(blake3::Hash, C)> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (digest, config) = read()?;
        let current = Mutex::new(LoadedConfig {
            config,
            digest,
            checked: Instant::now(),
            #[cfg(feature = "cluster")]
            has_failed: false,
        });
        Ok(Self { read: Box::new(read), current })
    }

    /// Returns the configuration in use.
    pub(crate) fn current(&self) -> C {
        self.current.lock().config.clone()
    }

    /// Returns true if the files were last checked at least `interval` ago. The caller should then call
    /// [`renew`](Self::renew). Returning true restarts the interval, so that only one caller rereads the
    /// files.
    pub(crate) fn is_check_due(&self, interval: Duration) -> bool {
        let mut current = self.current.lock();
        let is_due = current.checked.elapsed() >= interval;
        if is_due {
            current.checked = Instant::now();
        }
        is_due
    }

    /// Rereads the certificate files. If they have changed, switches to the new configuration and returns
    /// true. After an error, the previous configuration stays in use.
    pub(crate) fn renew(&self) -> io::Result<bool> {
        let (digest, config) = (self.read)()?;
        let mut current = self.current.lock();
        let has_changed = current.digest != digest;
        if has_changed {
            current.digest = digest;
            current.config = config;
        }
        Ok(has_changed)
    }

    /// Reloads the certificate files that are used for connections to members. Returns a message for the log
    /// if they have changed, or have just become invalid. The message about a change mentions the path
    /// `file`.
    #[cfg(feature = "cluster")]
    pub(crate) fn check(&self, file: &std::path::Path) -> Option<String> {
        let renewed = self.renew();
        let had_failed = std::mem::replace(&mut self.current.lock().has_failed, renewed.is_err());
        match renewed {
            Ok(true) => {
                Some(format!("the renewed certificate in {} is in use for members", super::pem::shown(file)))
            }
            Err(error) if !had_failed => {
                Some(format!("{error}; the certificate from before stays in use for members"))
            }
            Ok(false) | Err(_) => None,
        }
    }
}
