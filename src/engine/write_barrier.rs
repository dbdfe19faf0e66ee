//! [`WriteBarrier`]: delays the writes that would make a read-modify-write fail, so that it cannot starve.
//!
//! Once a write is delayed, all later writes from the same source are delayed too, so that they keep their
//! order. Other writes pass. A delayed write keeps its memory reservations, which limit the size of the queue.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::admission::WriteReservations;
use super::result::pending::{Pending, Queued, WriteResponse};
use super::result::responder::Responder;
use super::shared::{Deadline, SubmitMode};
use crate::error::Error;
use crate::state::tree::Command;

#[derive(Default)]
pub(super) struct WriteBarrier {
    /// While this is false, writes skip the lock on `queue`.
    is_raised: AtomicBool,
    queue: Mutex<Option<BarrierQueue>>,
}

/// The state of a raised barrier.
struct BarrierQueue {
    /// The thread that runs the read-modify-write.
    owner: ThreadId,
    conflicts: Box<dyn Fn(&Command) -> bool + Send>,
    sources: HashSet<WriteSource>,
    writes: Vec<DelayedWrite>,
}

/// A submitter whose writes are applied in order.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum WriteSource {
    Thread(ThreadId),
    /// The task that serves a mirror moves between threads, so all mirrors count as one source.
    #[cfg(feature = "http")]
    Mirrors,
}

struct DelayedWrite {
    command: Command,
    deadline: Deadline,
    responder: Responder<WriteResponse>,
}

/// The next place in the queue of a barrier. The barrier stays locked until the place is filled.
pub(super) struct BarrierSlot<'a> {
    queue: MappedMutexGuard<'a, BarrierQueue>,
    source: Option<WriteSource>,
}

impl WriteBarrier {
    /// Starts to delay the commands for which `conflicts` returns true. Only the guard thread calls this.
    pub(super) fn raise(&self, conflicts: impl Fn(&Command) -> bool + Send + 'static) {
        *self.queue.lock() = Some(BarrierQueue {
            owner: thread::current().id(),
            conflicts: Box::new(conflicts),
            sources: HashSet::new(),
            writes: Vec::new(),
        });
        self.is_raised.store(true, Ordering::Release);
    }

    /// Passes the delayed writes to `submit`, in order, and lets later writes pass. `submit` runs under the
    /// barrier's lock, so it must neither wait nor run application code.
    pub(super) fn lower(&self, submit: impl Fn(Command, Deadline) -> Pending<()>) {
        let mut queue = self.queue.lock();
        let Some(BarrierQueue { writes, .. }) = queue.take() else { return };
        let submitted: Vec<_> = writes
            .into_iter()
            .map(|write| (submit(write.command, write.deadline), write.responder))
            .collect();
        self.is_raised.store(false, Ordering::Release);
        drop(queue);

        for (pending, responder) in submitted {
            // A result that is ready wakes the caller's task. A panic there must not fail the other writes.
            let _ = catch_unwind(AssertUnwindSafe(|| pending.forward(|result| responder.send(result))));
        }
    }

    /// Returns a place in the queue if `command` has to wait.
    #[inline]
    pub(super) fn slot_for(&self, command: &Command, mode: SubmitMode) -> Option<BarrierSlot<'_>> {
        if self.is_raised.load(Ordering::Acquire) { self.lock_slot(command, mode) } else { None }
    }

    #[cold]
    fn lock_slot(&self, command: &Command, mode: SubmitMode) -> Option<BarrierSlot<'_>> {
        let source = match mode {
            SubmitMode::Background | SubmitMode::Normal => Some(WriteSource::Thread(thread::current().id())),
            #[cfg(feature = "http")]
            SubmitMode::Deferred => Some(WriteSource::Mirrors),
            // Concurrent HTTP requests have no order, even if one thread serves them.
            #[cfg(feature = "http")]
            SubmitMode::Inline => None,
        };
        let queue = MutexGuard::try_map(self.queue.lock(), Option::as_mut).ok()?;
        let has_predecessor = source.is_some_and(|source| queue.sources.contains(&source));
        if has_predecessor || (queue.conflicts)(command) { Some(BarrierSlot { queue, source }) } else { None }
    }
}

impl BarrierSlot<'_> {
    /// Delays `command` until the barrier is lowered.
    pub(super) fn fill(
        mut self,
        command: Command,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        if self.queue.owner == thread::current().id() {
            // The write would wait for its own caller.
            return Err(Error::InvalidRequest {
                reason: "the edit of an update cannot write to its directory",
            });
        }

        let (responder, result) = Responder::new();
        self.queue.sources.extend(self.source);
        self.queue.writes.push(DelayedWrite {
            command,
            deadline,
            responder: responder.holding(reservations),
        });
        Ok(result)
    }
}
