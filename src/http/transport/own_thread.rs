//! Runs blocking work on separate threads, so that it does not stall the threads that serve connections.
//!
//! Each job starts a new thread. tokio's `spawn_blocking` is not suitable: when the process has reached its
//! thread limit, it either panics, or queues the job behind a long job such as a backup.

use std::sync::Arc;
use std::{fmt, io, thread};

use tokio::sync::{Semaphore, oneshot, watch};

use crate::base::os::threads::spawn;

/// Maximum number of threads that [`Threads::run`] uses at once. Further requests wait. The number is limited
/// because each thread may build its own view of the tree.
const THREADS_MAX: usize = 16;

const THREAD_NAME: &str = "spinney-work";

/// Starts threads for long-running work, and tracks them so that the server can wait for them to finish.
pub(crate) struct Threads {
    permits: Arc<Semaphore>,
    /// Tracks the running threads. Each holds a receiver of this channel until it has finished and dropped
    /// its work.
    running: watch::Sender<()>,
}

/// Error for work that was not started, because the operating system refused to create a thread.
#[derive(Debug)]
pub(crate) struct SpawnError(io::Error);

impl fmt::Display for SpawnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(error) = self;
        write!(
            f,
            "cannot start a thread: {error}; raise the limit of the process, such as TasksMax or pids.max"
        )
    }
}

impl Threads {
    pub(crate) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(THREADS_MAX)), running: watch::Sender::new(()) }
    }

    /// Runs `work` on a thread of its own, and returns its result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SpawnError> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let (sender, result) = oneshot::channel();
        self.start(move || {
            let _ = sender.send(work());
            drop(permit);
        })?;
        Ok(result.await.expect("the work does not panic"))
    }

    /// Starts `work` on a thread of its own. The caller has to limit the number of these threads.
    pub(crate) fn start(&self, work: impl FnOnce() + Send + 'static) -> Result<(), SpawnError> {
        let running = self.running.subscribe();
        let started = spawn(THREAD_NAME, move || {
            work();
            drop(running);
        });
        started.map(drop).map_err(SpawnError)
    }

    /// Waits until all work has finished. After that, none of the threads holds a handle to the store.
    pub(crate) async fn exited(&self) {
        self.running.closed().await;
    }
}

/// Runs short `work` on a new thread. If no thread can be started, runs it on the current thread, because the
/// server must still report its health and verify passwords. The caller has to limit the number of concurrent
/// calls.
pub(crate) async fn run_on_own_thread<T: Send + 'static>(work: impl Fn() -> T + Clone + Send + 'static) -> T {
    run_on(thread::Builder::new().name(THREAD_NAME.to_owned()), work).await
}

async fn run_on<T: Send + 'static>(
    thread: thread::Builder,
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    let (sender, result) = oneshot::channel();
    let work_for_thread = work.clone();
    let started = thread.spawn(move || {
        let result = work_for_thread();
        // Drop the closure first. It may hold a handle to the store, which the caller may close as soon as it
        // receives the result.
        drop(work_for_thread);
        let _ = sender.send(result);
    });
    match started {
        Ok(_) => result.await.expect("the work does not panic"),
        Err(_) => work(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_runs_here_if_no_thread_can_be_started() {
        let here = thread::current().id();
        let id = || thread::current().id();
        assert_ne!(run_on(thread::Builder::new(), id).await, here);
        // No system has so much memory for a stack.
        assert_eq!(run_on(thread::Builder::new().stack_size(usize::MAX / 4), id).await, here);
    }
}
