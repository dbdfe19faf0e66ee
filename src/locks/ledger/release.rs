//! [`Release`]: the deletion of the keys of a lease.

use std::time::Duration;

use super::time::Timer;
use super::write::Failure;
use super::{CallId, Now, Time};
use crate::error::Error;
use crate::node::Node;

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
        let may_succeed = matches!(error.map(Failure::of), Some(Failure::Unavailable | Failure::Unknown));
        if may_succeed && !self.expiry.left(now).is_zero() {
            self.retry = Some(Timer::new(now, RETRY_INTERVAL));
        }
    }

    /// Time until the next try, if one is needed and the last one is over.
    pub(super) fn time_left(&self, now: Time) -> Option<Duration> {
        self.retry.filter(|_| self.deletions == 0).map(|retry| retry.left(now))
    }

    /// Returns the nodes that are still there, if the next try is due.
    pub(super) fn take_due<'a>(&mut self, now: &'a Now) -> Vec<&'a Node> {
        if self.time_left(now.time) != Some(Duration::ZERO) {
            return Vec::new();
        }
        self.retry = None;
        let find = |old: &Node| {
            let is_same = |node: &&Node| node.created() == old.created() && node.value() == old.value();
            now.root.descendant(old.key()).filter(is_same)
        };
        self.nodes.iter().filter_map(find).collect()
    }
}
