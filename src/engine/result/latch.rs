//! Latch that wakes the callers of a batch with one system call.
//!
//! Unparking takes a system call for each caller, and the woken callers interrupt the thread that still has to
//! wake the others. So a caller first waits at the latch of its batch, and only then for its own result.
//!
//! ```text
//!   caller   join ─► queue the write with the `LatchOpener` ─► wait at the latch ─► wait for the result
//!   engine   take a batch ─► renew ─► write it ─► send all results ─► drop the openers
//! ```
//! The latch opens as soon as any of its [`LatchOpener`]s is dropped, so a caller never has to wait for someone
//! else's later write. If a caller's write did not make it into the batch, the caller wakes too early, and
//! then parks until its own result arrives.

use std::sync::Arc;

use super::sync_primitives::{Mutex, OnceLock};

/// Holds the latch that is shared by all callers whose writes are queued for the next batch.
#[derive(Default)]
pub(crate) struct NextLatch(Mutex<Latch>);

/// A gate at which any number of threads can wait. Opening it releases all of them, and it never closes
/// again.
#[derive(Clone, Default)]
pub(crate) struct Latch(Arc<OnceLock<()>>);

/// Wakes all threads that wait at a [`Latch`] when it is dropped.
pub(crate) struct LatchOpener(Latch);

impl NextLatch {
    /// Returns the latch at which a blocking writer waits for the next batch, and a handle that opens the
    /// latch when dropped. The writer queues that handle with its write, and the engine drops it after
    /// sending the results.
    pub(crate) fn join(&self) -> (Latch, LatchOpener) {
        let latch = self.0.lock().clone();
        (latch.clone(), LatchOpener(latch))
    }

    /// Installs a fresh latch for later callers. The engine calls this whenever it takes a batch from the
    /// queue.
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

impl Drop for LatchOpener {
    fn drop(&mut self) {
        let Self(Latch(open)) = self;
        open.get_or_init(|| ());
    }
}
