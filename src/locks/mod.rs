//! Locks, elections and service registration, on keys that expire when their process dies.
//!
//! | to | call | and hold a |
//! | --- | --- | --- |
//! | run a job in one process at a time | [`Store::lock`] | [`Lock`] |
//! | run it in at most `n` processes | [`Store::semaphore`] | [`Lock`] |
//! | choose a leader that others can find | [`Store::election`] | [`Lock`] |
//! | publish an address while the process runs | [`Store::register`] | [`Registration`] |
//! | keep several keys alive together | [`Store::lease`] | [`Lease`] |
//!
//! Each of them is a key with a TTL. One background thread renews the keys of a store, and dropping the handle deletes
//! them. After a crash, they expire.
//!
//! # A lock can be lost
//!
//! A holder that is paused or cut off for longer than the TTL loses its lock, and the next contender gets it. So check
//! [`Lock::is_held`] between the steps of a job, or wait for [`Lock::lost`]. A pause can also come right after the
//! check. Only the protected resource can close that gap: for this store by
//! [`Transaction::check_held`](crate::Transaction::check_held), and for others by the [fencing token](Lock::token).
//!
//! ```
//! use spinney::locks::Loss;
//!
//! let store = spinney::Store::in_memory();
//! let first = store.lock("/jobs/nightly").acquire().wait()?;
//! store.delete(first.key())?; // The same as an expiry, but sooner.
//! assert!(matches!(first.lost().wait()?, Loss::Deleted { .. }));
//!
//! let second = store.lock("/jobs/nightly").acquire().wait()?;
//! assert!(second.token() > first.token());
//! store.txn().check_held(&second).set("/jobs/last", "second").commit()?;
//! assert!(store.txn().check_held(&first).set("/jobs/last", "first").commit().is_err());
//! # Ok::<(), spinney::Error>(())
//! ```
//!
//! Contenders get a lock in the order in which they asked. They wait on watches, so nothing polls.

// How the files work together:
//
//   Lock ── Election        Registration
//     │        contenders: one queue of keys, /jobs/nightly/00000000000000000017, … (`queue`)
//     └──────────┬───────────────┘
//              Lease           keys that this process keeps alive
//                │
//             Renewer          submits writes and takes their answers, with one thread for each store (`leases`)
//                │
//              Ledger          decides what is written, and when a lease is lost. Pure: see its invariants
//
// Invariants:
// - Each contender creates a key whose name is the index of its creation, and whose value has a random id. A lock
//   is held as long as that node exists. A later node at the same key is no contender.
// - No revert, import or restore writes or deletes the keys of leases (`is_leased`).

mod election;
mod lease;
mod leases;
pub(crate) mod ledger;
#[cfg(any(feature = "client", feature = "ui"))]
pub(crate) mod listing;
mod lock;
mod queue;
mod registration;
mod renewer;
mod sync_primitives;

use std::time::Duration;

pub use election::{Election, Leader, Leaders};
pub use lease::Lease;
pub use lock::{Lock, LockBuilder};
pub use registration::Registration;

#[doc(inline)]
pub use crate::error::Loss;
use crate::store::{IntoValue, Store, Waiter, parse};

/// TTL of locks and elections, unless the caller sets one.
const TTL_DEFAULT: Duration = Duration::from_secs(10);

impl Store {
    /// Starts a lease: keys that expire together after `ttl`, unless this process renews them. See [`Lease`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidLock`](crate::Error::InvalidLock) if `ttl` is shorter than three election timeouts, which are 1.8 s with default
    /// settings: a change of the leader would end the lease. A mirror needs 3 s more, to change its member.
    pub fn lease(&self, ttl: Duration) -> Waiter<Lease> {
        let store = self.clone();
        Waiter::new(async move { Lease::start(&store, ttl, ledger::Kind::Keys, None) })
    }

    /// Returns the lock at `key`, exclusive by default. Contenders queue in the directory `key`. See
    /// [`Lock`].
    pub fn lock(&self, key: impl AsRef<str>) -> LockBuilder {
        LockBuilder::new(self, key.as_ref(), None)
    }

    /// Returns the semaphore at `key`: a lock with up to `permits` holders. All contenders must give the same
    /// number.
    ///
    /// ```
    /// use spinney::Error;
    ///
    /// let store = spinney::Store::in_memory();
    /// let first = store.semaphore("/imports", 2).acquire().wait()?;
    /// let second = store.semaphore("/imports", 2).acquire().wait()?;
    /// assert!(store.semaphore("/imports", 2).try_acquire().wait()?.is_none());
    /// assert!(matches!(store.semaphore("/imports", 3).acquire().wait(), Err(Error::InvalidLock { .. })));
    /// # Ok::<(), Error>(())
    /// ```
    pub fn semaphore(&self, key: impl AsRef<str>, permits: u32) -> LockBuilder {
        LockBuilder::new(self, key.as_ref(), Some(permits))
    }

    /// Returns the election at `key`: a lock whose holder is visible to others. See [`Election`].
    pub fn election(&self, key: impl AsRef<str>) -> Election {
        Election::new(self, key.as_ref())
    }

    /// Writes `key`, and keeps it alive until the [`Registration`] is dropped. It replaces what an earlier
    /// process has left there.
    ///
    /// If this process crashes, the key expires after `ttl`. The minimum is the same as for [`Store::lease`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidLock`](crate::Error::InvalidLock) if `ttl` is too short. Otherwise those of [`Lease::put`].
    pub fn register(
        &self,
        key: impl AsRef<str>,
        value: impl IntoValue,
        ttl: Duration,
    ) -> Waiter<Registration> {
        let (store, key, value) = (self.clone(), key.as_ref().to_owned(), value.into_value());
        Waiter::new(async move { Registration::start(&store, &key, value, ttl).await })
    }
}
