//! Work that blocks, beside the threads that serve connections.
//!
//! Each piece of work starts a thread. tokio's `spawn_blocking` is of no use: at the system's limit of threads it
//! panics, or queues the work behind a backup.

use std::sync::Arc;
use std::{fmt, io, thread};

use tokio::sync::{Semaphore, oneshot, watch};

use crate::base::os::threads::spawn;

/// Maximum number of threads of [`Threads::run`]. Each can build a view of the tree, so more requests wait.
const THREADS_MAX: usize = 16;

const THREAD_NAME: &str = "spinney-work";

/// Threads for work that can take long.
pub(crate) struct Threads {
    permits: Arc<Semaphore>,
    /// Each thread has a receiver until it has dropped its work.
    running: watch::Sender<()>,
}

/// Error for work that has not begun, because the system has refused a thread.
#[derive(Debug)]
pub(crate) struct NoThread(io::Error);

impl fmt::Display for NoThread {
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
    ) -> Result<T, NoThread> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let (sender, result) = oneshot::channel();
        self.start(move || {
            let _ = sender.send(work());
            drop(permit);
        })?;
        Ok(result.await.expect("the work does not panic"))
    }

    /// Starts `work` on a thread of its own. The caller has to limit the number of these threads.
    pub(crate) fn start(&self, work: impl FnOnce() + Send + 'static) -> Result<(), NoThread> {
        let running = self.running.subscribe();
        let started = spawn(THREAD_NAME, move || {
            work();
            drop(running);
        });
        started.map(drop).map_err(NoThread)
    }

    /// Waits until no work is running, so that no thread has a handle of the store.
    pub(crate) async fn ended(&self) {
        self.running.closed().await;
    }
}

/// Runs short `work` on a thread of its own. At the system's limit of threads, this thread runs it: the server has to
/// report its health and to verify passwords then, too. The caller has to limit the number of these threads.
pub(crate) async fn run_on_own_thread<T: Send + 'static>(work: impl Fn() -> T + Clone + Send + 'static) -> T {
    run_on(thread::Builder::new().name(THREAD_NAME.to_owned()), work).await
}

async fn run_on<T: Send + 'static>(
    thread: thread::Builder,
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    let (sender, result) = oneshot::channel();
    let there = work.clone();
    let started = thread.spawn(move || {
        let result = there();
        // The caller may close the store as soon as it has the result.
        drop(there);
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
