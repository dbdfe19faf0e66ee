//! The threads that run the callbacks of a store's subscriptions.
//!
//! An idle subscription needs no thread. But a callback may block for as long as it likes, and must not delay
//! the others. So the pool keeps one thread idle: if the last idle thread takes a task, it starts another,
//! unless there is only one subscription. The writer, which wakes the tasks, never starts a thread.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;

/// Number of idle threads that never time out: one for the next event, and one that stays idle while that
/// event is handled.
const IDLE_THREADS_KEPT: usize = 2;

/// Further threads exit after they have been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The work of one subscription. It is queued whenever it has events, and never runs on two threads at once.
pub(super) trait PoolTask: Send + Sync {
    /// Handles the events that are ready. It must not panic.
    fn run(self: Arc<Self>);
}

pub(crate) struct CallbackPool {
    state: Mutex<PoolState>,
    /// The idle threads that never time out wait here, and get work first. So surplus threads stay idle, and
    /// exit.
    kept: Condvar,
    lingering: Condvar,
    /// The process that has the threads. A forked child must not use the pool.
    pub(super) process: Process,
}

#[derive(Default)]
struct PoolState {
    queue: VecDeque<Arc<dyn PoolTask>>,
    /// Number of tasks that have joined the pool, and not left it.
    tasks: usize,
    /// Number of threads that run no task. Each checks the queue before it waits or exits.
    idle_threads: usize,
    /// Number of idle threads that wait at [`CallbackPool::kept`].
    kept_threads: usize,
}

impl CallbackPool {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            kept: Condvar::new(),
            lingering: Condvar::new(),
            process: Process::current(),
        })
    }

    /// Registers one more task. Fails if that needs a thread which cannot be started.
    pub(super) fn join(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.idle_threads == 0 {
            self.start_thread()?;
            state.idle_threads += 1;
        }
        state.tasks += 1;
        Ok(())
    }

    /// Starts the thread that the next [`CallbackPool::join`] would start. It exits if no task joins in time.
    #[cfg(feature = "settings-file")]
    pub(crate) fn start_ahead(self: &Arc<Self>) {
        let pool = Arc::clone(self);
        let work = move || {
            let mut state = pool.state.lock();
            if state.tasks == 0 {
                pool.lingering.wait_for(&mut state, IDLE_TIMEOUT);
            }
            drop(state);
            pool.work();
        };

        let mut state = self.state.lock();
        if state.tasks == 0 && state.idle_threads == 0 && spawn("spinney-watch", work).is_ok() {
            state.idle_threads += 1;
        }
    }

    /// Unregisters a finished task. The threads exit when the last task has left.
    pub(super) fn leave(&self) {
        let mut state = self.state.lock();
        state.tasks -= 1;
        if state.tasks == 0 {
            self.kept.notify_all();
            self.lingering.notify_all();
        }
    }

    pub(super) fn push(&self, task: Arc<dyn PoolTask>) {
        let mut state = self.state.lock();
        // A task may be woken while it leaves. If it was the last, no thread would take it out of the queue
        // again.
        if state.tasks > 0 {
            state.queue.push_back(task);
            drop(state);
            if !self.kept.notify_one() {
                self.lingering.notify_one();
            }
        }
    }

    fn start_thread(self: &Arc<Self>) -> io::Result<()> {
        let pool = Arc::clone(self);
        spawn("spinney-watch", move || pool.work()).map(drop)
    }

    fn work(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while let Some(task) = self.next_task(&mut state) {
            // A new thread replaces the last idle thread. It starts without the lock, which the writer needs.
            // If the system has no more threads, the other tasks have to wait for a callback to return.
            let needs_successor = state.idle_threads == 1 && state.tasks > 1;
            if !needs_successor || MutexGuard::unlocked(&mut state, || self.start_thread()).is_err() {
                state.idle_threads -= 1;
            }

            MutexGuard::unlocked(&mut state, || task.run());
            state.idle_threads += 1;
        }
        state.idle_threads -= 1;
    }

    /// Waits for a task. Returns `None` if this thread is no longer needed.
    fn next_task(&self, state: &mut MutexGuard<'_, PoolState>) -> Option<Arc<dyn PoolTask>> {
        let mut has_lingered = false;
        loop {
            if let Some(task) = state.queue.pop_front() {
                return Some(task);
            }
            if state.tasks == 0 {
                return None;
            }

            if state.kept_threads < IDLE_THREADS_KEPT {
                state.kept_threads += 1;
                self.kept.wait(state);
                state.kept_threads -= 1;
            } else if has_lingered {
                return None;
            } else {
                has_lingered = self.lingering.wait_for(state, IDLE_TIMEOUT).timed_out();
            }
        }
    }
}

impl std::fmt::Debug for CallbackPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallbackPool").finish_non_exhaustive()
    }
}
