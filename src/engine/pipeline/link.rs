//! [`Link`]: a write to a contended key, from its submission until it has a result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;

use super::pacer::Trip;
use crate::base::model::key::Key;
use crate::engine::Clock;
use crate::error::Error;
use crate::state::tree::Transaction;

pub(super) struct Link {
    /// The contended key.
    pub(super) key: Key,
    /// `None` for a command of etcd's v3 API, whose effect is not predicted.
    pub(super) transaction: Option<Transaction>,
    /// Whether a closure of this store has sent it.
    pub(super) is_own: bool,
    sent: Instant,
    done: OnceLock<Instant>,
    has_conflicted: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

/// Travels with a write, and ends its link when it is dropped. That takes no lock of the pipeline, because an engine may hold any lock.
pub(in crate::engine) struct LinkEnd(Arc<Link>);

impl Link {
    pub(super) fn new(key: Key, transaction: Option<Transaction>, is_own: bool) -> (Arc<Self>, LinkEnd) {
        let link = Arc::new(Self {
            key,
            transaction,
            is_own,
            sent: Clock::instant(),
            done: OnceLock::new(),
            has_conflicted: AtomicBool::new(false),
            waiting: Mutex::default(),
        });
        (Arc::clone(&link), LinkEnd(link))
    }

    /// Returns `None` while the write is in flight.
    pub(super) fn trip(&self) -> Option<Trip> {
        let done = *self.done.get()?;
        Some(Trip { sent: self.sent, done, has_conflicted: self.has_conflicted.load(Ordering::Relaxed) })
    }

    pub(super) fn poll_end(&self, waker: &Waker) -> Poll<()> {
        let mut waiting = self.waiting.lock();
        if self.done.get().is_some() {
            return Poll::Ready(());
        }
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
        Poll::Pending
    }
}

impl LinkEnd {
    pub(in crate::engine) fn note_failure(&self, error: &Error) {
        self.0.has_conflicted.store(matches!(error, Error::CompareFailed { .. }), Ordering::Relaxed);
    }
}

impl Drop for LinkEnd {
    fn drop(&mut self) {
        self.0.done.get_or_init(Clock::instant);
        let waiting = std::mem::take(&mut *self.0.waiting.lock());
        super::wake_all(waiting);
    }
}
