//! Renewal of all leases of a store, on one thread.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::Loss;
use super::lease::{Deletion, LeaseState, Renewals};
use crate::engine::Moment;
use crate::error::Error;
use crate::key::Key;
use crate::store::{Store, Unpark, Waiter, WeakStore};
use crate::system::Process;
use crate::threads::spawn;

/// Maximum number of leases that one transaction renews.
const LEASES_PER_WRITE_MAX: usize = 1_000;

/// Maximum size of the keys and values in such a transaction, unless a single lease has more.
const BYTES_PER_WRITE_MAX: usize = 256 << 10;

/// Leases of a store. The thread that renews them starts with the first one and ends with the store.
pub(crate) struct Leases {
    /// Minimum TTL: a lease must outlast an election.
    ttl_min: Duration,
    renewer: Mutex<Option<Renewer>>,
    /// Contenders that this process has dropped, and whose deletion may be in progress.
    released: Mutex<Vec<Deletion>>,
}

struct Renewer {
    shared: Arc<Mutex<State>>,
    thread: JoinHandle<()>,
    /// Process in which the thread runs.
    process: Process,
}

#[derive(Default)]
struct State {
    leases: Vec<Arc<LeaseState>>,
    is_closed: bool,
}

/// Election timeout of a cluster with default settings. A store without a cluster has the same minimum TTL,
/// so that a program finds out before it grows.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(600);

impl Default for Leases {
    fn default() -> Self {
        Self::new(ELECTION_TIMEOUT_DEFAULT)
    }
}

impl Leases {
    /// Leases of a store whose elections take up to `election_timeout`.
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { ttl_min: 3 * election_timeout, renewer: Mutex::new(None), released: Mutex::default() }
    }

    /// Adds a lease. The thread then holds no handle of the store, except while it submits a renewal.
    pub(super) fn add(&self, lease: &Arc<LeaseState>, store: &Store, key: Option<&Key>) -> Result<(), Error> {
        if lease.ttl < self.ttl_min {
            let (ttl, ttl_min) = (lease.ttl, self.ttl_min);
            let reason =
                format!("the TTL is {ttl:?}, but must be at least {ttl_min:?}: three election timeouts");
            return Err(Error::InvalidLock { key: key.cloned(), reason });
        }
        let mut renewer = self.renewer.lock();
        let renewer = match &mut *renewer {
            Some(renewer) => renewer,
            none => none.insert(Renewer::start(store.downgrade())?),
        };
        renewer.shared.lock().leases.push(Arc::clone(lease));
        Ok(())
    }

    /// Removes a lease. Afterwards, the thread uses neither the lease nor its store.
    pub(super) fn remove(&self, lease: &Arc<LeaseState>) {
        if let Some(renewer) = &*self.renewer.lock() {
            let leases = &mut renewer.shared.lock().leases;
            if let Some(position) = leases.iter().position(|other| Arc::ptr_eq(other, lease)) {
                leases.swap_remove(position);
            }
        }
    }

    /// Records contenders whose deletion was submitted.
    pub(super) fn add_released(&self, contenders: Vec<Deletion>) {
        let mut released = self.released.lock();
        released.retain(|(deleted, _)| !deleted.is_done());
        released.extend(contenders);
    }

    /// Returns the contenders for `lock` whose deletion is in progress. It is applied before any write that this
    /// process submits from now on.
    pub(super) fn released(&self, lock: &Key) -> Vec<Key> {
        let released = self.released.lock();
        let in_progress = released.iter().filter(|(deleted, key)| !deleted.is_done() && key.is_below(lock));
        in_progress.map(|(_, key)| key.clone()).collect()
    }

    /// Ends all leases because the store is closed, and submits the deletion of their keys.
    pub(crate) fn end_all(&self, store: &Store) {
        let leases = match &*self.renewer.lock() {
            Some(renewer) if renewer.process.is_current() => {
                std::mem::take(&mut renewer.shared.lock().leases)
            }
            _ => return,
        };
        // Contenders go before the holders that they wait for.
        leases.iter().rev().for_each(|lease| drop(lease.release(store, Loss::Closed)));
    }

    /// Has the thread look when the next renewal is due.
    pub(super) fn wake(&self) {
        if let Some(renewer) = &*self.renewer.lock() {
            renewer.thread.thread().unpark();
        }
    }
}

impl Renewer {
    fn start(store: WeakStore) -> Result<Self, Error> {
        let shared = Arc::new(Mutex::new(State::default()));
        let state = Arc::clone(&shared);
        let thread = spawn("spinney-lease", move || run(&state, &store))
            .map_err(|source| Error::NoThread { source })?;
        Ok(Self { shared, thread, process: Process::current() })
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let Some(renewer) = self.renewer.get_mut().take() else { return };
        if !renewer.process.is_current() {
            // The thread does not exist in a fork.
            return std::mem::forget(renewer);
        }
        renewer.shared.lock().is_closed = true;
        renewer.thread.thread().unpark();
        // The thread may have held the last handle of the store. It cannot join itself.
        if renewer.thread.thread().id() != thread::current().id() {
            let _ = renewer.thread.join();
        }
    }
}

