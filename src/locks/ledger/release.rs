//! [`Release`]: the deletion of the keys of a lease.

use std::time::Duration;

use super::time::Timer;
use super::write::WriteFailure;
use super::{CallId, Now, Time, is_same_file};
use crate::base::node::Node;
use crate::error::Error;

/// How long to wait before retrying a failed deletion. This is long enough for a full write queue to drain.
/// It is kept short because the next waiter for a lock is blocked until the key is deleted.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Tracks the deletion of a released lease's keys. While the store is unavailable, the deletion is retried
/// until the keys would have expired anyway.
#[derive(Debug)]
pub(super) struct Release {
    /// The nodes to delete, in order. The key of a lock is followed by the directories created for that lock.
    pub(super) nodes: Vec<Node>,
    /// The number of deletions that were sent to the store and have not been answered yet.
    pub(super) deletions: usize,
    /// The first error from deleting a key. It is returned to the caller without waiting for retries.
    pub(super) error: Option<Error>,
    /// The calls that wait for the release to finish.
    pub(super) calls: Vec<CallId>,
    /// True once nothing refers to the lease any more, so its state can be discarded after the release.
    pub(super) is_forgotten: bool,
    /// Ends one TTL after the release. Retries stop then, because the keys expire by themselves.
    expiry: Timer,
    retry: Option<Timer>,
}

impl Release {
    pub(super) fn new(now: Time, ttl: Duration) -> Self {
        Self {
            nodes: Vec::new(),
            deletions: 0,
            error: None,
            calls: Vec::new(),
            is_forgotten: false,
            expiry: Timer::new(now, ttl),
            retry: None,
        }
    }

    /// Records the result of one deletion, and schedules a retry if that could help. `error` is `None` on
    /// success.
    pub(super) fn record_answer(&mut self, now: Time, error: Option<&Error>) {
        self.deletions -= 1;

        let pause = match error {
            // The deletion may have used a stale index, because a mirror does not see renewals. If the file
            // is still ours, retry immediately with the index that the error reports.
            Some(Error::CompareFailed { current: Some(current), .. }) if !current.is_dir() => {
                let Some(known) = self.nodes.iter_mut().find(|known| is_same_file(known, current)) else {
                    return;
                };
                *known = current.clone();
                Duration::ZERO
            }
            Some(error)
                if matches!(WriteFailure::of(error), WriteFailure::Unavailable | WriteFailure::Unknown) =>
            {
                RETRY_INTERVAL
            }
            _ => return,
        };

        if !self.expiry.left(now).is_zero() {
            self.retry = Some(Timer::new(now, pause));
        }
    }

    /// Returns the time until the deletions are retried. Returns `None` if no retry is needed, or if some
    /// deletions of the previous attempt are still unanswered.
    pub(super) fn time_left(&self, now: Time) -> Option<Duration> {
        if self.deletions > 0 {
            return None;
        }
        self.retry.map(|retry| retry.left(now))
    }

    /// If a retry is due, clears its timer and returns the nodes that still exist and must be deleted again.
    /// Otherwise returns an empty list.
    pub(super) fn take_due(&mut self, now: &Now) -> Vec<Node> {
        if self.time_left(now.time) != Some(Duration::ZERO) {
            return Vec::new();
        }
        self.retry = None;

        let newest = |known: &Node| {
            let found = now.root.descendant(known.key()).filter(|found| is_same_file(found, known))?;
            Some(std::cmp::max_by_key(known, found, |node| node.modified()).without_children())
        };
        self.nodes.iter().filter_map(newest).collect()
    }
}
