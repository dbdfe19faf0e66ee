//! [`Release`]: the deletion of the keys of a lease.

use std::time::Duration;

use super::time::Timer;
use super::write::Failure;
use super::{CallId, Now, Time, is_same_file};
use crate::base::node::Node;
use crate::error::Error;

/// Interval between tries of a deletion. A full queue drains in less, and the next contender waits meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Deletion of the keys of a lease. It is repeated while the store is unavailable, until the keys have expired.
#[derive(Debug)]
pub(super) struct Release {
    /// Files to delete, and after each contender its directories.
    pub(super) nodes: Vec<Node>,
    /// Number of deletions without an answer.
    pub(super) deletions: usize,
    /// First error of a deletion. Callers do not wait for another try.
    pub(super) error: Option<Error>,
    pub(super) calls: Vec<CallId>,
    pub(super) is_forgotten: bool,
    expiry: Timer,
    retry: Option<Timer>,
}

impl Release {
    pub(super) fn new(now: Time, ttl: Duration) -> Self {
        let (nodes, calls, expiry) = (Vec::new(), Vec::new(), Timer::new(now, ttl));
        Self { nodes, deletions: 0, error: None, calls, is_forgotten: false, expiry, retry: None }
    }

    /// Records the answer of one deletion.
    pub(super) fn answer(&mut self, now: Time, error: Option<&Error>) {
        self.deletions -= 1;
        let pause = match error {
            // The key was renewed, which the tree of a mirror does not show.
            Some(Error::CompareFailed { current: Some(current), .. }) if !current.is_dir() => {
                let Some(known) = self.nodes.iter_mut().find(|known| is_same_file(known, current)) else {
                    return;
                };
                *known = current.clone();
                Duration::ZERO
            }
            Some(error) if matches!(Failure::of(error), Failure::Unavailable | Failure::Unknown) => {
                RETRY_INTERVAL
            }
            _ => return,
        };
        if !self.expiry.left(now).is_zero() {
            self.retry = Some(Timer::new(now, pause));
        }
    }

    /// Time until the next try, if one is needed and the last one is over.
    pub(super) fn time_left(&self, now: Time) -> Option<Duration> {
        self.retry.filter(|_| self.deletions == 0).map(|retry| retry.left(now))
    }

    /// Returns the nodes that are still there, if the next try is due.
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
