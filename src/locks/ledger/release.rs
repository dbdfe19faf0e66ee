//! [`Release`]: the deletion of the keys of a lease.

use std::collections::BTreeSet;
use std::time::Duration;

use super::time::Timer;
use super::write::WriteFailure;
use super::{CallId, Now, Time, is_same_file};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;

/// How long to wait before retrying a failed deletion. This is long enough for a full write queue to drain.
/// It is kept short because the next waiter for a lock is blocked until the key is deleted.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Tracks the deletion of a released lease's keys. It is retried for as long as the store is unavailable,
/// because keys can outlast their TTL in an outage.
#[derive(Debug, Default)]
pub(super) struct Release {
    /// The nodes to delete, in order. The key of a lock is followed by the directories created for that lock.
    pub(super) nodes: Vec<Node>,
    /// The keys and values that puts with an unknown outcome may have written.
    pub(super) unconfirmed: BTreeSet<(Key, Vec<u8>)>,
    /// The number of deletions that were sent to the store and have not been answered yet.
    pub(super) deletions: usize,
    /// The first error from deleting a key. It is returned to the caller without waiting for retries.
    pub(super) error: Option<Error>,
    /// The calls that wait for the release to finish.
    pub(super) calls: Vec<CallId>,
    /// True once nothing refers to the lease any more, so its state can be discarded after the release.
    pub(super) is_forgotten: bool,
    retry: Option<Timer>,
}

impl Release {
    /// Records the result of one deletion, and schedules a retry if that could help. `error` is `None` on
    /// success.
    pub(super) fn record_answer(&mut self, now: &Now, error: Option<&Error>) {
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
            Some(Error::Stopped { .. }) if now.is_mirror => RETRY_INTERVAL,
            _ => return,
        };

        self.retry = Some(Timer::new(now.time, pause));
    }

    pub(super) fn will_retry(&self) -> bool {
        self.retry.is_some()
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
    pub(super) fn take_due(&mut self, now: &Now) -> Option<Vec<Node>> {
        if self.time_left(now.time) != Some(Duration::ZERO) {
            return None;
        }
        self.retry = None;

        let newest = |known: &Node| {
            let found = now.root.descendant(known.key()).filter(|found| is_same_file(found, known))?;
            Some(std::cmp::max_by_key(known, found, |node| node.modified()).without_children())
        };
        Some(self.nodes.iter().filter_map(newest).collect())
    }
}
