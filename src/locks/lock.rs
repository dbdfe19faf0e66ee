//! [`Lock`] and [`LockBuilder`]: locks and semaphores with fencing tokens.

use std::collections::hash_map::RandomState;
use std::fmt;
use std::future::poll_fn;
use std::hash::BuildHasher;
use std::task::Poll;
use std::time::Duration;

use super::lease::Lease;
use super::ledger::{Kind, Target};
use super::{Loss, TTL_DEFAULT, leases, queue};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::leased::{self, Mode};
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::{IntoValue, Store, Transaction, View, Waiter};

/// Options of a lock or semaphore, from [`Store::lock`] and [`Store::semaphore`]. Call
/// [`acquire`](LockBuilder::acquire) or [`try_acquire`](LockBuilder::try_acquire) to contend for it.
#[derive(Clone, Debug)]
#[must_use = "call `acquire` or `try_acquire` to contend for the lock"]
pub struct LockBuilder {
    store: Store,
    key: String,
    ttl: Duration,
    value: Vec<u8>,
    is_shared: bool,
    /// Number of permits of a semaphore.
    permits: Option<u32>,
}

impl LockBuilder {
    pub(super) fn new(store: &Store, key: &str, permits: Option<u32>) -> Self {
        let (store, key) = (store.clone(), key.to_owned());
        Self { store, key, ttl: TTL_DEFAULT, value: Vec::new(), is_shared: false, permits }
    }

    /// Time after which a holder that has crashed no longer blocks the others. Default: 10 s. The minimum is
    /// three election timeouts, 1.8 s with default settings, and 3 s more on a mirror.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Value that names the holder, for operators. Default: none.
    pub fn value(mut self, holder: impl IntoValue) -> Self {
        self.value = holder.into_value();
        self
    }

