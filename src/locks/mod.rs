//! Locks, periodic jobs, elections and service registration, on keys that expire when their process dies.
//!
//! | to | call | and hold a |
//! | --- | --- | --- |
//! | run a job once per period, on one replica of a service | [`Store::job`] | [`Job`] |
//! | run a task in one process at a time | [`Store::lock`] | [`Lock`] |
//! | run a task in at most `n` processes | [`Store::semaphore`] | [`Lock`] |
//! | choose a leader that others can find | [`Store::election`] | [`Lock`] |
//! | publish an address while the process runs | [`Store::announce`] | [`Registration`] |
//! | publish a typed entry while the process runs | [`Table::announce`](crate::Table::announce) | [`Announced`] |
//! | keep several keys alive together | [`Store::lease`] | [`Lease`] |
//!
//! All of these are built on keys with a TTL. One background thread per store renews the keys, and dropping a
//! handle deletes its keys. If the process crashes, the keys expire. The claims of [a queue](crate::queue) are such keys, too.
//!
//! A *contender* is a caller that holds a lock or waits for it.
//!
//! # A lock can be lost
//!
//! A holder that is paused or disconnected for longer than the TTL loses its lock, and the next contender
//! gets it. So check [`Lock::is_held`] between the steps of a job, or wait for [`Lock::lost`].
//!
//! The process can also be paused right after such a check, so only the protected resource can reliably
//! reject a former holder. For writes to this store, use
//! [`TableTransaction::check_held`](crate::TableTransaction::check_held) or
//! [`Transaction::check_held`](crate::Transaction::check_held). For other resources, use the [fencing
//! token](Lock::token).
//!
//! ```
//! use spinney::locks::Loss;
//!
//! let store = spinney::Store::in_memory();
//! let first = store.lock("/jobs/reindex").acquire().wait()?;
//! store.delete(first.key())?; // The same as an expiry, but sooner.
//! assert!(matches!(first.lost().wait()?, Loss::Deleted { .. }));
//!
//! let second = store.lock("/jobs/reindex").acquire().wait()?;
//! assert!(second.token() > first.token());
//! store.txn().check_held(&second).set("/jobs/last", "second").commit()?;
//! assert!(store.txn().check_held(&first).set("/jobs/last", "first").commit().is_err());
//! # Ok::<(), spinney::Error>(())
//! ```
//!
//! Contenders get a lock in the order in which they requested it. They wait on watches, so nothing polls.

// How the files work together (start reading at `lock.rs`, and follow the picture down):
//
//   Lock ── Election, Job, Worker            Registration ── Announced
//     │        contenders: one queue of keys, /jobs/reindex/00000000000000000017, … (`contenders`)
//     └──────────┬───────────────┘
//              Lease           keys that this process keeps alive
//                │
//             Renewer          submits writes and collects their results, on one thread per store (`service`)
//                │
//              Ledger          decides what to write and when a lease is lost, without doing any I/O
//
// Invariants:
// - Each contender creates a key whose name is its creation index, and whose value contains a random id. The
//   holder keeps the lock as long as that node exists. A node that is later written to the same key does not
//   count as a contender.
// - A revert, import or restore never writes or deletes the keys of leases (see `base/node/meaning.rs`).

mod announced;
mod contenders;
mod election;
pub(crate) mod job;
mod lease;
pub(crate) mod ledger;
#[cfg(any(feature = "client", feature = "ui"))]
pub(crate) mod listing;
mod lock;
mod registration;
mod renewer;
mod service;
mod sync_primitives;
mod worker;

use std::pin::pin;
use std::time::Duration;

pub use announced::Announced;
pub use election::{Election, Leader, Leaders, LeadersIter};
pub use job::{Job, JobRun, Schedule};
pub use lease::Lease;
pub use lock::{Lock, LockBuilder};
pub use registration::Registration;
pub(crate) use worker::Worker;

use crate::error::Error;
#[doc(inline)]
pub use crate::error::Loss;
#[doc(no_inline)]
pub use crate::queue::{Claim, Queue};
use crate::store::{IntoValue, Store, Waiter, block_on, parse};

