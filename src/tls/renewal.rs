//! Configuration from certificate files. It is read again when the files have changed.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Minimum interval between a check of the files and one for a new connection.
pub(crate) const CONNECTION_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between a check of the files and one for a report about the certificate in use.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Function that reads the files. Returns their digest and the configuration.
type Read<C> = dyn Fn() -> io::Result<(blake3::Hash, C)> + Send + Sync;

/// Configuration in use, and the function that reads its files.
pub(crate) struct Renewable<C> {
    read: Box<Read<C>>,
    current: Mutex<Current<C>>,
}

struct Current<C> {
    config: C,
    digest: blake3::Hash,
    checked: Instant,
    /// Whether the last [`check`](Renewable::check) has found invalid files.
    #[cfg(feature = "cluster")]
    has_failed: bool,
}

impl<C: Clone> Renewable<C> {
    /// Reads the files for the first time.
    pub(crate) fn new(
        read: impl Fn() -> io::Result<(blake3::Hash, C)> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (digest, config) = read()?;
        let current = Mutex::new(Current {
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

    /// Whether the files should be checked by [`renew`](Self::renew), because the last check was `interval` ago.
    /// Then this call counts as a check.
    pub(crate) fn is_check_due(&self, interval: Duration) -> bool {
        let mut current = self.current.lock();
        let is_due = current.checked.elapsed() >= interval;
        if is_due {
            current.checked = Instant::now();
        }
        is_due
    }

    /// Reads the files, and uses them if they have changed. Returns whether they have. After an error, the previous
    /// configuration stays in use.
    pub(crate) fn renew(&self) -> io::Result<bool> {
        let (digest, config) = (self.read)()?;
        let mut current = self.current.lock();
        let has_changed = current.digest != digest;
        if has_changed {
            (current.digest, current.config) = (digest, config);
        }
        Ok(has_changed)
    }

    /// Renews a configuration for connections to members. Returns a message if the files have changed, or have
    /// become invalid. `file` is the one that the message names.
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
