//! The decisions that a [`Session`] makes because time has passed: failing requests that have timed out,
//! leaving a member that has stalled, and asking again for a fence. Start with [`Session::tick`].

use std::time::Duration;

use super::{Alternative, Session};
use crate::engine::mirror::client::search::ConnectError;
use crate::error::Error;

/// After a connection breaks, the mirror asks its next member to make the cluster reject the unanswered
/// writes (a fence). If that fails, the mirror reconnects to ask again, but only once the current
/// connection is this old.
const FENCE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl<T> Session<T> {
    /// Does the work that depends on time: fails requests that have timed out, and leaves the member if it
    /// has stopped making progress.
    ///
    /// Returns when this method or [`Session::next_attempt`] should be called next, or `None` if nothing is
    /// scheduled. Any other call to the session can move that time earlier.
    pub fn tick(&mut self, now: Duration) -> Option<Duration> {
        self.requests.expire(now, || match &self.link {
            Some(link) if link.is_ready && link.has_leader => Error::TimedOut,
            Some(link) if link.is_ready => Error::NoLeader,
            _ => self.search.error(),
        });
        self.judge_member(now);
        self.send(now);
        self.retry_fence(now);
        self.next_tick(now)
    }

    /// Escalates while the connected member makes no progress: first sends it a test read, then probes the
    /// other members, and finally disconnects. [`Progress`] decides when each step is due.
    ///
    /// [`Progress`]: super::Progress
    fn judge_member(&mut self, now: Duration) {
        if self.link.as_mut().is_some_and(|link| link.progress.advance(now)) {
            self.send_check(now);
        }

        // Search for another member for as long as the current one seems to have stalled.
        let Some(link) = &mut self.link else { return };
        if !link.progress.is_doubted() {
            link.alternative = Alternative::NotNeeded;
            self.search.cancel();
        } else if link.alternative == Alternative::NotNeeded {
            link.alternative = Alternative::Wanted;
            // Start trying the other addresses afresh. But if this connection never delivered the initial
            // data, keep the earlier failure counts, so that the connection timeouts keep growing.
            if link.is_ready {
                self.search.restart_beside(now, &link.address);
            }
        }

        // Once the member has completed no request for too long, leave it if it does not even send
        // heartbeats, or if another member is known to work.
        if !link.progress.is_overdue() || !link.progress.is_listening() {
            return;
        }
        let (found, may_move) = match &link.alternative {
            Alternative::Found { address, move_at } => (Some(address.clone()), *move_at <= now),
            Alternative::NotNeeded | Alternative::Wanted => (None, false),
        };
        let why = if link.progress.is_silent(now) {
            "it has fallen silent"
        } else if !may_move {
            return;
        } else if link.has_leader {
            "it completes no requests"
        } else {
            "it has no leader"
        };
        self.disconnect(now, ConnectError::Transient(why.to_owned()), false, found.as_ref());
    }

    /// Asks the connected member for a linearizable read, to test whether it still works.
    pub(super) fn send_check(&mut self, now: Duration) {
        let log_time = self.log_time(now);
        // Send no test read while waiting for the initial copy of the data. A member sends such copies to
        // mirrors with pending requests first, so the read would let this mirror jump the queue.
        if let Some(link) = &mut self.link
            && link.is_ready
        {
            self.requests.send_check(log_time, &mut link.outbox);
        }
    }

    /// New writes are held back while unanswered writes of the previous connection could still be applied.
    /// The member normally ends that wait by making the cluster reject the old writes (a [`Fence`]). If it
    /// could not, for example during an election, this reconnects to ask again.
    ///
    /// Reconnecting is necessary because a fence can only be requested in `Hello`. Without one, the new
    /// writes would have to wait for a whole `request_timeout`.
    ///
    /// [`Fence`]: super::Fence
    fn retry_fence(&mut self, now: Duration) {
        if let Some(link) = &self.link
            && self.requests.has_held()
            && now >= link.opened_at + FENCE_RETRY_INTERVAL
            && link.progress.is_idle()
            && link.progress.is_listening()
        {
            let error = ConnectError::Transient(
                "it could not cancel the writes of the previous connection".to_owned(),
            );
            let address = link.address.clone();
            self.disconnect(now, error, false, Some(&address));
        }
    }

    fn next_tick(&self, now: Duration) -> Option<Duration> {
        let mut next = None;
        if self.is_searching() {
            next = self.search.next_start_at(self.urgency(now));
        }
        let mut wake_at = |time: Duration| {
            if time > now && next.is_none_or(|next| time < next) {
                next = Some(time);
            }
        };
        if let Some(expiry) = self.requests.next_expiry {
            wake_at(expiry);
        }
        if let Some(link) = &self.link {
            wake_at(link.progress.next_step_at());
            if let Alternative::Found { move_at, .. } = link.alternative {
                wake_at(move_at);
            }
            if let Some(fence) = self.fence {
                wake_at(now + fence.until.since(self.log_time(now)));
                wake_at(link.opened_at + FENCE_RETRY_INTERVAL);
            }
        }
        next
    }
}
