//! Flat combining: the thread that holds the lock also does the work of the threads that find it taken.
//!
//! ```text
//!   a thread has pushed an event ─► try the lock ─┬─ free ──► run turns until no event is left
//!                                                 └─ taken ─► return: the lock holder checks again
//! ```
//! To hand an event over to a sleeping thread costs a good part of a sync, and a write would need four such
//! hand-overs. So the state has no thread of its own. Each thread that has an event tries to handle it by
//! itself.
//!
//! Invariants:
//! - No event waits for the next tick. A thread sets `is_wanted` before it tries the lock, and the lock
//!   holder checks the flag after unlocking.
//! - No thread works for others without end. After `TURNS_MAX` turns it returns, and reports whether events
//!   are left.
//! - If a turn panics, the state is dropped, so that no thread goes on with it half changed.

use super::sync_primitives::{AtomicBool, Mutex, MutexGuard, Ordering, fence};

/// Maximum number of turns that a thread runs for one event.
const TURNS_MAX: usize = 8;

/// State that one thread at a time may run turns on.
pub(crate) struct Combiner<T> {
    /// `None` before [`Combiner::start`], after [`Combiner::stop`], and during a turn.
    state: Mutex<Option<Box<T>>>,
    /// Whether an event was pushed since the last turn began.
    is_wanted: AtomicBool,
}

/// Whether events are left when a thread stops running turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TurnResult {
    /// No event is left, or another thread runs the turns.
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

    /// Handles the events that were pushed before this call, or leaves them to the lock holder. `turn`
    /// returns whether it left any.
    pub(crate) fn run(&self, turn: impl Fn(&mut T) -> bool) -> TurnResult {
        self.is_wanted.store(true, Ordering::SeqCst);
        for _ in 0..TURNS_MAX {
            // This fence stands between setting the flag and trying the lock. For the lock holder, it stands
            // between unlocking and reading the flag. So at least one of the two threads sees what the other
            // did.
            fence(Ordering::SeqCst);
            if !self.is_wanted.load(Ordering::SeqCst) {
                return TurnResult::Done;
            }
            let Some(state) = self.state.try_lock() else { return TurnResult::Done };
            if self.run_turn(state, &turn).is_none() {
                return TurnResult::Done;
            }
        }
        fence(Ordering::SeqCst);
        if self.is_wanted.load(Ordering::SeqCst) { TurnResult::MoreEvents } else { TurnResult::Done }
    }

    /// Waits for the lock and runs one turn. The caller then calls [`Combiner::run`], for events that were
    /// pushed meanwhile. Returns `None` if there is no state.
    pub(crate) fn wait_and_run(&self, turn: impl Fn(&mut T) -> bool) -> Option<()> {
        self.run_turn(self.state.lock(), &turn)
    }

    fn run_turn(
        &self,
        mut guard: MutexGuard<'_, Option<Box<T>>>,
        turn: &impl Fn(&mut T) -> bool,
    ) -> Option<()> {
        self.is_wanted.store(false, Ordering::SeqCst);
        // Taken out, so that a panic drops it.
        let mut state = guard.take()?;
        if turn(&mut state) {
            self.is_wanted.store(true, Ordering::SeqCst);
        }
        *guard = Some(state);
        Some(())
    }

    /// Takes the state out. No turn runs afterwards.
    pub(crate) fn stop(&self) -> Option<Box<T>> {
        self.state.lock().take()
    }
}
