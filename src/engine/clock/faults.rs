//! Injects clock faults in tests. A test can set a member's wall clock ahead, or freeze the member with or
//! without stopping its clocks.
//!
//! Every thread of a member reads the clock before it writes, renews a lease or handles a tick. Blocking
//! those reads is therefore enough to freeze the member.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Clock;
use crate::base::model::ids::{Timestamp, millis};

/// The injected clock faults of all members, keyed by the number in [`ClockFaults`]. They are stored
/// globally, so that all copies of a member's clock see the same faults.
static FAULTS: Mutex<BTreeMap<u64, Faults>> = Mutex::new(BTreeMap::new());

/// Wakes the threads of a frozen member when a test resumes it early.
static RESUMED: Condvar = Condvar::new();

#[derive(Debug, Default)]
struct Faults {
    /// Time by which the wall clock is ahead.
    ahead: Duration,
    /// The total time for which the wall clock and the monotonic clock have been stopped. It is subtracted
    /// from their readings.
    stopped: Duration,
    pause: Option<Pause>,
}

/// A period during which a test keeps a member frozen.
#[derive(Clone, Copy, Debug)]
struct Pause {
    end: Instant,
    clocks_stop: bool,
}

/// A copyable handle through which a member's clock looks up the faults that a test has injected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockFaults(Option<u64>);

impl ClockFaults {
    /// No faults, for a store whose clocks are not controlled by a test.
    pub(crate) const NONE: Self = Self(None);

    /// Calls `clock` to read the monotonic clock, and applies the injected faults to the result.
    pub(crate) fn instant(self, clock: fn() -> Instant) -> Instant {
        let (_, stopped) = self.offsets();
        clock() - stopped
    }

    /// Calls `clock` to read the wall clock, and applies the injected faults to the result.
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
            if clocks_stop {
                faults.stopped += Clock::until(end);
            }
            faults.pause = Some(Pause { end, clocks_stop });
        });
    }

    /// Unfreezes the member, if it is frozen.
    pub(crate) fn resume(&self) {
        self.change(Faults::resume);
    }
}

impl Faults {
    fn resume(&mut self) {
        if let Some(Pause { end, clocks_stop: true }) = self.pause.take() {
            // The test ends a freeze early. `stopped` is the total time for which the clocks stood still, and
            // `freeze` added the whole planned pause to it in advance. Subtract the part that has not
            // elapsed.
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
