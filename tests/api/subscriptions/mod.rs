//! Subscriptions inside a process: typed entries, and raw watches that lose nothing.

mod entries;
#[cfg(feature = "testing")]
mod members;
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod mirrors;
mod model;
mod receivers;
mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use spinney::{Index, Store};

const DIR: &str = "/net/routes";

/// Timeout that only a failure can reach.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A TTL that outlasts each test.
const HOUR: Duration = Duration::from_secs(3600);

/// Writes `count` numbers below [`DIR`] in one transaction, and returns the index of the last change.
fn fill(store: &Store, count: usize) -> Index {
    let transaction = (0..count).fold(store.txn(), |txn, number| txn.set(format!("{DIR}/{number}"), number));
    transaction.commit().unwrap().last().unwrap().index()
}

/// An async task that a test polls by hand.
#[derive(Default)]
struct ManualTask {
    is_woken: AtomicBool,
}

impl ManualTask {
    fn new() -> Arc<Self> {
        Arc::default()
    }

    fn poll<T>(self: &Arc<Self>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        self.is_woken.store(false, Ordering::SeqCst);
        poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }

    /// Whether the task was woken since its last poll began.
    fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::SeqCst)
    }
}

impl Wake for ManualTask {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
    }
}
