//! [`Leases`]: the renewer of a store, and its thread.

use std::sync::Arc;
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::ledger::{Now, Time};
use super::renewer::{Backend, Renewer};
use crate::engine::{Moment, Pending};
use crate::error::Error;
use crate::model::event::Change;
use crate::model::key::Key;
use crate::os::calls::Process;
use crate::os::threads::spawn;
use crate::store::{Store, Unpark};
use crate::tree::{Command, Transaction};

/// Election timeout of a cluster with default settings. A store without a cluster has the same minimum TTL,
/// so that a program finds out before it grows.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(600);

/// Leases of a store. The thread that renews them starts with the first one and ends with the store.
pub(crate) struct Leases {
    /// Minimum TTL: a lease must outlast an election.
    ttl_min: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Option<(Arc<Renewer<Member>>, JoinHandle<()>)>,
    is_closed: bool,
}

/// The store in this process, as the backend of its renewer.
pub(super) struct Member {
    /// Handle that does not keep the store open.
    pub(super) store: Store,
    /// Process that has the renewer's thread. A fork must not use the renewer: its mutex may stay locked there.
    pub(super) process: Process,
    origin: Moment,
}

impl Default for Leases {
    fn default() -> Self {
        Self::new(ELECTION_TIMEOUT_DEFAULT)
    }
}

impl Leases {
    /// Leases of a store whose elections take up to `election_timeout`.
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { ttl_min: 3 * election_timeout, state: Mutex::default() }
    }

    /// Checks that a lease can have this TTL. `key` is the one that the error names.
    pub(super) fn check_ttl(&self, ttl: Duration, key: Option<&Key>) -> Result<(), Error> {
        let ttl_min = self.ttl_min;
        if ttl < ttl_min {
            let reason =
                format!("the TTL is {ttl:?}, but must be at least {ttl_min:?}: three election timeouts");
            return Err(Error::InvalidLock { key: key.cloned(), reason });
        }
        Ok(())
    }

    /// Returns the renewer of `store`. The first call starts its thread.
    pub(super) fn renewer(&self, store: &Store) -> Result<Arc<Renewer<Member>>, Error> {
        let mut state = self.state.lock();
        if let Some((renewer, _)) = &state.running {
            return renewer.backend.process.is_current().then(|| Arc::clone(renewer)).ok_or(Error::Forked);
        }
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let (origin, transaction_bytes) =
            (store.engine().moment(), store.engine().config().transaction_bytes);
        let renewer = Renewer::new(Member { store, process: Process::current(), origin }, transaction_bytes);
        if state.is_closed {
            renewer.close();
        }
        let running = Arc::clone(&renewer);
        let thread =
            spawn("spinney-lease", move || running.run(Waker::from(Arc::new(Unpark(thread::current())))));
        state.running = Some((Arc::clone(&renewer), thread.map_err(|source| Error::NoThread { source })?));
        Ok(renewer)
    }

    /// Returns the contenders for `lock` whose deletion is in progress. It is applied before any write that this
    /// process submits from now on.
    pub(super) fn released(&self, lock: &Key) -> Vec<Key> {
        self.running().map(|renewer| renewer.released_keys(lock)).unwrap_or_default()
    }

    /// Ends all leases because the store is closing, and submits the deletion of their keys.
    pub(crate) fn end_all(&self) {
        self.state.lock().is_closed = true;
        if let Some(renewer) = self.running() {
            renewer.close();
        }
    }

    /// The renewer, if its thread runs in this process.
    fn running(&self) -> Option<Arc<Renewer<Member>>> {
        let renewer = Arc::clone(&self.state.lock().running.as_ref()?.0);
        renewer.backend.process.is_current().then_some(renewer)
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let Some((renewer, thread)) = self.state.get_mut().running.take() else { return };
        if !renewer.backend.process.is_current() {
            // The thread does not exist in a fork.
            return std::mem::forget((renewer, thread));
        }
        renewer.stop();
        // A waker that the thread has dropped may have had the last handle of the store. It cannot join itself.
        if thread.thread().id() != thread::current().id() {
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
        Now { time: Time { running, wall }, root: view.root().clone(), index: view.index() }
    }

    fn submit(&self, transaction: Transaction) -> Self::Write {
        self.store.engine().post(Command::Transaction(transaction))
    }
}
