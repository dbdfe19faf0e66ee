//! Fails a member's health check while its writes time out.
//!
//! Writes can time out although no disk stalls and the leader confirms reads: disks or links may be merely slow,
//! or the leader may keep pausing. One rule covers all causes: **a member is unhealthy if a write has timed out
//! within the last `request_timeout`, and none has succeeded since.** That is long enough for the caller's retry
//! to fail too. The limit lets a member recover although a load balancer sends it no more writes.

use std::time::Duration;

/// The last write that has timed out. All times are readings of the monotonic clock.
pub(super) struct WriteTimeouts {
    request_timeout: Duration,
    /// When and why the write timed out. `None` once another write has succeeded.
    last: Option<(Duration, String)>,
}

impl WriteTimeouts {
    pub(super) fn new(request_timeout: Duration) -> Self {
        Self { request_timeout, last: None }
    }

    /// Notes that a write has not finished in the `time_given` to it. Less than half of `request_timeout` does not
    /// count, or one impatient caller could take a working member out of service.
    pub(super) fn note_timeout(&mut self, now: Duration, time_given: Duration, why: String) {
        if time_given >= self.request_timeout / 2 {
            self.last = Some((now, why));
        }
    }

    pub(super) fn note_success(&mut self) {
        self.last = None;
    }

    pub(super) fn why_unhealthy(&self, now: Duration) -> Option<String> {
        let (timed_out_at, why) = self.last.as_ref()?;
        if now.saturating_sub(*timed_out_at) <= self.request_timeout { Some(why.clone()) } else { None }
    }
}
