//! [`Gate`]: tells whether a closure is running for a contended key right now. This module uses no thread, clock or store.
//!
//! A queued caller has to be woken, which takes longer than most closures run. So a new caller may *barge*: it runs ahead of the
//! queue if the gate is open. That starves no one, because the first caller of the queue can force the gate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts up with each change. It is odd while the gate is closed. It protects no data, so it needs no memory ordering.
#[derive(Clone, Default)]
pub(super) struct Gate(Arc<AtomicU64>);

/// Keeps the gate closed, until it is dropped or another caller forces the gate.
pub(super) struct Pass {
    gate: Gate,
    count: u64,
}

impl Gate {
    /// Closes the gate if it is open.
    pub(super) fn try_enter(&self) -> Option<Pass> {
        let open = self.0.try_update(Relaxed, Relaxed, |count| count.is_multiple_of(2).then_some(count + 1));
        Some(Pass { gate: self.clone(), count: open.ok()? + 1 })
    }

    /// Closes the gate, and revokes the pass that another caller may have.
    pub(super) fn force(&self) -> Pass {
        let next = |count: u64| (count + 1) | 1;
        Pass { gate: self.clone(), count: next(self.0.update(Relaxed, Relaxed, next)) }
    }
}

impl Pass {
    pub(super) fn is_valid(&self) -> bool {
        self.gate.0.load(Relaxed) == self.count
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        _ = self.gate.0.compare_exchange(self.count, self.count + 1, Relaxed, Relaxed);
    }
}
