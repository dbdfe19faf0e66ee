//! [`Registration`]: a key that exists as long as its process.

use std::time::Duration;

use super::Loss;
use super::lease::Lease;
use super::ledger::LeaseKind;
use crate::base::model::key::Key;
use crate::error::{Error, ErrorKind};
use crate::store::{IntoValue, Store, Waiter};

/// Key that exists as long as this process keeps it alive, such as the address of a service. From
/// [`Store::announce`].
///
/// While a registration lives, its key exists, or [`problem`](Registration::problem) says why not. The key is
/// written again after it has expired, was deleted, or was rolled back by a restore. If another client writes
/// it, the registration waits until that client's key is gone. Dropping the registration deletes its own key
/// without waiting.
///
/// The directories that were created for the key go with their last key, except at the top level.
///
/// A registration checks its key after each third of the TTL, and whenever you call `problem`.
///
/// ```
/// use std::time::Duration;
///
/// let store = spinney::Store::in_memory();
/// let here = store.announce("/services/web/1", "10.0.0.1:80", Duration::from_secs(10))?;
/// assert_eq!(store.list("/services/web")?.len(), 1);
///
/// drop(here);
/// store.set("/last", "")?; // Writes are applied in order, so the key is gone now.
/// assert!(store.get("/services/web/1").is_err());
/// # Ok::<(), spinney::Error>(())
/// ```
///
/// # Outages of the store
///
/// After an outage, the key gets a *grace period* of its TTL plus 10 s to be renewed, so the outage does not
/// remove it. The leases of etcd's v3 API follow the same rules.
///
/// | case | behaviour |
/// | --- | --- |
/// | a detected outage | The store checks an unrenewed key after half, three quarters and all of its TTL. If a check runs more than 0.5 s late, the key gets a grace period. |
/// | a short outage that delays no check by that much | There is no grace period. A holder that was renewing on schedule still has at least a quarter of the TTL, minus 0.5 s, to renew the key. |
/// | an undetected outage | There is no grace period if the leader keeps appending log entries: when full disks refuse renewals, or when disks stall while writes keep arriving. |
/// | the holder has died | A key gets up to three grace periods between two renewals. So it stays for at most four TTLs plus 30 s, not counting the outages. |
/// | only the holder is partitioned | The store is available, so the key expires after its TTL. A registration writes the key again after reconnecting. |
/// | the key's directory has a TTL | The directory expires on time, together with its registrations. |
#[derive(Debug)]
#[must_use = "dropping it deletes the key"]
pub struct Registration {
    lease: Lease,
    key: Key,
}

impl Registration {
    /// Like [`Store::announce`], but waits until the key is written, and fails if that is not possible now.
    pub(crate) fn start(store: &Store, key: &str, value: &[u8], ttl: Duration) -> Waiter<Self> {
        let store = store.clone();
        let key = super::parse(key);
        let value = value.to_vec();
        Waiter::new(async move {
            let key = key?;
            let lease = Lease::start(&store, ttl, LeaseKind::Registration, Some(&key))?;
            lease.put(&key, value).await?;
            Ok(Self { lease, key })
        })
    }

    pub(super) async fn announce(
        store: &Store,
        key: Key,
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<Self, Error> {
        let lease = Lease::start(store, ttl, LeaseKind::Registration, Some(&key))?;
        // A guard's check must not wait for a write.
        if store.engine().has_leader() && !store.engine().is_inside_guarded_write() {
            match lease.put(&key, value.clone()).await {
                Ok(_) => return Ok(Self { lease, key }),
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Unavailable
                            | ErrorKind::NoSpace
                            | ErrorKind::LeaseLost
                            | ErrorKind::Stopped
                    ) => {}
                Err(error) => return Err(error),
            }
        }
        lease.announce(&key, value)?;
        Ok(Self { lease, key })
    }

    /// Returns why the key may be missing: the store refuses it, another client has written it, the store has
    /// not confirmed a write or renewal yet, or the store is closed. The registration keeps retrying until the
    /// store closes, so the key appears once the cause is gone.
    ///
    /// The first two causes are also listed in [`Status::warnings`](crate::Status::warnings), and
    /// [printed](crate::set_notice_handler) when they begin and end.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.lease.problem(&self.key)
    }

    /// Checks the key now, without waiting for the next renewal. Returns false if the store has stopped, which
    /// ends the registration.
    pub(crate) fn check(&self) -> bool {
        self.lease.status().loss != Some(Loss::Closed)
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.lease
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
    /// [`Error::LeaseLost`] while another client has the key, and any error of [`Store::set`]. In the first case,
    /// the registration keeps its previous value, and writes that value when the key is free again.
    pub fn set(&self, value: impl IntoValue) -> Waiter<()> {
        let write = self.lease.put(&self.key, value);
        Waiter::new(async move { write.await.map(drop) })
    }

    /// Waits until another client has the key, and returns [`Loss::Deleted`]. The registration writes the key
    /// again when it is free, so drop the registration if this process should stay unlisted.
    pub fn lost(&self) -> Waiter<Loss> {
        self.lease.lost()
    }
}
