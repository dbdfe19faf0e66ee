//! Time of a lease, by two clocks.

use std::time::Duration;

use crate::base::model::ids::Timestamp;

/// Reading of both clocks of a machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Time {
    /// Monotonic clock, from any origin. It stops while the machine is suspended.
    pub running: Duration,
    /// Wall clock. It can be set back.
    pub wall: Timestamp,
}

impl Time {
    /// Time since `earlier`, by the clock that shows more.
    pub(super) fn since(self, earlier: Self) -> Duration {
        self.running.saturating_sub(earlier.running).max(self.wall.since(earlier.wall))
    }
}

/// Period that is over when one of the clocks says so.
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
