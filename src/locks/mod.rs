//! Leases, locks, elections and registrations, built on the calls that every program has: keys with TTLs,
//! conditions and watches.
//!
//! ```text
//!   Lock ── Election        Registration
//!     │        contenders: one queue of keys, /jobs/nightly/00000000000000000017, … ([`queue`])
//!     └──────────┬───────────────┘
//!              Lease           keys that this process keeps alive
//!                │
//!             Renewer          submits writes and takes their answers, with one thread for each store ([`leases`])
//!                │
//!              Ledger          decides what is written, and when a lease is lost. Pure: see its invariants
//! ```
//!
//! Invariants:
//! - Each contender creates a key whose name is the index of its creation, and whose value has a random id. A lock
//!   is held as long as that node exists. A later node at the same key is no contender.
//! - No revert, import or restore writes or deletes the keys of leases ([`leased`]).
//! - Nothing polls: contenders and tasks that wait for a loss are woken by watches and by the renewer.

mod election;
mod lease;
mod leased;
mod leases;
pub(crate) mod ledger;
mod lock;
mod queue;
mod registration;
mod renewer;
mod sync_primitives;

use std::time::Duration;

pub use election::{Election, Leader, Leaders};
pub use lease::Lease;
pub(crate) use leased::is_leased;
#[cfg(feature = "client")]
pub(crate) use leased::{is_contender, is_renewed};
pub(crate) use leases::Leases;
pub use lock::{Lock, LockBuilder};
pub use registration::Registration;

use crate::error::Error;
pub use crate::error::Loss;
use crate::model::key::Key;
use crate::store::{IntoValue, Store, Waiter};

/// TTL of locks and elections, unless the caller sets one.
const TTL_DEFAULT: Duration = Duration::from_secs(10);

impl Store {
    /// Starts a lease: keys that expire together after `ttl`, unless this process renews them. See [`Lease`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidLock`] if `ttl` is shorter than three election timeouts, which are 1.8 s with default
    /// settings: a change of the leader would end the lease.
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
    /// [`Error::InvalidLock`] if `ttl` is too short. Otherwise those of [`Store::set`].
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

fn parse(text: &str) -> Result<Key, Error> {
    Key::parse(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}
