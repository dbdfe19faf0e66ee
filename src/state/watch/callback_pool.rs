//! Threads for tasks that call the application's code. A store has one pool for the callbacks of its subscriptions, and
//! one for the readers of its settings files.
//!
//! An idle task needs no thread. But a callback may block for as long as it likes, and must not delay
//! the others. So the pool keeps one thread idle: if the last idle thread takes a task, it starts another,
//! unless there is only one task. The writer, which wakes the tasks, never starts a thread.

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

/// The work of one subscription or reader. It is queued whenever it has events, and never runs on two threads at once.
pub(crate) trait PoolTask: Send + Sync {
    /// Handles the events that are ready. It must not panic.
    fn run(self: Arc<Self>);
}

pub(crate) struct CallbackPool {
    thread_name: &'static str,
    threads_max: usize,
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
    /// Number of threads that run a task. `busy_threads + idle_threads <= threads_max`
    busy_threads: usize,
    /// Number of threads that run no task. Each checks the queue before it waits or exits.
    idle_threads: usize,
    /// Number of idle threads that wait at [`CallbackPool::kept`].
    kept_threads: usize,
}

impl CallbackPool {
    /// Returns a pool for subscriptions, any number of which may block.
    pub(super) fn new() -> Arc<Self> {
        Self::with_limit("spinney-watch", usize::MAX)
    }

    /// Returns a pool in which further tasks wait while `threads_max` tasks are running.
    pub(crate) fn with_limit(thread_name: &'static str, threads_max: usize) -> Arc<Self> {
        Arc::new(Self {
            thread_name,
            threads_max,
            state: Mutex::default(),
            kept: Condvar::new(),
            lingering: Condvar::new(),
            process: Process::current(),
        })
    }

    /// Registers one more task. Fails if that needs a thread which cannot be started.
    pub(crate) fn join(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.state.lock();
        if self.lacks_idle_thread(&state) {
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
        if state.tasks == 0 && self.lacks_idle_thread(&state) && spawn(self.thread_name, work).is_ok() {
            state.idle_threads += 1;
        }
    }

    /// Unregisters a finished task. The threads exit when the last task has left.
    pub(crate) fn leave(&self) {
        let mut state = self.state.lock();
        state.tasks -= 1;
        if state.tasks == 0 {
            self.kept.notify_all();
            self.lingering.notify_all();
        }
    }

    /// Queues a task that has joined the pool.
    pub(crate) fn push(&self, task: Arc<dyn PoolTask>) {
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

    /// Whether no thread is idle, although the limit allows one more.
    fn lacks_idle_thread(&self, state: &PoolState) -> bool {
        state.idle_threads == 0 && state.busy_threads < self.threads_max
    }

    fn start_thread(self: &Arc<Self>) -> io::Result<()> {
        let pool = Arc::clone(self);
        spawn(self.thread_name, move || pool.work()).map(drop)
    }

    fn work(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while let Some(task) = self.next_task(&mut state) {
            state.idle_threads -= 1;
            state.busy_threads += 1;

            // A new thread replaces the last idle thread. It starts without the lock, which the writer needs.
            // If the system has no more threads, the other tasks have to wait for a callback to return.
            if state.tasks > 1 && self.lacks_idle_thread(&state) {
                state.idle_threads += 1;
                if MutexGuard::unlocked(&mut state, || self.start_thread()).is_err() {
                    state.idle_threads -= 1;
                }
            }

            MutexGuard::unlocked(&mut state, || task.run());
            state.busy_threads -= 1;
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

#[cfg(test)]
mod tests {
    use crossbeam_channel::{Receiver, Sender, unbounded};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    struct BlockingTask {
        pool: Arc<CallbackPool>,
        entered: Sender<()>,
        allowed: Receiver<()>,
    }

    impl PoolTask for BlockingTask {
        fn run(self: Arc<Self>) {
            let _ = self.entered.send(());
            let _ = self.allowed.recv();
            self.pool.leave();
        }
    }

    #[test]
    fn tasks_beyond_the_limit_wait_for_a_thread() {
        let pool = CallbackPool::with_limit("spinney-test", 3);
        let (entered, running) = unbounded();
        let (allow, allowed) = unbounded();
        let add_task = || {
            pool.join().unwrap();
            let (entered, allowed) = (entered.clone(), allowed.clone());
            pool.push(Arc::new(BlockingTask { pool: Arc::clone(&pool), entered, allowed }));
        };

        (0..4).for_each(|_| add_task());
        (0..3).for_each(|_| running.recv_timeout(TIMEOUT).unwrap());
        add_task();
        for waiting in [2, 1] {
            let state = pool.state.lock();
            assert_eq!((state.busy_threads, state.idle_threads, state.queue.len()), (3, 0, waiting));
            drop(state);

            allow.send(()).unwrap();
            running.recv_timeout(TIMEOUT).unwrap();
        }
    }
}
