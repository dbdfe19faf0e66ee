//! [`Election`]: a lock whose holder is visible to others.

use std::task::Waker;
use std::time::Duration;

use super::TTL_DEFAULT;
use super::contenders;
use super::lock::{Lock, LockBuilder};
use crate::base::model::ids::Index;
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::receiver::{NoItem, receiver, take_signal};
use crate::store::{IntoValue, Store, Waiter, WeakStore};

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
    let first = contenders::first(&view, &super::parse(key).ok()?)?;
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

receiver! {
    impl[] Leaders {
        type Item = Option<Leader>;
        type IntoIter = LeadersIter;

        /// Waits until the leader differs from the one that was returned last. The first call returns
        /// immediately.
        ///
        /// Returns `Some(None)` if there is currently no leader, and `None` once the store is closed or its member
        /// has stopped.
        fn recv;

        /// The result reflects each write of this store that has returned.
        fn try_recv;
    }
}

impl Leaders {
    fn next_item(&mut self, waker: Option<&Waker>) -> Result<Option<Leader>, NoItem> {
        // A closed store has no leader to report, so look for the end behind the pending signals.
        loop {
            match take_signal(&self.watch, waker) {
                NoItem::Skipped => {}
                NoItem::Idle => break,
                NoItem::Ended => return Err(NoItem::Ended),
            }
        }

        let store = self.store.upgrade().ok_or(NoItem::Ended)?;
        let leader = leader(&store, &self.key);
        if self.last.as_ref() == Some(&leader) {
            return Err(NoItem::Idle);
        }
        self.last = Some(leader.clone());
        Ok(leader)
    }
}
