//! Measures the age of a lease with both the monotonic clock and the wall clock.
//!
//! Either clock can understate how much time has passed, which would make an expired lease look valid. So the
//! clock that has advanced further is the one that counts.

use std::time::Duration;

use crate::base::model::ids::Timestamp;

/// A moment in time, read from both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Time {
    /// The monotonic clock, measured from an arbitrary starting point. It stops while the machine is
    /// suspended.
    pub monotonic: Duration,
    /// Wall clock. It can be set back.
    pub wall: Timestamp,
}

impl Time {
    /// Returns the time elapsed since `earlier`, according to whichever of the two clocks has advanced
    /// further.
    fn since(self, earlier: Self) -> Duration {
        self.monotonic.saturating_sub(earlier.monotonic).max(self.wall.since(earlier.wall))
    }
}

/// A countdown that ends as soon as its period has elapsed on either the monotonic or the wall clock. The
/// default timer has already ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timer {
    start: Time,
    period: Duration,
}

impl Timer {
    pub(super) fn new(start: Time, period: Duration) -> Self {
        Self { start, period }
    }

    pub(super) fn left(self, now: Time) -> Duration {
        self.period.saturating_sub(now.since(self.start))
    }
}
