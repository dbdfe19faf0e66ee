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
    /// Value with which it has campaigned, such as its address.
    pub value: String,
    /// Its fencing token: see [`Lock::token`].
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

    /// Waits until this process leads, and returns the lock. `value` tells the others how to reach the
    /// leader. Dropping the lock ends the leadership.
    ///
    /// # Errors
    ///
    /// Those of [`LockBuilder::acquire`].
    pub fn campaign(&self, value: impl IntoValue) -> Waiter<Lock> {
        LockBuilder::new(&self.store, &self.key, None).ttl(self.ttl).value(value).acquire()
    }

    /// The current leader, as this member has it. `None` if there is none.
    ///
    /// # Panics
    ///
    /// If the store is a mirror without the key of the election: `None` would claim that there is no leader. Code that
    /// may run on a mirror calls [`Election::try_leader`].
    #[must_use]
    #[track_caller]
    pub fn leader(&self) -> Option<Leader> {
        match self.try_leader() {
            Ok(leader) => leader,
            Err(Error::InvalidKey { .. }) => None,
            Err(error) => panic!("{error}; `Election::try_leader` returns this as an error"),
        }
    }

    /// The current leader, as this member or mirror has it. `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], and [`Error::NotMirrored`] if the store is a mirror without the key.
    pub fn try_leader(&self) -> Result<Option<Leader>, Error> {
        self.store.engine().check_mirrored(&super::parse(&self.key)?)?;
        Ok(leader(&self.store, &self.key))
    }

    /// Returns the current leader, and then the newest one after each change.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], and [`Error::NotMirrored`] if the store is a mirror without the key.
    pub fn leaders(&self) -> Result<Leaders, Error> {
        let watch = self.store.watch(&self.key).recursive().start()?;
        Ok(Leaders { store: self.store.downgrade(), key: self.key.clone(), watch, last: None })
    }
}

/// The first contender for the lock at `key`.
fn leader(store: &Store, key: &str) -> Option<Leader> {
    let queue = queue::read(&store.view(), &super::parse(key).ok()?);
    let first = queue.into_iter().next()?;
    Some(Leader { value: String::from_utf8_lossy(&first.value).into_owned(), token: first.token })
}

/// Leaders of an election, one after the other, from [`Election::leaders`]. It does not keep the store open.
#[derive(Debug)]
pub struct Leaders {
    store: WeakStore,
    key: String,
    watch: Watch,
    /// Leader that was returned last.
    last: Option<Option<Leader>>,
}

impl Leaders {
    /// Waits until the leader is another one than the last that this returned. The inner value is `None`
    /// while there is no leader. Returns `None` when the store is closed.
    pub fn recv(&mut self) -> Option<Option<Leader>> {
        block_on(|context| self.poll_recv(context))
    }

    /// Waits as [`Leaders::recv`], but no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// [`RecvTimeoutError::Timeout`] after `timeout`; [`RecvTimeoutError::Disconnected`] if the store is closed.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Leader>, RecvTimeoutError> {
        let next = block_for(timeout, |context| self.poll_recv(context)).ok_or(RecvTimeoutError::Timeout)?;
        next.ok_or(RecvTimeoutError::Disconnected)
    }

    /// Polls for the next leader, in a task of any async runtime: see [`Leaders::recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Option<Leader>>> {
        // All events up to now are covered by the read that follows.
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
