//! Deadlines of requests: from log time to the time that is left. This file reads no clock.
//!
//! The log time of a member can go back. After a pause it reads old heartbeats of its leader, and the write of a mirror
//! that has long left seems to have time. The write could then outlast its fence. So each connection also counts by the
//! monotonic clock, from the log times that it has seen.

use std::time::Duration;

use crate::base::model::ids::{Timestamp, millis};

/// Maximum time of a request. It keeps instants from overflowing.
const TIME_LEFT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Reading of the member's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// Monotonic clock: the time since the connection began.
    pub(super) running: Duration,
    pub(super) log_time: Timestamp,
}

/// Clock of a connection that never goes back.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// Log time at which the connection began, by the reading that was furthest ahead.
    began: Timestamp,
}

impl Deadlines {
    /// Records a reading. Call this for each log time that the mirror gets.
    pub(super) fn observe(&mut self, reading: Reading) {
        self.began =
            self.began.max(Timestamp::new(reading.log_time.get().saturating_sub(millis(reading.running))));
    }

    /// Returns the time until `deadline`; zero if it has passed.
    ///
    /// Returns `None` if log time has gone back by more than half of that time. The connection has to end then: if
    /// log time is right, all its requests would be short of time.
    pub(super) fn time_left(&mut self, deadline: Timestamp, reading: Reading) -> Option<Duration> {
        self.observe(reading);
        let left = deadline.since(self.began.after(reading.running));
        (left >= deadline.since(reading.log_time) / 2).then_some(left.min(TIME_LEFT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reading(running_ms: u64, log_time: u64) -> Reading {
        Reading { running: Duration::from_millis(running_ms), log_time: Timestamp::new(log_time) }
    }

    #[test]
    fn old_heartbeats_give_a_request_no_new_time() {
        let mut deadlines = Deadlines::default();
        deadlines.observe(reading(0, 50_000));
        let mut left =
            |reading| deadlines.time_left(Timestamp::new(55_000), reading).map(|left| left.as_millis());
        assert_eq!(left(reading(1_000, 51_000)), Some(4_000));
        assert_eq!(left(reading(1_000, 50_900)), Some(4_000));
        assert_eq!(left(reading(60_000, 51_000)), None);
        assert_eq!(left(reading(60_000, 110_000)), Some(0));
    }

    proptest! {
        /// A mirror computes a deadline from a log time that it got. However log time moves afterwards, the request
        /// ends no later than by the mirror's own clock.
        #[test]
        fn a_request_never_outlasts_the_timeout_of_its_mirror(
            steps in prop::collection::vec((0_u64..3_000, 90_000_u64..110_000), 2..8),
            timeout in 0_u64..10_000,
        ) {
            let (mut deadlines, mut running) = (Deadlines::default(), steps[0].0);
            let (deadline, end) = (Timestamp::new(steps[0].1 + timeout), running + timeout);
            deadlines.observe(reading(running, steps[0].1));
            for &(pause, log_time) in &steps[1..] {
                running += pause;
                let left = deadlines.time_left(deadline, reading(running, log_time)).unwrap_or_default();
                prop_assert!(left <= Duration::from_millis(end.saturating_sub(running)));
                prop_assert!(left <= deadline.since(Timestamp::new(log_time)));
            }
        }
    }
}
