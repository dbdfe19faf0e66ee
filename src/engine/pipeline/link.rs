//! [`Link`]: a write to a contended key, from its submission until it has a result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;

use super::pacer::Trip;
use crate::base::model::codec;
use crate::base::model::key::Key;
use crate::engine::Clock;
use crate::error::Error;
use crate::state::tree::{Expect, Operation, OperationRef, PutCommand, PutMode, Transaction};

pub(super) struct Link {
    /// The contended key. If the write has several, this is the first.
    pub(super) key: Key,
    /// `None` if the effect is not predicted: for a command of etcd's v3 API, and for one that a guard may still refuse. A closure
    /// can therefore rely on the guards of its store.
    pub(super) transaction: Option<Transaction>,
    pub(super) sender: Sender,
    /// The size of `transaction`.
    pub(super) bytes: usize,
    sent: Instant,
    done: OnceLock<Instant>,
    has_conflicted: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    /// A plain write, or the write of a mirror.
    Client { is_conditional: bool },
    /// A closure of this store. It is contending if it has queued for its turn, or has read the result of another link.
    Closure { is_contending: bool },
}

/// Travels with a write, and ends its link when it is dropped. That takes no lock of the pipeline, because an engine may hold any lock.
pub(in crate::engine) struct LinkEnd(Arc<Link>);

impl Link {
    pub(super) fn new(key: Key, transaction: Option<Transaction>, sender: Sender) -> (Arc<Self>, LinkEnd) {
        let link = Arc::new(Self {
            key,
            bytes: transaction.as_ref().map_or(0, codec::encoded_len),
            transaction,
            sender,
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
        let mut checks = self.transaction.iter().flat_map(|transaction| &transaction.checks);
        let is_chained = checks.any(|check| matches!(check.expect, Expect::Content(_)));
        Some(Trip {
            sent: self.sent,
            done,
            has_conflicted: self.has_conflicted.load(Ordering::Relaxed),
            is_chained,
        })
    }

    /// Whether this write is linked at, or predicted to write, a key at, above or below `key` or one of `others`.
    pub(super) fn concerns(&self, key: &Key, others: &[Key]) -> bool {
        let operations = self.transaction.iter().flat_map(|transaction| &transaction.operations);
        let mut own_keys = operations.map(|operation| OperationRef::of(operation).key()).chain([&self.key]);
        own_keys.any(|own| others.iter().chain([key]).any(|key| key.is_nested_with(own)))
    }

    /// Returns the key of the file that this write sets, if that is all that it does.
    pub(super) fn key_of_plain_set(&self) -> Option<&Key> {
        match &self.transaction.as_ref().filter(|write| write.checks.is_empty())?.operations[..] {
            [Operation::Put(PutCommand { key, mode: PutMode::Set, dir: false, refresh: false, .. })] => {
                Some(key)
            }
            _ => None,
        }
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
