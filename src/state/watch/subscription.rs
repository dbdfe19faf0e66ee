//! [`Subscription`]: a watch that calls a function.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::{fmt, io, mem};

use parking_lot::Mutex;

use super::callback_pool::{CallbackPool, PoolTask};
use super::stream::Watch;
use crate::base::model::event::Event;

/// A watch whose events are passed to a callback on a background thread. [`Watch::on_event`] creates it, and
/// dropping it ends the watch.
///
/// After the drop has returned, the callback is not running and does not run again. Queued events are
/// discarded. If the callback itself drops the subscription, the drop does not wait: the current call is the
/// last one.
#[must_use = "dropping it ends the subscription"]
pub struct Subscription {
    task: Arc<CallbackTask>,
}

/// A subscription as the pool runs it. It is also the waker of its own watch.
struct CallbackTask {
    pool: Arc<CallbackPool>,
    phase: Mutex<TaskPhase>,
    /// Locked while the callback runs or is dropped. `None` once the subscription has ended.
    work: Mutex<Option<CallbackWork>>,
    is_paused: AtomicBool,
    is_cancelled: AtomicBool,
    is_finished: AtomicBool,
}

struct CallbackWork {
    watch: Watch,
    callback: Box<dyn FnMut(Event) + Send>,
}

#[derive(Clone, Copy)]
enum TaskPhase {
    Waiting,
    Queued,
    /// If the task `is_woken` meanwhile, it is queued again afterwards.
    Running {
        thread: ThreadId,
        is_woken: bool,
    },
}

impl Subscription {
    pub(super) fn start(
        pool: Arc<CallbackPool>,
        watch: Watch,
        callback: Box<dyn FnMut(Event) + Send>,
    ) -> io::Result<Self> {
        pool.join()?;
        let task = Arc::new(CallbackTask {
            pool,
            phase: Mutex::new(TaskPhase::Waiting),
            work: Mutex::new(Some(CallbackWork { watch, callback })),
            is_paused: AtomicBool::new(false),
            is_cancelled: AtomicBool::new(false),
            is_finished: AtomicBool::new(false),
        });
        task.wake_by_ref();
        Ok(Self { task })
    }

    /// Whether the callback will not be called again, because the store is closed or the callback panicked.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.task.is_finished.load(Ordering::Acquire)
    }

    /// While a subscription is paused, its events stay in the watch, and only the first can wake a thread.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        if self.task.is_paused.swap(is_paused, Ordering::AcqRel) && !is_paused {
            self.task.wake_by_ref();
        }
    }
}

impl CallbackTask {
    /// Calls the callback for each event that is ready. Returns `Ready` when the subscription is over.
    fn deliver(self: &Arc<Self>, work: &mut CallbackWork) -> Poll<()> {
        let waker = Waker::from(Arc::clone(self));
        while !self.is_cancelled.load(Ordering::Acquire) {
            if self.is_paused.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            match work.watch.poll_recv(&mut Context::from_waker(&waker)) {
                Poll::Ready(Some(event)) => (work.callback)(event),
                Poll::Ready(None) => break,
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(())
    }

    /// Ends the watch and drops the callback, unless that has been done.
    fn finish(&self, work: &mut Option<CallbackWork>) {
        let Some(work) = work.take() else { return };
        // The panic hook has reported a panic, so it is not passed on.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(work)));
        self.is_finished.store(true, Ordering::Release);
        self.pool.leave();
    }
}

impl PoolTask for CallbackTask {
    fn run(self: Arc<Self>) {
        *self.phase.lock() = TaskPhase::Running { thread: thread::current().id(), is_woken: false };

        let mut slot = self.work.lock();
        let Some(work) = &mut *slot else {
            *self.phase.lock() = TaskPhase::Waiting;
            return;
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| self.deliver(work)));
        if !matches!(outcome, Ok(Poll::Pending)) {
            self.finish(&mut slot);
        }
        drop(slot);

        let phase = mem::replace(&mut *self.phase.lock(), TaskPhase::Waiting);
        if let TaskPhase::Running { is_woken: true, .. } = phase {
            self.wake();
        }
    }
}

impl Wake for CallbackTask {
    fn wake(self: Arc<Self>) {
        // Dropping the watch wakes the task one last time.
        if self.is_cancelled.load(Ordering::Acquire) || self.is_finished.load(Ordering::Acquire) {
            return;
        }

        let mut phase = self.phase.lock();
        match &mut *phase {
            TaskPhase::Waiting => {
                *phase = TaskPhase::Queued;
                self.pool.push(Arc::clone(&self) as Arc<dyn PoolTask>);
            }
            TaskPhase::Queued => {}
            TaskPhase::Running { is_woken, .. } => *is_woken = true,
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let task = &self.task;
        if !task.pool.process.is_current() {
            // A forked child process does not inherit the threads, which may have held the task's locks.
            return mem::forget(Arc::clone(task));
        }

        task.is_cancelled.store(true, Ordering::Release);

        // A callback that drops its own subscription cannot wait for itself. Its thread finishes the task
        // afterwards.
        let phase = *task.phase.lock();
        let is_own_callback =
            matches!(phase, TaskPhase::Running { thread, .. } if thread == thread::current().id());
        if !is_own_callback {
            task.finish(&mut task.work.lock());
        }
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("finished", &self.is_finished()).finish_non_exhaustive()
    }
}
