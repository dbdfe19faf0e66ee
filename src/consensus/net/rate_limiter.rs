//! Rate limiter (token bucket) for bulk messages.

use std::time::{Duration, Instant};

/// Limits the number of bytes sent per second. After an idle period, it allows a burst of a tenth of a
/// second's worth of bytes.
///
/// A message may be larger than a burst. It is sent at once, and the next one waits for longer.
#[derive(Debug)]
pub(super) struct RateLimiter {
    bytes_per_second: u64,
    /// The time at which all bytes so far would have been sent at exactly the allowed rate. The next message
    /// waits until then.
    spent_until: Option<Instant>,
}

/// While nothing is sent, the limiter saves up unused bandwidth for at most this long.
const BURST: Duration = Duration::from_millis(100);

impl RateLimiter {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, spent_until: None }
    }

    /// Charges `bytes` against the limit, and returns how long the caller must wait before sending them.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> Duration {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let from = self.spent_until.map_or(earliest, |until| until.max(earliest));
        let nanos = u128::from(bytes as u64) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(COST_MAX);
        self.spent_until = Some(from + cost);
        from.saturating_duration_since(now)
    }
}

/// The longest delay that a single message can cause. This cap prevents an `Instant` from overflowing if the
/// rate is very low.
const COST_MAX: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests need an instant to start from")]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_rate_holds_after_the_burst() {
        let start = Instant::now() + Duration::from_secs(1);
        let mut limiter = RateLimiter::new(1000);
        assert_eq!(limiter.take(100, start), Duration::ZERO);
        assert_eq!(limiter.take(50, start), Duration::ZERO);
        assert_eq!(limiter.take(10, start), 50 * MS);
        assert_eq!(limiter.take(10, start + 20 * MS), 40 * MS);
    }

    #[test]
    fn a_message_larger_than_a_burst_is_sent_and_delays_the_next() {
        let start = Instant::now() + Duration::from_secs(1);
        let mut limiter = RateLimiter::new(1000);
        assert_eq!(limiter.take(2100, start), Duration::ZERO);
        assert_eq!(limiter.take(1, start), 2000 * MS);
    }

    #[test]
    fn idle_time_saves_up_at_most_one_burst() {
        let start = Instant::now() + Duration::from_secs(1);
        let mut limiter = RateLimiter::new(1000);
        let later = start + Duration::from_secs(3600);
        limiter.take(1, start);
        assert_eq!(limiter.take(100, later), Duration::ZERO);
        assert_eq!(limiter.take(1, later), Duration::ZERO);
        assert_eq!(limiter.take(1, later), MS);
    }
}
