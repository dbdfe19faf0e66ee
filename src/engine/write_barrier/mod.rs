//! [`WriteBarrier`]: delays the writes that would make a read-modify-write fail.
//!
//! Without the barrier, a slow read-modify-write would never win against a busy writer. [`queue`] has the rules. This
//! file supplies the lock, the timer and the engine.
//!
//! A write keeps its memory reservations until its caller has the result. They limit the size of the queue.

mod key_set;
mod queue;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::Engine;
use super::admission::WriteReservations;
use super::result::pending::{Pending, Queued, WriteResponse};
use super::result::responder::Responder;
use super::shared::{Deadline, SubmitMode, timed_out_before_start};
use super::timers::TimerHandle;
use super::write_scope::changes_only_own_keys;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::state::tree::Command;
use queue::{BarrierDecision, BarrierQueue, DelayedWrite, ReleasedWrite, WriteSource};

#[derive(Default)]
pub(super) struct WriteBarrier {
    /// Lets writes skip the lock. It is cleared only after the delayed writes have reached the engine.
    is_raised: AtomicBool,
    raised: Mutex<Option<RaisedBarrier>>,
}

struct RaisedBarrier {
    queue: BarrierQueue<Responder<WriteResponse>, Pending<()>>,
    /// A handle that does not delay writes again.
    engine: Engine,
    /// The thread that runs the read-modify-write.
    owner: ThreadId,
    timer: Option<TimerHandle>,
}

/// How a write has reached the engine.
#[derive(Clone, Copy)]
pub(super) enum WriteCall {
    Blocking,
    Submitted(SubmitMode),
}

/// The next place in the queue of a barrier. The barrier stays locked until the place is filled.
pub(super) struct BarrierSlot<'a> {
    barrier: &'a Arc<WriteBarrier>,
    raised: MappedMutexGuard<'a, RaisedBarrier>,
    source: WriteSource,
}

impl WriteBarrier {
    /// Starts to delay the writes to `dir`, which are later submitted to `engine`. Only the guard thread calls this.
    pub(super) fn raise(&self, engine: &Engine, dir: Key) {
        let mut raised = self.raised.lock();
        debug_assert!(raised.is_none(), "the barrier is raised already");
        *raised = Some(RaisedBarrier {
            queue: BarrierQueue::new(dir, engine.monotonic_time()),
            engine: engine.clone(),
            owner: thread::current().id(),
            timer: None,
        });
        self.is_raised.store(true, Ordering::Release);
    }

    /// Begins another attempt after a conflict, or returns why the read-modify-write has to give up.
    pub(super) fn try_again(&self) -> Result<(), Error> {
        let mut raised = self.raised.lock();
        let RaisedBarrier { queue, engine, .. } = raised.as_mut().ok_or(Error::Closed)?;
        if queue.try_again(engine.monotonic_time()) { Ok(()) } else { Err(Error::Contended) }
    }

    /// Submits the delayed writes in order, releases all results, and lets later writes pass.
    pub(super) fn lower(&self) {
        let mut raised = self.raised.lock();
        let Some(RaisedBarrier { queue, engine, .. }) = raised.take() else { return };
        let released = queue
            .finish(engine.monotonic_time(), |command, deadline| engine.submit_delayed(command, deadline));
        self.is_raised.store(false, Ordering::Release);
        drop(raised);
        released.into_iter().for_each(respond);
    }

