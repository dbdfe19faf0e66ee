//! Flat combining: the thread that holds the lock also does the work of the threads that find it taken.
//!
//! ```text
//!   a thread has pushed an event ─► try the lock ─┬─ free ──► run iterations until no event is left
//!                                                 └─ taken ─► return: the lock holder checks again
//! ```
//! Waking a sleeping thread takes a considerable fraction of the time of an fsync, and one write would need
//! four such wake-ups. So the state has no thread of its own. Instead, each thread that pushes an event tries
//! to handle it. An *iteration* is one call of the function that handles the waiting events.
//!
//! Invariants:
//! - No event waits for the next tick. A thread sets `is_wanted` before it tries the lock, and the lock
//!   holder checks the flag after unlocking.
//! - No thread works for others indefinitely. After `ITERATIONS_MAX` iterations it returns, and reports whether
//!   events are left.
//! - If an iteration panics, the state is dropped, so that no thread continues with inconsistent state.

use super::sync_primitives::{AtomicBool, Mutex, MutexGuard, Ordering, fence, lock};

/// The maximum number of times that a thread handles the queued events before it returns to its own work.
const ITERATIONS_MAX: usize = 8;

/// A lock around state that handles queued events. A thread that finds the lock taken does not wait, but
/// leaves its events to the thread that holds the lock.
pub(crate) struct Combiner<T> {
    /// The protected state. It is `None` before [`Combiner::start`], after [`Combiner::stop`], and while the
    /// lock holder has taken it out to work on it.
    state: Mutex<Option<Box<T>>>,
    /// True if events may be waiting. A thread sets this before it tries the lock, and returns if the lock is
    /// taken. The lock holder checks the flag after unlocking, so that it handles that thread's events too.
    is_wanted: AtomicBool,
}

/// Whether unhandled events remain when [`Combiner::run`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunOutcome {
    /// All events were handled, or another thread holds the lock and will handle them.
    Done,
    /// Events are left. Another thread has to call [`Combiner::wait_and_run`].
    MoreEvents,
}

impl<T> Combiner<T> {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::new(None), is_wanted: AtomicBool::new(false) }
    }

    pub(crate) fn start(&self, state: Box<T>) {
        *self.state.lock() = Some(state);
    }

    /// Calls `iterate` to handle the events that were pushed before this call. If another thread holds the lock,
    /// returns at once and leaves the events to that thread.
    ///
    /// `iterate` must return true if it left events unhandled.
    pub(crate) fn run(&self, iterate: impl Fn(&mut T) -> bool) -> RunOutcome {
        self.is_wanted.store(true, Ordering::SeqCst);
        for _ in 0..ITERATIONS_MAX {
            // A thread with a new event sets `is_wanted` and then tries the lock. The lock holder unlocks and
            // then reads `is_wanted`. Both pass this fence between their two steps, so either the first gets
            // the lock or the second sees the flag, and no event is left unhandled.
            fence(Ordering::SeqCst);
            if !self.is_wanted.load(Ordering::SeqCst) {
                return RunOutcome::Done;
            }
            let Some(state) = self.state.try_lock() else { return RunOutcome::Done };
            if self.run_iteration(state, &iterate).is_none() {
                return RunOutcome::Done;
            }
        }
        fence(Ordering::SeqCst);
        if self.is_wanted.load(Ordering::SeqCst) { RunOutcome::MoreEvents } else { RunOutcome::Done }
    }

    /// Waits for the lock and calls `iterate` once. Returns `None` if the combiner is not started, or has
    /// stopped.
    ///
    /// The caller must call [`Combiner::run`] afterwards, to handle the events that were pushed in the
    /// meantime.
    pub(crate) fn wait_and_run(&self, iterate: impl Fn(&mut T) -> bool) -> Option<()> {
        self.run_iteration(lock(&self.state), &iterate)
    }

    fn run_iteration(
        &self,
        mut guard: MutexGuard<'_, Option<Box<T>>>,
        iterate: &impl Fn(&mut T) -> bool,
    ) -> Option<()> {
        self.is_wanted.store(false, Ordering::SeqCst);
        // Take the state out of the mutex, so that a panic in `iterate` drops it instead of leaving it half
        // changed.
        let mut state = guard.take()?;
        if iterate(&mut state) {
            self.is_wanted.store(true, Ordering::SeqCst);
        }
        *guard = Some(state);
        // Busy threads would otherwise take the lock again before a thread in `wait_and_run` has woken up.
        MutexGuard::unlock_fair(guard);
        Some(())
    }

    /// Removes and returns the state. No events are handled afterwards.
    pub(crate) fn stop(&self) -> Option<Box<T>> {
        self.state.lock().take()
    }
}
