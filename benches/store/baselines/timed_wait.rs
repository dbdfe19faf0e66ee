//! A timed wait on a condition variable: the minimum delay of a timer on this machine.

use std::time::Instant;

use parking_lot::{Condvar, Mutex};

/// A condition variable that is never notified.
#[derive(Default)]
pub(crate) struct TimedWait {
    mutex: Mutex<()>,
    condvar: Condvar,
}

impl TimedWait {
    /// Waits until `deadline`.
    pub(crate) fn until(&self, deadline: Instant) {
        let mut guard = self.mutex.lock();
        while !self.condvar.wait_until(&mut guard, deadline).timed_out() {}
    }
}
