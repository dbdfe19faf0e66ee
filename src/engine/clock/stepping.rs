//! A monotonic clock for unit tests, which advances by a fixed step each time it is read.
//!
//! This lets time pass in the middle of an operation, as during a slow sync, without sleeping.

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// The state of a fake clock for tests: the instant that it returns next, and how far it advances with
    /// each read. `None` while this thread uses the real clock.
    static STEPPING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Runs `operation` with a fake clock that advances by `step` each time it is read. Other threads keep the
/// real one.
pub(crate) fn run(step: Duration, operation: impl FnOnce()) {
    STEPPING.set(Some((Instant::now() + step, step)));
    operation();
    STEPPING.set(None);
}

/// Reads the fake test clock, and advances it by its fixed step. Returns `None` if this thread uses the real
/// clock.
pub(super) fn read() -> Option<Instant> {
    let (now, step) = STEPPING.get()?;
    STEPPING.set(Some((now + step, step)));
    Some(now)
}