/// Renewal that was sent and has no result yet.
struct Attempt {
    write: Waiter<()>,
    leases: Vec<Arc<LeaseState>>,
    /// Moment before the write was sent.
    sent: Moment,
    /// Whether it follows a renewal that was refused.
    is_retry: bool,
}

/// Renews leases until the store is closed. A slow renewal does not delay the next one.
fn run(shared: &Mutex<State>, store: &WeakStore) {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut attempts: Vec<Attempt> = Vec::new();
    loop {
        let state = shared.lock();
        if state.is_closed {
            return;
        }
        let time_left = renew_due(&state.leases, store, &mut attempts);
        drop(state);
        let mut is_due = false;
        attempts.retain_mut(|attempt| match Pin::new(&mut attempt.write).poll(&mut context) {
            Poll::Pending => true,
            Poll::Ready(result) => {
                is_due |= attempt.finish(result);
                false
            }
        });
        match time_left {
            _ if is_due => {}
            Some(time_left) => thread::park_timeout(time_left),
            None => thread::park(),
        }
    }
}

/// Sends the renewals that are due. Returns the time until the next one.
///
/// The caller holds the lock of the leases. Each lease holds a handle of the store, so the one that is used
/// here is not the last.
fn renew_due(leases: &[Arc<LeaseState>], store: &WeakStore, attempts: &mut Vec<Attempt>) -> Option<Duration> {
    leases.iter().for_each(|lease| lease.check_time());
    let is_due = |lease: &&Arc<LeaseState>| lease.time_left().is_some_and(|left| left.is_zero());
    // All leases with the same TTL are renewed together, so that they are due together from then on.
    let due: BTreeSet<Duration> = leases.iter().filter(is_due).map(|lease| lease.ttl).collect();
    if !due.is_empty()
        && let Some(store) = store.upgrade()
    {
        for ttl in due {
            let leases = leases.iter().filter(|lease| lease.ttl == ttl);
            renew(leases, ttl, &store, attempts);
        }
    }
    leases.iter().filter_map(|lease| lease.time_left()).min()
}

/// Renews `leases`, which all have the same TTL, with as few writes as possible.
fn renew<'a>(
    leases: impl Iterator<Item = &'a Arc<LeaseState>>,
    ttl: Duration,
    store: &Store,
    attempts: &mut Vec<Attempt>,
) {
    let (view, sent) = (store.view(), store.engine().moment());
    let (mut renewed, mut renewals, mut bytes) = (Vec::new(), Renewals::default(), 0);
    for lease in leases {
        let before = renewals.keys.len();
        lease.collect(&view, sent, &mut renewals);
        for (key, value) in std::mem::take(&mut renewals.lost) {
            let write = lease.write(Some(key.clone()), value, store.put(&key).if_absent(), store);
            let write = Waiter::new(async move { write.await.map(drop) });
            attempts.push(Attempt { write, leases: Vec::new(), sent, is_retry: true });
        }
        if renewals.keys.len() > before {
            renewed.push(Arc::clone(lease));
            bytes +=
                renewals.keys[before..].iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        }
        if renewed.len() >= LEASES_PER_WRITE_MAX || bytes >= BYTES_PER_WRITE_MAX {
            attempts.push(send(
                std::mem::take(&mut renewed),
                std::mem::take(&mut renewals),
                ttl,
                store,
                sent,
            ));
            bytes = 0;
        }
    }
    if !renewed.is_empty() {
        attempts.push(send(renewed, renewals, ttl, store, sent));
    }
}

/// Sends one transaction that renews all keys of `leases`.
fn send(
    leases: Vec<Arc<LeaseState>>,
    renewals: Renewals,
    ttl: Duration,
    store: &Store,
    sent: Moment,
) -> Attempt {
    let Renewals { keys, is_retry, .. } = renewals;
    let transaction = keys.iter().fold(store.txn(), |transaction, (key, value)| {
        transaction.put(key, |put| put.ttl(ttl).refresh().if_value(value))
    });
    let write = transaction.submit();
    Attempt { write: Waiter::new(async move { write.await.map(drop) }), leases, sent, is_retry }
}

impl Attempt {
    /// Records the result. Returns whether the leases are to be renewed again at once.
    fn finish(&self, result: Result<(), Error>) -> bool {
        match result {
            Ok(()) => self.leases.iter().for_each(|lease| lease.record_renewal(self.sent)),
            Err(error) if is_final(&error) => {
                self.leases.iter().for_each(|lease| lease.end(Loss::Closed));
            }
            // The tree has refused it, because one of the keys is gone. The others are renewed without it.
            Err(error) if error.index().is_some() && !self.is_retry => {
                self.leases.iter().for_each(|lease| lease.renew_again());
                return !self.leases.is_empty();
            }
            // No majority, or no space: the next renewal may succeed, while there is time.
            Err(_) => {}
        }
        false
    }
}

/// Whether the store accepts no write any more.
fn is_final(error: &Error) -> bool {
    matches!(
        error.root_cause(),
        Error::Closed | Error::Stopped { .. } | Error::ReadOnly { .. } | Error::Forked
    )
}
