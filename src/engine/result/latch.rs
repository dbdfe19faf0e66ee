//! Latch that wakes the callers of a batch with one system call.
//!
//! Unparking takes a system call for each caller, and the woken callers interrupt the thread that still has to
//! wake the others. So a caller first waits at the latch of its batch, and only then for its own result.
//!
//! ```text
//!   caller   join ─► queue the write with the `Opener` ─► wait at the latch ─► wait for the result
//!   engine   take a batch ─► renew ─► write it ─► send all results ─► drop the openers
//! ```
//! The first [`Opener`] that is dropped opens the latch, so no caller waits for the write of another one.
//! A caller whose write has missed the batch wakes too early, and parks until it has its result.

use std::sync::Arc;

use super::sync_primitives::{Mutex, OnceLock};

/// Latch of the writes that gather for the next batch.
#[derive(Default)]
pub(crate) struct NextLatch(Mutex<Latch>);

/// Gate that opens once, for all threads that wait.
#[derive(Clone, Default)]
pub(crate) struct Latch(Arc<OnceLock<()>>);

/// Opens a latch when it is dropped.
pub(crate) struct Opener(Latch);

impl NextLatch {
    /// Returns the latch for a caller, and the opener for its write.
    pub(crate) fn join(&self) -> (Latch, Opener) {
        let latch = self.0.lock().clone();
        (latch.clone(), Opener(latch))
    }

    /// Gives later callers a new latch, because a batch was taken.
    pub(crate) fn renew(&self) {
        *self.0.lock() = Latch::default();
    }
}

impl Latch {
    /// Blocks this thread until the latch is open.
    pub(crate) fn wait(&self) {
        self.0.wait();
    }
}

impl Drop for Opener {
    fn drop(&mut self) {
        let Self(Latch(open)) = self;
        open.get_or_init(|| ());
    }
}