/// TTL of locks and elections, unless the caller sets one.
pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// # Locks, jobs and registrations
///
/// These calls write keys that last as long as the process that wrote them. The module
/// [`locks`](crate::locks) compares them.
impl Store {
    /// Returns the lock at `key`, exclusive by default. Contenders queue in the directory `key`. See
    /// [`Lock`]. Locks do not nest: `/leader/shard-1` is independent of `/leader`.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let lock = store.lock("/jobs/reindex").acquire().wait()?;
    /// assert!(store.lock("/jobs/reindex").try_acquire().wait()?.is_none());
    /// lock.release().wait()?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn lock(&self, key: impl AsRef<str>) -> LockBuilder {
        LockBuilder::new(self, key.as_ref(), None)
    }

    /// Returns the periodic job at `key`, which one service replica completes in each period of `schedule`.
    /// See [`Job`]. This call does not wait for the cluster, so it also works during an outage.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidSetting`] if the schedule is invalid, for example because its period is zero.
    /// - [`Error::InvalidKey`] or [`Error::TooLarge`] for a bad key.
    /// - [`Error::InvalidLock`] if the key is in use for other data.
    /// - [`Error::NotMirrored`] if the store is a mirror that does not follow `key`.
    pub fn job(&self, key: impl AsRef<str>, schedule: Schedule) -> Result<Job, Error> {
        Job::new(self, key.as_ref(), schedule)
    }

    /// Writes `key`, and keeps it alive until the [`Registration`] is dropped. It replaces what an earlier process has
    /// left there.
    ///
    /// With a leader, the call blocks until the key exists. During an outage, or while the store is full, it returns
    /// a registration whose [`problem`](Registration::problem) says so, because a service must be able to start then. The
    /// key appears when the store returns.
    ///
    /// If this process crashes, the key expires after `ttl`. The minimum is the same as for [`Store::lease`]. To publish a
    /// struct, or from async code, use [`Table::announce`](crate::Table::announce).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let store = spinney::Store::in_memory();
    /// let _here = store.announce("/services/web/1", "10.0.0.1:80", Duration::from_secs(10))?;
    /// assert_eq!(store.list("/services/web")?.len(), 1);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidKey`], [`Error::RootReadOnly`] or [`Error::TooLarge`] for a bad key or value.
    /// - [`Error::InvalidLock`] if `ttl` is too short.
    /// - [`Error::NotMirrored`] if the store is a mirror that does not follow `key`.
    /// - [`Error::Closed`] if the store accepts no more writes.
    /// - The error with which the store refuses the key, such as that of a guard or a missing permission.
    #[doc(alias = "register")]
    pub fn announce(
        &self,
        key: impl AsRef<str>,
        value: impl IntoValue,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let mut announcing =
            pin!(Registration::announce(self, parse(key.as_ref())?, value.into_value(), ttl));
        block_on(|context| announcing.as_mut().poll(context))
    }

    /// Returns the election at `key`: a lock whose holder is visible to others. See [`Election`].
    pub fn election(&self, key: impl AsRef<str>) -> Election {
        Election::new(self, key.as_ref())
    }

    /// Returns the semaphore at `key`: a lock with up to `permits` holders. All contenders must give the same
    /// number.
    ///
    /// A waiter watches one key per permit, and a release wakes up to `permits` waiters. So a semaphore with waiters
    /// suits hundreds of permits, but not thousands.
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

    /// Starts a lease: keys that expire together after `ttl`, unless this process renews them. See [`Lease`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidLock`] if `ttl` is shorter than three election timeouts
    /// (1.8 s by default), because such a lease would not survive a leader change. On a mirror, the minimum
    /// is 3 s longer, to leave time for reconnecting to another member.
    pub fn lease(&self, ttl: Duration) -> Waiter<Lease> {
        let store = self.clone();
        Waiter::new(async move { Lease::start(&store, ttl, ledger::LeaseKind::Keys, None) })
    }
}
