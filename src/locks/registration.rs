//! [`Registration`]: a key that exists as long as its process.

use std::time::Duration;

use super::Loss;
use super::lease::Lease;
use super::ledger::LeaseKind;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::store::{IntoValue, Store, Waiter};

/// Key that exists as long as this process keeps it alive, such as the address of a service. From
/// [`Store::announce`] or [`Store::register`].
///
/// If the key expires while this process is cut off, or if it is deleted, it is written again. Dropping the
/// registration deletes the key without waiting.
///
/// ```
/// use std::time::Duration;
///
/// let store = spinney::Store::in_memory();
/// let here = store.register("/services/web/1", "10.0.0.1:80", Duration::from_secs(10)).wait()?;
/// assert_eq!(store.list("/services/web")?.len(), 1);
///
/// drop(here);
/// store.set("/last", "")?; // Writes are applied in order, so the key is gone now.
/// assert!(store.list("/services/web")?.is_empty());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "dropping it deletes the key"]
pub struct Registration {
    lease: Lease,
    key: Key,
}

impl Registration {
    pub(super) async fn start(
        store: &Store,
        key: &str,
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<Self, Error> {
        let key = super::parse(key)?;
        let lease = Lease::start(store, ttl, LeaseKind::Registration, Some(&key))?;
        lease.put(&key, value).await?;
        Ok(Self { lease, key })
    }

    pub(super) fn announce(store: &Store, key: &str, value: Vec<u8>, ttl: Duration) -> Result<Self, Error> {
        let key = super::parse(key)?;
        let lease = Lease::start(store, ttl, LeaseKind::Registration, Some(&key))?;
        lease.announce(&key, value)?;
        Ok(Self { lease, key })
    }

    /// Returns why the store refuses to write or renew the key, for example because the user lacks the right.
    /// An outage is not a refusal. The registration keeps trying, so the key appears once the cause is fixed.
    ///
    /// The same message is printed to stderr once, is listed in [`Status::warnings`](crate::Status::warnings),
    /// and is logged if the feature `tracing` is enabled.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.lease.refusal()
    }

    /// Key that is registered.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Changes the value. If several calls overlap, the one that started last determines the final value.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseLost`] if another process has written the key, and any error of [`Store::set`].
    pub fn set(&self, value: impl IntoValue) -> Waiter<()> {
        let write = self.lease.put(&self.key, value);
        Waiter::new(async move { write.await.map(drop) })
    }

    /// Waits until another process has written the key, and returns [`Loss::Deleted`]. The registration then
    /// leaves the key to that process.
    pub fn lost(&self) -> Waiter<Loss> {
        self.lease.lost()
    }
}
