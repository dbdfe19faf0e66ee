//! [`WriteBarrier`]: delays the writes that would make a read-modify-write fail.
//!
//! Once a write is delayed, all later writes queue behind it, so that writes keep their order. A delayed write
//! keeps its memory reservations, which limit the size of the queue.
//!
//! A delayed write without a conflict may renew a lock, or its caller may hold a mutex that the read-modify-write
//! needs. So such a write starts a timer that lowers the barrier.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::Engine;
use super::admission::WriteReservations;
use super::result::pending::{Queued, WriteResponse};
use super::result::responder::Responder;
use super::shared::Deadline;
use super::timers::TimerHandle;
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
    engine: Engine,
    /// The thread that runs the read-modify-write.
    owner: ThreadId,
    conflicts: Box<dyn Fn(&Command) -> bool + Send>,
    writes: Vec<DelayedWrite>,
    /// How long a write without a conflict may wait.
    timeout: Duration,
    timer: Option<TimerHandle>,
}

struct DelayedWrite {
    command: Command,
    deadline: Deadline,
    responder: Responder<WriteResponse>,
}

/// The next place in the queue of a barrier. The barrier stays locked until the place is filled.
pub(super) struct BarrierSlot<'a>(MappedMutexGuard<'a, BarrierQueue>);

impl WriteBarrier {
    pub(super) fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::Acquire)
    }

    /// Starts to delay the commands for which `conflicts` returns true. They are later submitted to `engine`.
    /// Only the guard thread calls this, and only while the barrier is not raised.
    pub(super) fn raise(
        &self,
        engine: &Engine,
        timeout: Duration,
        conflicts: impl Fn(&Command) -> bool + Send + 'static,
    ) {
        let mut queue = self.queue.lock();
        debug_assert!(queue.is_none(), "the barrier is raised already");
        *queue = Some(BarrierQueue {
            engine: engine.clone(),
            owner: thread::current().id(),
            conflicts: Box::new(conflicts),
            writes: Vec::new(),
            timeout,
            timer: None,
        });
        self.is_raised.store(true, Ordering::Release);
    }

    /// Submits the delayed writes in order, and lets later writes pass.
    pub(super) fn lower(&self) {
        let mut queue = self.queue.lock();
        let Some(BarrierQueue { engine, writes, .. }) = queue.take() else { return };
        let submit =
            |write: DelayedWrite| (engine.submit_delayed(write.command, write.deadline), write.responder);
        let submitted: Vec<_> = writes.into_iter().map(submit).collect();
        self.is_raised.store(false, Ordering::Release);
        drop(queue);

        // A result that is ready wakes the caller's task, which is application code. So the lock must be free, and
        // a panic must not fail the other writes.
        for (pending, responder) in submitted {
            let _ = catch_unwind(AssertUnwindSafe(|| pending.forward(|result| responder.send(result))));
        }
    }

    /// Returns a place in the queue if `command` has to wait.
    #[inline]
    pub(super) fn slot_for<'a>(self: &'a Arc<Self>, command: &Command) -> Option<BarrierSlot<'a>> {
        if self.is_raised() { self.lock_slot(command) } else { None }
    }

    #[cold]
    fn lock_slot<'a>(self: &'a Arc<Self>, command: &Command) -> Option<BarrierSlot<'a>> {
        let mut queue = MutexGuard::try_map(self.queue.lock(), Option::as_mut).ok()?;
        if (queue.conflicts)(command) {
            return Some(BarrierSlot(queue));
        }
        if queue.writes.is_empty() || queue.owner == thread::current().id() {
            return None;
        }

        if queue.timer.is_none() {
            let barrier = Arc::clone(self);
            // If the timer thread cannot start, the write waits until the read-modify-write is done.
            queue.timer = queue.engine.timers().after(queue.timeout, move || barrier.lower()).ok();
        }
        Some(BarrierSlot(queue))
    }
}

impl BarrierSlot<'_> {
    /// Delays `command` until the barrier is lowered.
    pub(super) fn fill(
        self,
        command: Command,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        let Self(mut queue) = self;
        if queue.owner == thread::current().id() {
            // The write would wait for its own caller.
            return Err(Error::InvalidRequest {
                reason: "the edit of an update cannot write to its directory",
            });
        }

        let (responder, result) = Responder::new();
        queue.writes.push(DelayedWrite { command, deadline, responder: responder.holding(reservations) });
        Ok(result)
    }
}
