//! [`LeaseService`] starts and stops the background thread that renews the leases of a store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::ledger::{LeaseId, Now, Time};
use super::renewer::{Backend, Renewer};
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::engine::{Clock, Moment, Pending, SubmitMode};
use crate::error::Error;
use crate::state::tree::{Command, Transaction};
use crate::store::{Service, Store, Unpark};

/// How much longer the minimum TTL is on a mirror, which may have to reconnect to another cluster member.
///
/// A renewal is sent after 1/3 of the TTL, and its response must arrive by 9/10 of the TTL. The reconnect
/// therefore has to fit into the 17/30 of the TTL in between.
#[cfg(feature = "connect")]
const MIRROR_FAILOVER: Duration =
    Duration::from_millis(crate::engine::mirror::protocol::FAILOVER_TIME.as_millis() as u64 * 30 / 17);

/// How long a closing store waits for the work of its jobs to return. The other steps of a shutdown need the
/// rest of its 25 seconds.
const WORK_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a closing store checks whether the work of its jobs has returned.
const WORK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Owns the renewer of a store and its background thread. It is created with the first lease, and dropped
/// with the store.
struct LeaseService {
    renewer: Arc<Renewer<StoreBackend>>,
    /// The background thread. It is `None` only during `drop`.
    thread: Option<JoinHandle<()>>,
}

/// Gives the renewer access to this process's store and clocks.
pub(super) struct StoreBackend {
    /// Handle that does not keep the store open.
    pub(super) store: Store,
    /// The process that runs the renewer's thread. A forked child must not use the renewer, because a mutex
    /// that was locked at the time of the fork stays locked in the child.
    pub(super) process: Process,
    /// The moment from which readings of the monotonic clock are measured.
    origin: Moment,
    /// The current problem of each registration that has a problem.
    problems: Mutex<BTreeMap<LeaseId, ProblemSlot>>,
}

/// Checks that `ttl` is long enough for a lease to survive a leader change. `key` is used only in the error.
pub(super) fn check_ttl(store: &Store, ttl: Duration, key: Option<&Key>) -> Result<(), Error> {
    let (failover, mirror_hint) = match store.engine().is_mirror() {
        #[cfg(feature = "connect")]
        true => (MIRROR_FAILOVER, ", and the time that a mirror needs to change its member"),
        _ => (Duration::ZERO, ""),
    };
    let ttl_min = 3 * store.election_timeout() + failover;
    if ttl < ttl_min {
        let reason = format!(
            "the TTL is {ttl:?}, but must be at least {ttl_min:?}: three election timeouts{mirror_hint}"
        );
        return Err(Error::InvalidLock { key: key.cloned(), reason });
    }
    Ok(())
}

/// Returns the renewer of `store`. The first call starts its thread.
pub(super) fn renewer(store: &Store) -> Result<Arc<Renewer<StoreBackend>>, Error> {
    store.service(|| LeaseService::start(store))?.renewer().cloned().ok_or(Error::Forked)
}

/// Returns the keys in the queue of `lock` that this process has released, but whose deletion is still in
/// flight. These deletions are applied before any write that this process submits from now on.
pub(super) fn released(store: &Store, lock: &Key) -> Vec<Key> {
    let service = store.running_service::<LeaseService>();
    service.and_then(|service| Some(service.renewer()?.released_keys(lock))).unwrap_or_default()
}

impl LeaseService {
    fn start(store: &Store) -> Result<Self, Error> {
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let origin = store.engine().moment();
        let transaction_bytes = store.engine().config().transaction_bytes;
        let backend = StoreBackend { store, process: Process::current(), origin, problems: Mutex::default() };
        let renewer = Renewer::new(backend, transaction_bytes);

        let running = Arc::clone(&renewer);
        let thread =
            spawn("spinney-lease", move || running.run(Waker::from(Arc::new(Unpark(thread::current())))));
        Ok(Self { renewer, thread: Some(thread.map_err(|source| Error::NoThread { source })?) })
    }

    /// Returns the renewer, or `None` in a forked child process, where the renewer's thread does not exist.
    fn renewer(&self) -> Option<&Arc<Renewer<StoreBackend>>> {
        if self.renewer.backend.process.is_current() { Some(&self.renewer) } else { None }
    }

    /// Ends all leases, submits the deletion of their keys, and waits while `is_busy`. A running job releases its
    /// own lock when its work has returned. If the store has closed by then, the lock is left to expire.
    fn close_and_wait(&self, is_busy: fn(&Renewer<StoreBackend>) -> bool) {
        let Some(renewer) = self.renewer() else { return };
        renewer.close();

        let deadline = Clock::deadline(WORK_TIMEOUT);
        while is_busy(renewer) && !Clock::until(deadline).is_zero() {
            thread::sleep(WORK_POLL_INTERVAL);
        }
    }
}

impl Service for LeaseService {
    /// Waits only for blocking work on other threads. Any other work may need the calling thread in order to
    /// finish.
    fn close(&self) {
        self.close_and_wait(Renewer::has_work_threads);
    }

    fn shut_down(&self) {
        self.close_and_wait(Renewer::is_working);
    }

    fn is_writing(&self) -> bool {
        self.renewer().is_some_and(|renewer| renewer.is_writing())
    }
}

impl Drop for LeaseService {
    fn drop(&mut self) {
        let thread = self.thread.take();
        let Some(renewer) = self.renewer() else {
            // In a forked child, the renewer and the thread belong to the parent, so leak both.
            return std::mem::forget((Arc::clone(&self.renewer), thread));
        };
        renewer.stop();

        // This code can run on the background thread itself, if that thread drops a waker which owns the last
        // handle of the store. A thread cannot join itself.
        if let Some(thread) = thread
            && thread.thread().id() != thread::current().id()
        {
            let _ = thread.join();
        }
    }
}

impl Backend for StoreBackend {
    type Write = Pending<Vec<Arc<Change>>>;

    fn now(&self) -> Now {
        let view = self.store.view();
        // Read the clocks after taking the view. If a key has expired in the view, the clocks then also show
        // that its TTL has elapsed, so it is not mistaken for a deleted key.
        let time = self.time();
        let cluster = self.store.engine().identity().cluster;
        let is_mirror = self.store.engine().is_mirror();
        Now { time, root: view.root().clone(), index: view.index(), cluster, is_mirror }
    }

    fn time(&self) -> Time {
        let (monotonic, wall) = self.store.engine().moment().readings(self.origin);
        Time { monotonic, wall }
    }

    fn submit(&self, transaction: Transaction) -> Self::Write {
        let engine = self.store.engine();
        engine.submit_with(Command::Transaction(transaction), engine.deadline(), SubmitMode::Staged)
    }

    fn start_writes(&self, may_run: bool) {
        self.store.engine().start_staged(may_run);
    }

    fn print_notice(&self, message: String) {
        notices::print(message);
    }

    fn set_warning(&self, lease: LeaseId, warning: Option<String>) {
        let mut problems = self.problems.lock();
        let Some(text) = warning else { return drop(problems.remove(&lease)) };
        let new_slot = || self.store.engine().problem_slot(ProblemKind::NotRegistered);
        problems.entry(lease).or_insert_with(new_slot).post(text);
    }
}