    /// Acquires a read lock, which is held together with other shared ones. It waits behind an exclusive
    /// contender that came first.
    pub fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }

    /// Waits until this contender holds the lock. The order is first come, first served.
    ///
    /// Dropping the waiter removes the contender. A holder that acquires the same lock again waits for
    /// itself.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidLock`] if the TTL is too short, or the key is used in another way.
    /// - [`Error::LeaseLost`] if the contender has lost its place, because it could not renew its key, or
    ///   because another client has deleted it.
    /// - [`Error::NotMirrored`] if the store is a mirror without the key.
    /// - Otherwise those of [`Store::set`].
    pub fn acquire(self) -> Waiter<Lock> {
        Waiter::new(async move {
            let (lock, mode) = self.check()?;
            let check = |view: &View| {
                queue::check(view, &lock)?;
                queue::blockers(&lock, &queue::read(view, &lock), mode).map(drop)
            };
            if check(&self.store.view()).is_err() {
                // This member may be behind.
                check(&self.store.latest().await?)?;
            }
            let contender = self.enter(&lock, mode).await?;
            loop {
                let view = self.store.view();
                match contender.blockers(&view, &lock, mode)? {
                    blockers if blockers.is_empty() => return contender.into_holder(),
                    blockers => contender.wait_for(&self.store, &view, &blockers).await?,
                }
            }
        })
    }

    /// Acquires the lock if it is free, without waiting for other contenders. Returns `None` if it is not,
    /// and has written nothing then, unless another contender came first at the same moment.
    ///
    /// # Errors
    ///
    /// Those of [`LockBuilder::acquire`].
    pub fn try_acquire(self) -> Waiter<Option<Lock>> {
        Waiter::new(async move {
            let (lock, mode) = self.check()?;
            // A lock that this process has dropped is free, also if the view still has its key.
            let released = leases::released(&self.store, &lock);
            let view = self.store.latest().await?;
            queue::check(&view, &lock)?;
            let mut queue = queue::read(&view, &lock);
            drop(view);
            queue.retain(|contender| !released.contains(&contender.key));
            if !queue::blockers(&lock, &queue, mode)?.is_empty() {
                return Ok(None);
            }
            let contender = self.enter(&lock, mode).await?;
            match contender.blockers(&self.store.view(), &lock, mode)?.is_empty() {
                true => contender.into_holder().map(Some),
                false => Ok(None),
            }
        })
    }

    fn check(&self) -> Result<(Key, Mode), Error> {
        let key = super::parse(&self.key)?;
        self.store.engine().check_mirrored(&key)?;
        let refuse = |reason: &str| Error::InvalidLock { key: Some(key.clone()), reason: reason.to_owned() };
        let mode = match (self.permits, self.is_shared) {
            (None, false) => Mode::Exclusive,
            (None, true) => Mode::Shared,
            (Some(_), true) => {
                return Err(refuse("a semaphore cannot be shared: raise its number of permits"));
            }
            (Some(0), false) => return Err(refuse("a semaphore needs at least one permit")),
            (Some(permits), false) => Mode::Permit(permits),
        };
        Ok((key, mode))
    }

    /// Adds a contender to the queue.
    async fn enter(&self, lock: &Key, mode: Mode) -> Result<Place, Error> {
        let lease = Lease::start(&self.store, self.ttl, Kind::Contender, Some(lock))?;
        let value = leased::encode(mode, new_id(self.store.now()), &self.value);
        let key = match lease.write(Target::InOrder(lock.clone()), value.clone()).await {
            Ok(change) => change.key().clone(),
            Err(error @ Error::Unavailable { may_have_applied: true, .. }) => {
                // The response was lost, but the key may exist. The lease finds it by its value.
                self.store.latest().await.ok().and_then(|_| lease.only_key()).ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        let (token, ..) = leased::decode(key.name(), &value).expect("the key is a contender");
        Ok(Place { lease, key, token, value })
    }
}

/// Returns the id of a contender. The seed of each [`RandomState`] comes from the operating system.
fn new_id(now: Timestamp) -> u128 {
    let random = RandomState::new().hash_one(0);
    queue::ID_MARK << 108 | u128::from(now.get() & queue::ID_TIME_MASK) << 64 | u128::from(random)
}

/// Place of a contender in the queue. Dropping it removes the contender.
struct Place {
    lease: Lease,
    key: Key,
    token: Index,
    /// Value of the key, with the contender's random id.
    value: Vec<u8>,
}

impl Place {
    /// Returns the keys that this contender waits for.
    fn blockers(&self, view: &View, lock: &Key, mode: Mode) -> Result<Vec<Key>, Error> {
        let queue = queue::read(view, lock);
        let Some(position) = queue.iter().position(|contender| contender.key == self.key) else {
            let loss = self.lease.status().loss.unwrap_or(Loss::Expired);
            return Err(Error::LeaseLost { key: self.key.clone(), loss });
        };
        let blockers = queue::blockers(lock, &queue[..position], mode)?;
        Ok(blockers.iter().map(|contender| contender.key.clone()).collect())
    }

    /// Waits until one of `blockers` has changed after `view`.
    /// Fails if this contender loses its own place meanwhile.
    async fn wait_for(&self, store: &Store, view: &View, blockers: &[Key]) -> Result<(), Error> {
        let since = view.index().next();
        let start = |key| store.watch(key).since(since).buffer(1).start();
        let watches = blockers.iter().map(start).collect::<Result<Vec<Watch>, Error>>()?;
        let mut listener = self.lease.listen()?;
        let loss = poll_fn(|context| match listener.poll(context) {
            Poll::Ready(loss) => Poll::Ready(Some(loss)),
            // All are polled, so that each can wake this task.
            Poll::Pending => match watches.iter().filter(|watch| watch.poll_recv(context).is_ready()).count()
            {
                0 => Poll::Pending,
                _ => Poll::Ready(None),
            },
        });
        match loss.await {
            Some(loss) => Err(Error::LeaseLost { key: self.key.clone(), loss }),
            None => Ok(()),
        }
    }

    /// The lock, unless the place was lost in the meantime.
    fn into_holder(self) -> Result<Lock, Error> {
        match self.lease.status().loss {
            Some(loss) => Err(Error::LeaseLost { key: self.key, loss }),
            None => Ok(Lock(self)),
        }
    }
}

/// Lock or permit that this process holds. Dropping it releases it without waiting.
///
/// No lock service can stop a holder that was paused for longer than its TTL. So give the
/// [`token`](Lock::token) to the resource that the lock protects, and let it refuse tokens that are smaller
/// than the greatest one it has seen. For writes to this store, [`Transaction::check_held`] does this
/// exactly.
///
/// Stop the protected work before you release the lock. A panic releases it, too. As after a crash, the next
/// holder has to check its data. A lock keeps the store open.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let lock = store.lock("/jobs/nightly").value("web-1").acquire().wait()?;
/// assert!(lock.is_held());
/// assert!(store.lock("/jobs/nightly").try_acquire().wait()?.is_none());
///
/// store.txn().check_held(&lock).set("/jobs/last", "done").commit()?;
/// lock.release().wait()?;
/// assert!(store.lock("/jobs/nightly").try_acquire().wait()?.is_some());
/// # Ok::<(), spinney::Error>(())
/// ```
#[must_use = "dropping it releases the lock"]
pub struct Lock(Place);

impl Lock {
    /// Fencing token. It is greater than the token of each earlier holder.
    #[must_use]
    pub fn token(&self) -> Index {
        self.0.token
    }

    /// Key of this holder. It exists as long as the lock is held, and its name is the token.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.0.key
    }

    /// Whether the lock is certain to be held now, by this machine's clocks and this member's data.
    /// Once this is false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.lease.status().loss.is_none()
    }

    /// Duration for which the lock is certain to be held, if it cannot be renewed any more.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.lease.remaining()
    }

    /// Waits until the lock is lost, and returns the reason.
    pub fn lost(&self) -> Waiter<Loss> {
        self.0.lease.lost()
    }

    /// Releases the lock and waits until the next contender can hold it. Dropping the waiter releases it without
    /// waiting.
    ///
    /// # Errors
    ///
    /// Those of [`Store::delete`]. If the store was busy or unavailable, the release is repeated in the
    /// background. Otherwise the lock is released after its TTL.
    pub fn release(self) -> Waiter<()> {
        self.0.lease.revoke()
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("key", self.key()).field("held", &self.is_held()).finish()
    }
}

impl Transaction<'_> {
    /// Requires that `lock` is still held when the transaction is applied. This is exact, even if this
    /// process was paused: the condition is part of the transaction, and a later holder has another key.
    ///
    /// Once [`Lock::is_held`] is false, the condition fails whatever is written to the lock's key.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let lock = store.lock("/jobs/nightly").acquire().wait()?;
    /// store.delete(lock.key())?; // An operator ends the lock.
    /// let late = store.txn().check_held(&lock).set("/jobs/last", "done").commit();
    /// assert!(matches!(late, Err(spinney::Error::CompareFailed { .. })));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn check_held(self, lock: &Lock) -> Self {
        let transaction = self.check(lock.key()).is(&lock.0.value);
        // No condition can tell the key from an exact copy, but the holder can. No key exists and is absent.
        if lock.is_held() { transaction } else { transaction.check(lock.key()).absent() }
    }
}

const _: () = {
    const fn shared<T: Send + Sync + 'static>() {}
    shared::<Lock>();
    shared::<Lease>();
};
