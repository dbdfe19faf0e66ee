//! Limits the memory of received messages, which applies backpressure to the senders when this member cannot
//! keep up.
//!
//! A reader thread acquires a permit for the messages that it has read before it delivers them. If the budget
//! is used up, the thread waits, and reads nothing more from its connection. The TCP buffers then fill up,
//! and the peer's writes block.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

/// Limits the total memory of the messages that were received but not yet processed and dropped.
#[derive(Debug)]
pub(super) struct MemoryBudget {
    bytes_max: usize,
    state: Mutex<MemoryInUse>,
    /// Notified when a permit is dropped, and when the budget is closed.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct MemoryInUse {
    bytes: usize,
    is_closed: bool,
}

impl MemoryBudget {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, state: Mutex::default(), changed: Condvar::new() })
    }

    /// Waits until `bytes` fit into the budget, and reserves them. A request that exceeds the whole budget is
    /// granted once nothing else is reserved. Returns `None` if the budget was closed.
    pub(super) fn acquire(self: &Arc<Self>, bytes: usize) -> Option<MemoryPermit> {
        let mut state = self.state.lock();
        while !state.is_closed && state.bytes > 0 && state.bytes.saturating_add(bytes) > self.bytes_max {
            self.changed.wait(&mut state);
        }
        if state.is_closed {
            return None;
        }
        state.bytes += bytes;
        Some(MemoryPermit { bytes, budget: Arc::clone(self) })
    }

    /// Closes the budget. All waiting and future calls of [`acquire`](Self::acquire) return `None`.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    pub(super) fn bytes_in_use(&self) -> usize {
        self.state.lock().bytes
    }
}

/// A reservation of bytes in a [`MemoryBudget`]. Dropping the permit releases them.
#[derive(Debug)]
pub(super) struct MemoryPermit {
    bytes: usize,
    budget: Arc<MemoryBudget>,
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.budget.state.lock().bytes -= self.bytes;
        self.budget.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_larger_than_the_budget_waits_until_it_is_alone() {
        let budget = MemoryBudget::new(10);
        let first = budget.acquire(4).unwrap();
        let second = budget.acquire(6).unwrap();
        assert_eq!(budget.bytes_in_use(), 10);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| budget.acquire(50).map(drop));
            drop(first);
            drop(second);
            assert_eq!(waiting.join().unwrap(), Some(()));
        });
        assert_eq!(budget.bytes_in_use(), 0);
    }

    #[test]
    fn closing_the_budget_ends_all_waiting() {
        let budget = MemoryBudget::new(1);
        let _permit = budget.acquire(1).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| budget.acquire(1).is_none());
            budget.close();
            assert!(waiting.join().unwrap());
        });
    }
}
