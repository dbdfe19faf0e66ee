//! [`Tasks`]: the threads of a soak, which all end as soon as one of them ends.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// A sleeping task notices the end of the soak this much later at most.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Tasks {
    first_error: OnceLock<Error>,
    has_ended: AtomicBool,
    is_interrupted: Arc<AtomicBool>,
}

impl Tasks {
    /// Also catches the signals that would end this process and leave its members running.
    pub fn new() -> Result<Self> {
        let is_interrupted = Arc::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
        }
        Ok(Self { first_error: OnceLock::new(), has_ended: AtomicBool::new(false), is_interrupted })
    }

    /// Runs `task` on this thread, and then tells the other tasks to end.
    pub fn run(&self, task: impl FnOnce() -> Result<()>) {
        let result =
            catch_unwind(AssertUnwindSafe(task)).unwrap_or_else(|_| Err(anyhow!("a task has panicked")));
        if let Err(error) = result {
            let _ = self.first_error.set(error);
        }
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Calls `step` on a new thread until the soak ends, at most once in each `interval`.
    ///
    /// Lost time is not made up for, because a burst would enlarge the working set.
    pub fn repeat<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        interval: Duration,
        mut step: impl FnMut() -> Result<()> + Send + 'scope,
    ) {
        let task = move || {
            let mut step_start = Instant::now();
            while self.sleep(interval.saturating_sub(step_start.elapsed())) {
                step_start = Instant::now();
                step()?;
            }
            Ok(())
        };
        scope.spawn(|| self.run(task));
    }

    /// Sleeps for `duration`, or until the soak ends. Returns whether the soak goes on.
    pub fn sleep(&self, duration: Duration) -> bool {
        let start = Instant::now();
        while self.is_running() && start.elapsed() < duration {
            thread::sleep(duration.saturating_sub(start.elapsed()).min(POLL_INTERVAL));
        }
        self.is_running()
    }

    fn is_running(&self) -> bool {
        !self.has_ended.load(Ordering::Relaxed) && !self.is_interrupted.load(Ordering::Relaxed)
    }

    /// Returns the first error of any task.
    pub fn into_result(self) -> Result<()> {
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), "the soak was interrupted");
        self.first_error.into_inner().map_or(Ok(()), Err)
    }
}
