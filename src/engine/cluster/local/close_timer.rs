//! [`CloseTimer`]: how long a member that shuts down waits for its cluster. This file reads no clock.

use std::time::{Duration, Instant};

/// How long a member waits for the transfer of its leadership, for reads, and for the store's own writes.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);

/// The application's writes get at least this long, which covers a slow fsync.
const WRITE_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A write may have to wait one election timeout until the leader is missed, one for a split vote, and one until the
/// write is forwarded again.
const ELECTION_TIMEOUTS_PER_WRITE: u32 = 3;

/// Measures the time since the last completed write, so that a healthy member completes a queue of any length.
pub(crate) struct CloseTimer {
    silent_since: Instant,
    write_timeout: Duration,
}

impl CloseTimer {
    /// Returns how long the application's writes may be without progress, given the longest `election_timeout`.
    pub(crate) fn write_timeout(election_timeout: Duration) -> Duration {
        election_timeout.saturating_mul(ELECTION_TIMEOUTS_PER_WRITE).max(WRITE_TIMEOUT_MIN)
    }

    pub(crate) fn start(now: Instant, write_timeout: Duration) -> Self {
        Self { silent_since: now, write_timeout }
    }

    pub(crate) fn note_completed_write(&mut self, now: Instant) {
        self.silent_since = now;
    }

    /// Whether the member has to close, although it still waits for something.
    pub(crate) fn has_expired(&self, now: Instant, has_application_writes: impl FnOnce() -> bool) -> bool {
        let silence = now.saturating_duration_since(self.silent_since);
        silence >= TRANSFER_TIMEOUT && (silence >= self.write_timeout || !has_application_writes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Clock;

    #[test]
    fn only_the_writes_of_the_application_wait_for_an_election() {
        let start = Clock::instant();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        for (election_timeout, has_writes, limit) in
            [(600, true, 2_000), (1_000, true, 3_000), (1_000, false, 300)]
        {
            let write_timeout = CloseTimer::write_timeout(Duration::from_millis(election_timeout));
            let mut timer = CloseTimer::start(start, write_timeout);
            assert!(!timer.has_expired(at(limit - 1), || has_writes));
            assert!(timer.has_expired(at(limit), || has_writes));

            timer.note_completed_write(at(1));
            assert!(!timer.has_expired(at(limit), || has_writes));
        }
    }
}
