//! Timers that work on any async runtime, or on none. The timers of a store share one thread, which exists
//! only while a timer is set.
//!
//! A timer is due either after a delay on the monotonic clock, or at a time of the store, which is log time. The two clocks
//! can drift apart, so the thread reads the store's time before it runs a timer of the second kind.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::clock::Clock;
use super::result::oneshot::Oneshot;
use crate::base::model::ids::Timestamp;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::error::Error;

/// The time of a member or mirror can jump ahead, for example after the machine was suspended. A timer is then late by at
/// most this long.
const STORE_TIME_CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Action = Box<dyn FnOnce() + Send>;

/// When a timer is due, and a number that tells apart timers of the same moment.
#[derive(Clone, Copy)]
enum TimerId {
    Monotonic(Instant, u64),
    StoreTime(Timestamp, u64),
}

/// Tells the timer thread the time of its store.
pub(super) struct StoreClock {
    /// Returns `None` once the store is gone. It may take the engine's locks, so call it without the lock of the timers.
    pub(super) now: Box<dyn Fn() -> Option<Timestamp> + Send + Sync>,
    /// Whether the time keeps pace with the monotonic clock, except for jumps that the engine reports.
    pub(super) is_steady: bool,
}

/// Runs the timers of one store, or those of its file watcher.
pub(crate) struct TimerThread {
    thread_name: &'static str,
    state: Mutex<TimerQueue>,
    /// Wakes the thread when the earliest timer has changed.
    changed: Condvar,
    /// Set with the first timer for a time of the store.
    store_clock: OnceLock<StoreClock>,
    /// A forked child has no such thread, and may find the mutex locked forever.
    process: Process,
}

/// An action may own a task, which may own a timer. So actions are run and dropped without the lock.
#[derive(Default)]
struct TimerQueue {
    by_instant: BTreeMap<(Instant, u64), Action>,
    by_store_time: BTreeMap<(Timestamp, u64), Action>,
    /// When the thread next compares `by_store_time` with the store's time. `None` means at once.
    next_check: Option<Instant>,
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
        Self::named("spinney-timer")
    }

    /// Returns timers with a thread of their own, for actions that must not delay the timers of a store.
    pub(crate) fn named(thread_name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            thread_name,
            state: Mutex::default(),
            changed: Condvar::new(),
            store_clock: OnceLock::new(),
            process: Process::current(),
        })
    }

    /// Runs `action` after `delay`. The action must return quickly, because it delays the other timers.
    pub(crate) fn after(
        self: &Arc<Self>,
        delay: Duration,
        action: impl FnOnce() + Send + 'static,
    ) -> Result<TimerHandle, Error> {
        let mut state = self.lock_for_new_timer()?;
        let id = (Clock::deadline(delay), state.last_number);
        state.by_instant.insert(id, Box::new(action));
        if state.by_instant.keys().next() == Some(&id) {
            self.changed.notify_one();
        }
        Ok(TimerHandle { timers: Arc::clone(self), id: TimerId::Monotonic(id.0, id.1) })
    }

    /// Like [`TimerThread::after`], but runs `action` once the store's time has reached `time`. Only the first call
    /// uses `clock`.
    pub(super) fn at(
        self: &Arc<Self>,
        time: Timestamp,
        clock: impl FnOnce() -> StoreClock,
        action: impl FnOnce() + Send + 'static,
    ) -> Result<TimerHandle, Error> {
        let mut state = self.lock_for_new_timer()?;
        self.store_clock.get_or_init(clock);
        let id = (time, state.last_number);
        state.by_store_time.insert(id, Box::new(action));
        if state.by_store_time.keys().next() == Some(&id) {
            state.next_check = None;
            self.changed.notify_one();
        }
        Ok(TimerHandle { timers: Arc::clone(self), id: TimerId::StoreTime(id.0, id.1) })
    }

    /// Makes the thread read the store's time again, because that has jumped.
    #[cfg(feature = "testing")]
    pub(super) fn check_store_time(&self) {
        self.state.lock().next_check = None;
        self.changed.notify_one();
    }

    /// Starts the thread if necessary, and assigns `last_number` to the timer that the caller will add.
    fn lock_for_new_timer(self: &Arc<Self>) -> Result<MutexGuard<'_, TimerQueue>, Error> {
        if !self.process.is_current() {
            return Err(Error::Forked);
        }

        let mut state = self.state.lock();
        if !state.has_thread {
            let timers = Arc::clone(self);
            spawn(self.thread_name, move || timers.run()).map_err(|source| Error::NoThread { source })?;
            state.has_thread = true;
        }

        state.last_number += 1;
        Ok(state)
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
        while let Some(due) = state.next_wake() {
            if !Clock::until(due).is_zero() {
                self.changed.wait_until(&mut state, due);
            } else if let Some(action) = self.take_due(&mut state) {
                // An action wakes a task of the application. If the waker panics, the other timers still need
                // this thread.
                MutexGuard::unlocked(&mut state, || drop(catch_unwind(AssertUnwindSafe(action))));
            }
        }
        state.has_thread = false;
    }

    /// Removes an action that is due. Returns `None` if the store's time has not reached its earliest timer yet.
    fn take_due(&self, state: &mut MutexGuard<'_, TimerQueue>) -> Option<Action> {
        if let Some(first) = state.by_instant.first_entry()
            && Clock::until(first.key().0).is_zero()
        {
            return Some(first.remove());
        }

        let clock = self.store_clock.get()?;
        let sleep_max = if clock.is_steady { Duration::MAX } else { STORE_TIME_CHECK_INTERVAL };
        // Set this before unlocking, so that a check that is requested in the meantime is not lost.
        state.next_check = Some(Clock::deadline(sleep_max));
        let now = MutexGuard::unlocked(state, &clock.now)?;

        let (&(time, _), _) = state.by_store_time.first_key_value()?;
        state.next_check = state.next_check.min(Some(Clock::deadline(time.since(now))));
        if time <= now { state.by_store_time.pop_first().map(|(_, action)| action) } else { None }
    }
}

impl TimerQueue {
    /// Returns when the thread has work, or `None` if no timer is left.
    fn next_wake(&self) -> Option<Instant> {
        let first = self.by_instant.keys().next().map(|&(due, _)| due);
        let check = (!self.by_store_time.is_empty()).then(|| self.next_check.unwrap_or_else(Clock::instant));
        first.into_iter().chain(check).min()
    }
}

impl Drop for TimerHandle {
    fn drop(&mut self) {
        let TimerThread { state, changed, process, .. } = &*self.timers;
        if !process.is_current() {
            return;
        }

        let mut state = state.lock();
        let action = match self.id {
            TimerId::Monotonic(due, number) => state.by_instant.remove(&(due, number)),
            TimerId::StoreTime(time, number) => state.by_store_time.remove(&(time, number)),
        };
        if state.by_instant.is_empty() && state.by_store_time.is_empty() {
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
    fn a_timer_waits_for_a_store_whose_time_stands_still() {
        let timers = TimerThread::new();
        let (tell, times) = unbounded();
        for time in [9, 9, 5, 9, 10] {
            tell.send(Timestamp::new(time)).unwrap();
        }

        let clock = || StoreClock { now: Box::new(move || times.try_recv().ok()), is_steady: false };
        let (fire, fired) = unbounded();
        let _timer = timers.at(Timestamp::new(10), clock, move || _ = fire.send(tell.len())).unwrap();
        assert_eq!(fired.recv_timeout(TIMEOUT), Ok(0), "the timer has fired before the last reading");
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
