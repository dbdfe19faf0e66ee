//! [`Election`]: a lock whose holder is visible to others.

use std::task::{Context, Poll};
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;

use super::TTL_DEFAULT;
use super::lock::{Lock, LockBuilder};
use super::queue;
use crate::base::model::ids::Index;
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::{IntoValue, Store, Waiter, WeakStore, block_for, block_on};

/// Election of a leader among the processes that campaign, from [`Store::election`]. The leader is the holder
/// of the [`Lock`] at the same key.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let election = store.election("/leader");
/// let mut leaders = election.leaders()?;
/// assert_eq!(leaders.recv(), Some(None));
///
/// let lock = election.campaign("10.0.0.1:80").wait()?;
/// assert_eq!(election.try_leader()?.unwrap().value, "10.0.0.1:80");
/// assert_eq!(leaders.recv().flatten().unwrap().token, lock.token());
///
/// lock.release().wait()?;
/// assert_eq!(leaders.recv(), Some(None));
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    store: Store,
    key: String,
    ttl: Duration,
}

/// Leader of an election.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader passed to [`Election::campaign`], such as its address.
    pub value: String,
    /// The leader's fencing token: see [`Lock::token`].
    pub token: Index,
}

impl Election {
    pub(super) fn new(store: &Store, key: &str) -> Self {
        Self { store: store.clone(), key: key.to_owned(), ttl: TTL_DEFAULT }
    }

    /// Time after which a leader that has crashed is replaced: see [`LockBuilder::ttl`]. Default: 10 s.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Waits until this process is the leader, and returns the lock. `value` tells the others how to reach the
    /// leader. Dropping the lock ends the leadership.
    ///
    /// # Errors
    ///
    /// The same as for [`LockBuilder::acquire`].
    pub fn campaign(&self, value: impl IntoValue) -> Waiter<Lock> {
        LockBuilder::new(&self.store, &self.key, None).ttl(self.ttl).value(value).acquire()
    }

    /// Returns the current leader according to the local copy of the data, or `None` if there is no leader.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], or [`Error::NotMirrored`] if the store is a mirror that does not follow the
    /// key.
    #[doc(alias = "leader")]
    pub fn try_leader(&self) -> Result<Option<Leader>, Error> {
        self.store.engine().check_mirrored(&super::parse(&self.key)?)?;
        Ok(leader(&self.store, &self.key))
    }

    /// Returns a receiver that first yields the current leader, and then the latest leader after each change.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], or [`Error::NotMirrored`] if the store is a mirror that does not follow the
    /// key.
    pub fn leaders(&self) -> Result<Leaders, Error> {
        let watch = self.store.watch(&self.key).recursive().signal().start()?;
        Ok(Leaders { store: self.store.downgrade(), key: self.key.clone(), watch, last: None })
    }
}

/// Returns the leader of the election at `key`, which is the first entry in the queue of that lock.
fn leader(store: &Store, key: &str) -> Option<Leader> {
    let view = store.view();
    let first = queue::first(&view, &super::parse(key).ok()?)?;
    Some(Leader { value: String::from_utf8_lossy(first.value).into_owned(), token: first.token })
}

/// Receives the leader changes of an election, from [`Election::leaders`]. It does not keep the store open.
#[derive(Debug)]
pub struct Leaders {
    store: WeakStore,
    key: String,
    watch: Watch,
    /// The result that was returned last. It is `None` before the first call, and `Some(None)` after
    /// reporting that there is no leader.
    last: Option<Option<Leader>>,
}

impl Leaders {
    /// Waits until the leader differs from the one that was returned last. The first call returns
    /// immediately.
    ///
    /// Returns `Some(None)` if there is currently no leader, and `None` once the store is closed or its member
    /// has stopped.
    pub fn recv(&mut self) -> Option<Option<Leader>> {
        block_on(|context| self.poll_recv(context))
    }

    /// Like [`Leaders::recv`], but waits no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// [`RecvTimeoutError::Timeout`] after `timeout`; [`RecvTimeoutError::Disconnected`] if the store is closed.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Leader>, RecvTimeoutError> {
        let next = block_for(timeout, |context| self.poll_recv(context)).ok_or(RecvTimeoutError::Timeout)?;
        next.ok_or(RecvTimeoutError::Disconnected)
    }

    /// Like [`Leaders::recv`], but can be awaited on any runtime. It is cancel-safe: if you drop the future, as
    /// `select!` does, the next call still reports the change.
    pub async fn recv_async(&mut self) -> Option<Option<Leader>> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// Polls for the next leader, in a task of any async runtime: see [`Leaders::recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Option<Leader>>> {
        // Discard the pending events, because the leader is read from the current data below.
        while let Poll::Ready(event) = self.watch.poll_recv(context) {
            if event.is_none() {
                return Poll::Ready(None);
            }
        }

        let Some(store) = self.store.upgrade() else { return Poll::Ready(None) };
        let leader = leader(&store, &self.key);
        if self.last.as_ref() == Some(&leader) {
            return Poll::Pending;
        }
        self.last = Some(leader.clone());
        Poll::Ready(Some(leader))
    }
}
