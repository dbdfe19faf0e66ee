//! Timers that work on any async runtime, or on none. The timers of a store share one thread, which exists
//! only while a timer is set.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::clock::Clock;
use super::result::oneshot::Oneshot;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// When a timer is due, and a number that tells apart timers of the same instant.
type TimerId = (Instant, u64);

/// Runs the timers of one store.
pub(crate) struct TimerThread {
    state: Mutex<TimerQueue>,
    /// Wakes the thread when the earliest timer has changed.
    changed: Condvar,
    /// A forked child has no such thread, and may find the mutex locked forever.
    process: Process,
}

#[derive(Default)]
struct TimerQueue {
    /// An action may own a task, which may own a timer. So actions are run and dropped without the lock.
    actions: BTreeMap<TimerId, Box<dyn FnOnce() + Send>>,
    last_number: u64,
    has_thread: bool,
}

/// Dropping the handle cancels the timer, unless its action has begun.
pub(crate) struct TimerHandle {
    timers: Arc<TimerThread>,
    id: TimerId,
}

impl TimerThread {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), changed: Condvar::new(), process: Process::current() })
    }

    /// Runs `action` after `delay`. The action must return quickly, because it delays the other timers.
    pub(crate) fn after(
        self: &Arc<Self>,
        delay: Duration,
        action: impl FnOnce() + Send + 'static,
    ) -> Result<TimerHandle, Error> {
        if !self.process.is_current() {
            return Err(Error::Forked);
        }

        let mut state = self.state.lock();
        if !state.has_thread {
            let timers = Arc::clone(self);
            spawn("spinney-timer", move || timers.run()).map_err(|source| Error::NoThread { source })?;
            state.has_thread = true;
        }

        state.last_number += 1;
        let id = (Clock::deadline(delay), state.last_number);
        state.actions.insert(id, Box::new(action));
        if state.earliest() == Some(id) {
            self.changed.notify_one();
        }
        Ok(TimerHandle { timers: Arc::clone(self), id })
    }

    /// Waits for `duration` without blocking the calling thread.
    pub(crate) async fn sleep(self: &Arc<Self>, duration: Duration) -> Result<(), Error> {
        let done = Oneshot::new();
        let sender = Arc::clone(&done);
        let _timer = self.after(duration, move || sender.send(()))?;
        poll_fn(|context| done.poll(context)).await;
        Ok(())
    }

    /// Runs each action when it is due, until none is left.
    fn run(&self) {
        let mut state = self.state.lock();
        while let Some(id @ (due, _)) = state.earliest() {
            if !Clock::until(due).is_zero() {
                self.changed.wait_until(&mut state, due);
            } else if let Some(action) = state.actions.remove(&id) {
                // An action wakes a task of the application. If the waker panics, the other timers still need
                // this thread.
                MutexGuard::unlocked(&mut state, || drop(catch_unwind(AssertUnwindSafe(action))));
            }
        }
        state.has_thread = false;
    }
}

impl TimerQueue {
    fn earliest(&self) -> Option<TimerId> {
        self.actions.keys().next().copied()
    }
}

impl Drop for TimerHandle {
    fn drop(&mut self) {
        let TimerThread { state, changed, process } = &*self.timers;
        if !process.is_current() {
            return;
        }

        let mut state = state.lock();
        let action = state.actions.remove(&self.id);
        if state.actions.is_empty() {
            changed.notify_one();
        }
        drop(state);
        drop(action);
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);
    const NEVER: Duration = Duration::from_secs(3_600);

    #[test]
    fn an_earlier_timer_overtakes_a_later_one_and_survives_a_panic() {
        let timers = TimerThread::new();
        let (fire, fired) = unbounded();
        let late = fire.clone();
        let cancelled = timers.after(NEVER, move || _ = late.send("late")).unwrap();
        let _faulty = timers.after(Duration::ZERO, || std::panic::resume_unwind(Box::new(()))).unwrap();
        let _early = timers.after(Duration::from_millis(1), move || _ = fire.send("early")).unwrap();
        assert_eq!(fired.recv_timeout(TIMEOUT), Ok("early"));

        drop(cancelled);
        assert!(fired.recv_timeout(TIMEOUT).is_err_and(|error| error.is_disconnected()));
    }

    #[test]
    fn the_thread_exits_with_the_last_timer_and_starts_with_the_next() {
        let timers = TimerThread::new();
        for _ in 0..3 {
            let (fire, fired) = unbounded();
            let _soon = timers.after(Duration::ZERO, move || _ = fire.send(())).unwrap();
            let never = timers.after(NEVER, || {}).unwrap();
            assert_eq!(fired.recv_timeout(TIMEOUT), Ok(()));

            drop(never);
            let deadline = Clock::deadline(TIMEOUT);
            while timers.state.lock().has_thread {
                assert!(!Clock::until(deadline).is_zero(), "the thread waits for a cancelled timer");
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}
