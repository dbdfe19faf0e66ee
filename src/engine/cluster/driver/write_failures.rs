//! Fails a member's health check while its writes fail.
//!
//! Writes can time out although no disk stalls and the leader confirms reads: disks or links may be merely slow,
//! or the leader may keep pausing. One rule covers all causes: **a member is unhealthy if a write has timed out
//! within the last `request_timeout`, and none has succeeded since.** That is long enough for the caller's retry
//! to fail too. The limit lets a member recover although a load balancer sends it no more writes.
//!
//! A refusal for a full log counts in the same way. A full leader stops refusing whenever it expects to be replaced,
//! so beside a voter that comes and goes, the current state alone would often look healthy.

use std::time::Duration;

/// The writes that have failed since the last success. All times are readings of the monotonic clock.
pub(super) struct WriteFailures {
    request_timeout: Duration,
    /// When and why the last write timed out.
    timeout: Option<(Duration, String)>,
    /// When and why the last write was refused for a full log.
    refusal: Option<(Duration, String)>,
}

impl WriteFailures {
    pub(super) fn new(request_timeout: Duration) -> Self {
        Self { request_timeout, timeout: None, refusal: None }
    }

    /// Notes that a write has not finished in the `time_given` to it. Less than half of `request_timeout` does not
    /// count, or one impatient caller could take a working member out of service.
    pub(super) fn note_timeout(&mut self, now: Duration, time_given: Duration, why: String) {
        if time_given >= self.request_timeout / 2 {
            self.timeout = Some((now, why));
        }
    }

    pub(super) fn note_refusal(&mut self, now: Duration, why: String) {
        self.refusal = Some((now, why));
    }

    pub(super) fn note_success(&mut self) {
        self.timeout = None;
        self.refusal = None;
    }

    pub(super) fn why_timed_out(&self, now: Duration) -> Option<String> {
        self.if_recent(self.timeout.as_ref()?, now)
    }

    pub(super) fn why_refused(&self, now: Duration) -> Option<String> {
        self.if_recent(self.refusal.as_ref()?, now)
    }

    fn if_recent(&self, (failed_at, why): &(Duration, String), now: Duration) -> Option<String> {
        if now.saturating_sub(*failed_at) <= self.request_timeout { Some(why.clone()) } else { None }
    }
}
