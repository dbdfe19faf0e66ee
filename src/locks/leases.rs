//! [`Leases`]: the renewer of a store, and its thread.

use std::sync::Arc;
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::ledger::{Now, Time};
use super::renewer::{Backend, Renewer};
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::engine::{Moment, Pending};
use crate::error::Error;
use crate::state::tree::{Command, Transaction};
use crate::store::{Service, Store, Unpark};

/// Addition to the minimum TTL on a mirror. A renewal is sent after 1/3 of the TTL, and must be answered by 9/10 of it.
/// So a change of the member has to fit into the 17/30 in between.
#[cfg(feature = "connect")]
const MIRROR_FAILOVER: Duration =
    Duration::from_millis(crate::engine::mirror::protocol::FAILOVER_TIME.as_millis() as u64 * 30 / 17);

/// Renewer of a store, with its thread. It starts with the first lease and ends with the store.
struct Leases {
    renewer: Arc<Renewer<Member>>,
    /// `None` while it is dropped.
    thread: Option<JoinHandle<()>>,
}

/// The store in this process, as the backend of its renewer.
pub(super) struct Member {
    /// Handle that does not keep the store open.
    pub(super) store: Store,
    /// Process that has the renewer's thread. A fork must not use the renewer: its mutex may stay locked there.
    pub(super) process: Process,
    origin: Moment,
}

/// Checks that a lease with this TTL outlasts a change of the leader. `key` is the one that the error names.
pub(super) fn check_ttl(store: &Store, ttl: Duration, key: Option<&Key>) -> Result<(), Error> {
    let (failover, more) = match store.engine().is_mirror() {
        #[cfg(feature = "connect")]
        true => (MIRROR_FAILOVER, ", and the time that a mirror needs to change its member"),
        _ => (Duration::ZERO, ""),
    };
    let ttl_min = 3 * store.election_timeout() + failover;
    if ttl < ttl_min {
        let reason =
            format!("the TTL is {ttl:?}, but must be at least {ttl_min:?}: three election timeouts{more}");
        return Err(Error::InvalidLock { key: key.cloned(), reason });
    }
    Ok(())
}

/// Returns the renewer of `store`. The first call starts its thread.
pub(super) fn renewer(store: &Store) -> Result<Arc<Renewer<Member>>, Error> {
    store.service(|| Leases::start(store))?.renewer().cloned().ok_or(Error::Forked)
}

/// Returns the contenders for `lock` whose deletion is in progress. It is applied before any write that this
/// process submits from now on.
pub(super) fn released(store: &Store, lock: &Key) -> Vec<Key> {
    let leases = store.running_service::<Leases>();
    leases.and_then(|leases| Some(leases.renewer()?.released_keys(lock))).unwrap_or_default()
}

#[cfg(feature = "client")]
impl Store {
    /// Closes the store when the writes of dropped leases are done, or after about two seconds. The key of a contender
    /// can be deleted only after the answer that has its name.
    pub(crate) fn close_after_releases(&self) {
        let is_writing = |_: &u32| renewer(self).is_ok_and(|renewer| renewer.is_writing());
        (0..1000).take_while(is_writing).for_each(|_| thread::sleep(Duration::from_millis(2)));
        self.close();
    }
}

impl Leases {
    fn start(store: &Store) -> Result<Self, Error> {
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let (origin, transaction_bytes) =
            (store.engine().moment(), store.engine().config().transaction_bytes);
        let renewer = Renewer::new(Member { store, process: Process::current(), origin }, transaction_bytes);
        let running = Arc::clone(&renewer);
        let thread =
            spawn("spinney-lease", move || running.run(Waker::from(Arc::new(Unpark(thread::current())))));
        Ok(Self { renewer, thread: Some(thread.map_err(|source| Error::NoThread { source })?) })
    }

    /// The renewer. `None` in a fork, which does not have its thread.
    fn renewer(&self) -> Option<&Arc<Renewer<Member>>> {
        self.renewer.backend.process.is_current().then_some(&self.renewer)
    }
}

impl Service for Leases {
    /// Ends all leases, and submits the deletion of their keys.
    fn close(&self) {
        if let Some(renewer) = self.renewer() {
            renewer.close();
        }
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let thread = self.thread.take();
        let Some(renewer) = self.renewer() else {
            return std::mem::forget((Arc::clone(&self.renewer), thread));
        };
        renewer.stop();
        // A waker that the thread has dropped may have had the last handle of the store. It cannot join itself.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Backend for Member {
    type Write = Pending<Vec<Arc<Change>>>;

    fn now(&self) -> Now {
        let view = self.store.view();
        // The clocks come second: a key that has expired in the view is then known to be overdue.
        let (running, wall) = self.store.engine().moment().readings(self.origin);
        let cluster = self.store.engine().identity().cluster;
        Now { time: Time { running, wall }, root: view.root().clone(), index: view.index(), cluster }
    }

    fn submit(&self, transaction: Transaction) -> Self::Write {
        self.store.engine().post(Command::Transaction(transaction))
    }
}
