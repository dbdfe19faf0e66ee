//! Writes of a lease, and the ways in which they fail.

use super::{CallId, Target, Time};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;

/// A request to write one key of a lease.
#[derive(Debug)]
pub(super) struct LeasePut {
    /// The call that receives the result, or `None` if no caller is waiting.
    pub(super) call: Option<CallId>,
    pub(super) target: Target,
    pub(super) value: Vec<u8>,
}

/// A put or renewal that was sent to the store, and whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct SentWrite {
    /// The key and value being written, or `None` if this write only renews existing keys.
    pub(super) put: Option<LeasePut>,
    /// The keys in this write last for at least the lease's TTL, counted from this time.
    pub(super) start: Time,
    /// The index of the latest change that this process had seen when the write was sent.
    pub(super) index: Index,
    /// True if the write resets every key of the lease to the full TTL.
    pub(super) renews_all: bool,
    /// True if a key of the lease was seen to change after the write was sent. If the store then refuses the
    /// write, its conditions were probably stale, so it is worth retrying.
    pub(super) is_outdated: bool,
    /// The newest put that was already queued when this write was sent. If the write times out, the queued
    /// puts up to this one fail with it.
    pub(super) last_waiting: Option<CallId>,
}

/// Classifies the error of a failed write by how the lease must react to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteFailure {
    /// A condition of this write has failed.
    Conflict,
    /// The store refused this write for a reason other than a failed condition. Other writes may succeed.
    Refused,
    /// The store temporarily accepts no writes. This write was definitely not applied.
    Unavailable,
    /// The outcome is unknown: the write may have been applied, or may still be. However, it will never be
    /// applied after a write that was submitted later.
    Unknown,
    /// The store will never accept writes again, for example because it was closed.
    Final,
}

impl WriteFailure {
    pub(super) fn of(error: &Error) -> Self {
        match (error, error.root_cause()) {
            (_, Error::Closed | Error::Stopped { .. } | Error::ReadOnly { .. } | Error::Forked) => {
                Self::Final
            }
            (Error::Unavailable { may_have_applied: true, .. }, _) => Self::Unknown,
            (Error::Unavailable { .. } | Error::Busy | Error::NotConnected { .. }, _) => Self::Unavailable,
            (Error::CompareFailed { .. }, _) => Self::Conflict,
            _ => Self::Refused,
        }
    }
}

impl LeasePut {
    /// Returns the key to write, or `None` for a sequential key, whose name is chosen by the store.
    pub(super) fn key(&self) -> Option<&Key> {
        match &self.target {
            Target::Key(key) => Some(key),
            Target::InOrder(_) => None,
        }
    }
}

impl SentWrite {
    /// Looks below `root` for the file that this write has created. Returns `None` if the file is not there,
    /// or if the write was only a renewal.
    pub(super) fn find<'a>(&self, root: &'a Node) -> Option<&'a Node> {
        let put = self.put.as_ref()?;
        let is_written = |node: &&Node| {
            node.created() > self.index
                && !node.is_dir()
                && node.deadline().is_some()
                && node.value() == put.value
        };

        let node = root.descendant(put.target.key())?;
        match put.target {
            Target::Key(_) => Some(node).filter(is_written),
            Target::InOrder(_) => node.children().find(is_written),
        }
    }
}