    /// Returns a place in the queue if `command` has to wait.
    #[inline]
    pub(super) fn slot_for(
        self: &Arc<Self>,
        command: &Command,
        call: WriteCall,
    ) -> Result<Option<BarrierSlot<'_>>, Error> {
        if self.is_raised.load(Ordering::Acquire) { self.lock_slot(command, call) } else { Ok(None) }
    }

    #[cold]
    fn lock_slot(
        self: &Arc<Self>,
        command: &Command,
        call: WriteCall,
    ) -> Result<Option<BarrierSlot<'_>>, Error> {
        let Some(raised) = self.lock_if_raised() else { return Ok(None) };
        let is_owner = raised.owner == thread::current().id();
        let source = if is_owner { WriteSource::Edit } else { source_of(command, call) };
        match raised.queue.decide(command, source) {
            BarrierDecision::Pass => Ok(None),
            BarrierDecision::Queue => Ok(Some(BarrierSlot { barrier: self, raised, source })),
            BarrierDecision::Refuse => {
                Err(Error::InvalidRequest { reason: "the edit of an update cannot write to its directory" })
            }
        }
    }

    fn lock_if_raised(&self) -> Option<MappedMutexGuard<'_, RaisedBarrier>> {
        MutexGuard::try_map(self.raised.lock(), Option::as_mut).ok()
    }

    /// Submits the writes that are due, and sets the timer for the others.
    fn advance(self: &Arc<Self>, mut raised: MappedMutexGuard<'_, RaisedBarrier>) {
        let RaisedBarrier { queue, engine, timer, .. } = &mut *raised;
        let now = engine.monotonic_time();
        let released = queue.advance(now, |command, deadline| engine.submit_delayed(command, deadline));

        if timer.is_none()
            && let Some(yield_at) = queue.yield_at()
        {
            let barrier = Arc::clone(self);
            let delay = yield_at.saturating_duration_since(now);
            // If the timer thread cannot start, the next write tries again.
            *timer = engine.timers().after(delay, move || barrier.handle_timer()).ok();
        }
        drop(raised);
        released.into_iter().for_each(respond);
    }

    /// Only the timer makes the barrier yield. A writer may hold a lock, and so must not wake other writers' tasks.
    fn handle_timer(self: &Arc<Self>) {
        if let Some(mut raised) = self.lock_if_raised() {
            raised.timer = None;
            let now = raised.engine.monotonic_time();
            raised.queue.yield_if_due(now);
            self.advance(raised);
        }
    }
}

impl BarrierSlot<'_> {
    /// Delays `command`, or only its result if the barrier is yielding.
    pub(super) fn fill(
        self,
        command: Command,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        let Self { barrier, mut raised, source } = self;
        let (responder, result) = Responder::new();
        let write = DelayedWrite { command, source, deadline, caller: responder.holding(reservations) };
        let now = raised.engine.monotonic_time();
        raised.queue.push(write, now);
        barrier.advance(raised);
        Ok(result)
    }
}

fn source_of(command: &Command, call: WriteCall) -> WriteSource {
    // Only HTTP clients send commands of etcd's v3 API. The store's own writes, such as the settings record that
    // follows each rival, would otherwise make the barrier yield although no caller is waiting.
    if command.v3_action().is_some() || changes_only_own_keys(command) {
        return WriteSource::Independent;
    }
    match call {
        WriteCall::Blocking | WriteCall::Submitted(SubmitMode::Awaited) => WriteSource::Waiting,
        WriteCall::Submitted(SubmitMode::Normal | SubmitMode::Delayed) => WriteSource::Pipelining,
        WriteCall::Submitted(SubmitMode::Background | SubmitMode::Staged) => WriteSource::Leases,
        #[cfg(feature = "http")]
        WriteCall::Submitted(SubmitMode::Deferred) => WriteSource::Pipelining,
        #[cfg(feature = "http")]
        WriteCall::Submitted(SubmitMode::Request | SubmitMode::Inline) => WriteSource::Independent,
    }
}

/// Passes a write's result on to its caller. That can wake the caller's task, which is application code. So the
/// barrier must be unlocked, and a panic must not fail the other writes.
fn respond(write: ReleasedWrite<Responder<WriteResponse>, Pending<()>>) {
    let _ = catch_unwind(AssertUnwindSafe(|| match write {
        ReleasedWrite::Started(responder, pending) => pending.forward(|result| responder.send(result)),
        ReleasedWrite::TimedOut(responder) => responder.send(Err(timed_out_before_start())),
    }));
}
