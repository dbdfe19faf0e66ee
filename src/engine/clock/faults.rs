//! Clocks of members in tests. They can be ahead, stop, and freeze their member.
//!
//! Each thread of a member reads the member's clock before it writes, renews a lease or handles a tick. So the
//! member is frozen while these reads wait.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Clock;
use crate::base::model::ids::{Timestamp, millis};

/// Faults of all members in tests, by the number in [`ClockFaults`]. A member has many copies of its clock.
static FAULTS: Mutex<BTreeMap<u64, Faults>> = Mutex::new(BTreeMap::new());

/// Notified when a pause ends early.
static RESUMED: Condvar = Condvar::new();

#[derive(Debug, Default)]
struct Faults {
    /// Time by which the wall clock is ahead.
    ahead: Duration,
    /// Time for which both clocks have stopped so far.
    stopped: Duration,
    pause: Option<Pause>,
}

/// Time in which the member is frozen.
#[derive(Clone, Copy, Debug)]
struct Pause {
    end: Instant,
    clocks_stop: bool,
}

/// Faults of a member's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockFaults(Option<u64>);

impl ClockFaults {
    /// Clocks of a store that no test controls.
    pub(crate) const NONE: Self = Self(None);

    /// Reads the monotonic clock with `clock`, as the member sees it.
    pub(crate) fn instant(self, clock: fn() -> Instant) -> Instant {
        let (_, stopped) = self.offsets();
        clock() - stopped
    }

    /// Reads the wall clock with `clock`, as the member sees it.
    pub(crate) fn wall(self, clock: fn() -> Timestamp) -> Timestamp {
        let (ahead, stopped) = self.offsets();
        let time = clock().after(ahead).get();
        Timestamp::new(time.saturating_sub(millis(stopped)))
    }

    /// Waits while the member is frozen. Returns the time by which the wall clock is ahead, and the time for
    /// which both clocks have stopped.
    fn offsets(self) -> (Duration, Duration) {
        let Some(number) = self.0 else { return Default::default() };
        let mut all = FAULTS.lock();
        while let Some(Faults { pause: Some(Pause { end, .. }), .. }) = all.get(&number)
            && !Clock::until(*end).is_zero()
        {
            let end = *end;
            RESUMED.wait_until(&mut all, end);
        }
        all.get(&number).map_or_else(Default::default, |faults| (faults.ahead, faults.stopped))
    }
}

/// Controls the clocks of a member. The faults end when it is dropped.
#[derive(Debug)]
pub(crate) struct ClockControl(u64);

impl ClockControl {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        FAULTS.lock().insert(number, Faults::default());
        Self(number)
    }

    pub(crate) fn faults(&self) -> ClockFaults {
        ClockFaults(Some(self.0))
    }

    fn change(&self, change: impl FnOnce(&mut Faults)) {
        if let Some(faults) = FAULTS.lock().get_mut(&self.0) {
            change(faults);
        }
        RESUMED.notify_all();
    }

    /// Sets the time by which the wall clock is ahead.
    pub(crate) fn set_ahead(&self, ahead: Duration) {
        self.change(|faults| faults.ahead = ahead);
    }

    /// Freezes the member until `end`.
    pub(crate) fn freeze(&self, end: Instant, clocks_stop: bool) {
        self.change(|faults| {
            faults.resume();
            faults.stopped += if clocks_stop { Clock::until(end) } else { Duration::ZERO };
            faults.pause = Some(Pause { end, clocks_stop });
        });
    }

    /// Ends the pause, if there is one.
    pub(crate) fn resume(&self) {
        self.change(Faults::resume);
    }
}

impl Faults {
    fn resume(&mut self) {
        if let Some(Pause { end, clocks_stop: true }) = self.pause.take() {
            // The clocks have stopped for a shorter time than planned.
            self.stopped -= Clock::until(end);
        }
    }
}

impl Drop for ClockControl {
    fn drop(&mut self) {
        FAULTS.lock().remove(&self.0);
        RESUMED.notify_all();
    }
}
