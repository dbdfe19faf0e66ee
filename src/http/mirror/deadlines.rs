//! Converts the deadline of a mirror's request into the time that remains. The caller reads the clocks.
//!
//! A mirror states deadlines in *log time*, the cluster-wide clock that members learn from their leader. On a
//! member, that clock can jump backwards: after a pause, the member processes stale heartbeats. A write from
//! a mirror that disconnected long ago would then appear to have time left, and could be applied after the
//! fence that should block it has expired.
//!
//! To prevent this, each connection remembers the log times it has seen, and advances them with the monotonic
//! clock.

use std::time::Duration;

use crate::base::model::ids::{Timestamp, millis};

/// Upper limit on the time that a request is given, so that adding it to an `Instant` cannot overflow.
const TIME_LEFT_MAX: Duration = Duration::from_secs(24 * 3600);

/// The member's monotonic clock and the cluster's clock (log time), read at the same moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    /// Monotonic clock: the time since the connection began.
    pub(super) running: Duration,
    pub(super) log_time: Timestamp,
}

/// A connection's own estimate of log time, which never moves backwards.
#[derive(Debug, Default)]
pub(super) struct ConnectionClock {
    /// The log time at which the connection began. Each clock reading gives an estimate of that moment, and
    /// the highest estimate is kept.
    began: Timestamp,
}

impl ConnectionClock {
    /// Advances this clock if `reading` is ahead of it. Call this for every log time that is sent to the
    /// mirror, because the mirror computes its deadlines from those times.
    pub(super) fn observe(&mut self, reading: ClockReading) {
        let began_ms = reading.log_time.get().saturating_sub(millis(reading.running));
        self.began = self.began.max(Timestamp::new(began_ms));
    }

    /// Returns the time until the `deadline` of a mirror's request by this clock, or zero if it has passed.
    ///
    /// Returns `None` if the member's estimate, `reading.log_time`, lags behind by more than that time, and
    /// by more than `tolerance`. The caller must then close the connection, because if the member is right,
    /// every later request would be cut short too.
    pub(super) fn time_left(
        &mut self,
        deadline: Timestamp,
        reading: ClockReading,
        tolerance: Duration,
    ) -> Option<Duration> {
        self.observe(reading);
        let now = self.began.after(reading.running);
        let left = deadline.since(now);
        if now.since(reading.log_time) > left.max(tolerance) {
            return None;
        }
        Some(left.min(TIME_LEFT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reading(running_ms: u64, log_time: u64) -> ClockReading {
        ClockReading { running: Duration::from_millis(running_ms), log_time: Timestamp::new(log_time) }
    }

    #[test]
    fn stale_heartbeats_do_not_extend_a_deadline() {
        let mut deadlines = ConnectionClock::default();
        deadlines.observe(reading(0, 50_000));
        let (deadline, tolerance) = (Timestamp::new(55_000), Duration::from_secs(1));
        let mut left = |reading| Some(deadlines.time_left(deadline, reading, tolerance)?.as_millis());
        assert_eq!(left(reading(1_000, 51_000)), Some(4_000));
        assert_eq!(left(reading(1_000, 49_000)), Some(4_000));
        assert_eq!(left(reading(5_000, 54_999)), Some(0), "a late request is no jump of the clock");
        assert_eq!(left(reading(60_000, 51_000)), None);
        assert_eq!(left(reading(60_000, 110_000)), Some(0));
    }

    proptest! {
        /// A mirror computes a deadline from a log time that it received. However the log time moves
        /// afterwards, the member must not give the request more time than the mirror's own clock does.
        #[test]
        fn a_request_never_outlasts_the_timeout_of_its_mirror(
            steps in prop::collection::vec((0_u64..3_000, 90_000_u64..110_000), 2..8),
            timeout in 0_u64..10_000,
        ) {
            let mut deadlines = ConnectionClock::default();
            let mut running = steps[0].0;
            let deadline = Timestamp::new(steps[0].1 + timeout);
            let end = running + timeout;
            deadlines.observe(reading(running, steps[0].1));
            for &(pause, log_time) in &steps[1..] {
                running += pause;
                let left = deadlines.time_left(deadline, reading(running, log_time), Duration::MAX).unwrap();
                prop_assert!(left <= Duration::from_millis(end.saturating_sub(running)));
                prop_assert!(left <= deadline.since(Timestamp::new(log_time)));
            }
        }
    }
}
