//! Keeps the requests of concurrent callers together, so that their writes share one fsync.
//!
//! Callers that receive their results at the same time tend to make their next requests at the same time too,
//! but their threads wake one by one. If the first request were sent at once, the cluster would replicate it
//! alone, and all other requests would have to wait for that round. So the mirror gives the other callers a
//! moment to return. A sole caller that makes one request at a time never waits.

use std::time::Duration;

/// Time allowed for each caller to wake up and make its next request.
const WAIT_PER_CALLER: Duration = Duration::from_micros(30);

/// Limit on the total wait. It is about the time of one replicated write, which is all that waiting can save.
const WAIT_MAX: Duration = Duration::from_micros(500);

/// The requests that a mirror expects soon, because their callers have just received results.
#[derive(Default)]
pub(super) struct NextBatch {
    missing_requests: usize,
    /// When the mirror stops waiting for the missing requests, measured from its start.
    deadline: Duration,
}

impl NextBatch {
    /// Records that `count` callers are about to receive their results.
    pub(super) fn expect(&mut self, now: Duration, count: usize) {
        // Further results do not extend a wait. Otherwise a stream of results could delay a request
        // indefinitely.
        if self.held_until(now).is_none() {
            let callers = u32::try_from(count).unwrap_or(u32::MAX);
            self.deadline = now + WAIT_PER_CALLER.saturating_mul(callers).min(WAIT_MAX);
            self.missing_requests = 0;
        }
        self.missing_requests += count;
    }

    /// Records that a caller has made a request.
    pub(super) fn add_request(&mut self) {
        self.missing_requests = self.missing_requests.saturating_sub(1);
    }

    /// Returns the time until which requests should be held back, or `None` if they should be sent now.
    pub(super) fn held_until(&self, now: Duration) -> Option<Duration> {
        if self.missing_requests > 0 && now < self.deadline { Some(self.deadline) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    #[test]
    fn requests_are_sent_as_soon_as_the_last_caller_has_returned() {
        for callers in [1, 2, 16] {
            let mut batch = NextBatch::default();
            batch.expect(START, callers);
            for _ in 0..callers {
                assert!(batch.held_until(START).is_some());
                batch.add_request();
            }
            assert_eq!(batch.held_until(START), None);
        }
    }

    #[test]
    fn callers_that_do_not_return_cause_one_limited_wait() {
        let mut batch = NextBatch::default();
        batch.expect(START, 1_000);
        assert_eq!(batch.held_until(START), Some(WAIT_MAX));
        assert_eq!(batch.held_until(WAIT_MAX), None);

        batch.expect(WAIT_MAX, 1);
        batch.add_request();
        assert_eq!(batch.held_until(WAIT_MAX), None);
    }

    #[test]
    fn further_results_do_not_extend_the_wait() {
        let mut batch = NextBatch::default();
        batch.expect(START, 2);
        batch.expect(WAIT_PER_CALLER, 16);
        assert_eq!(batch.held_until(WAIT_PER_CALLER), Some(2 * WAIT_PER_CALLER));
    }
}
