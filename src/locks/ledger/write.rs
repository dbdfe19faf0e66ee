//! Writes of a lease, and the ways in which they fail.

use super::{CallId, Target, Time};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;

/// Key that a lease is to write.
#[derive(Debug)]
pub(super) struct Put {
    /// `None` if no caller waits.
    pub(super) call: Option<CallId>,
    pub(super) target: Target,
    pub(super) value: Vec<u8>,
}

/// Write that was sent.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) put: Option<Put>,
    /// Time from which the TTLs in it count.
    pub(super) start: Time,
    /// Index of the local tree when it was sent.
    pub(super) index: Index,
    /// Whether it gives all keys of the lease a whole TTL.
    pub(super) renews_all: bool,
    /// Whether a key was seen to change since it was sent. That explains a refusal.
    pub(super) is_outdated: bool,
    /// Last call that was waiting when it was sent.
    pub(super) last_waiting: Option<CallId>,
}

/// Meaning of a write's error for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// A condition of this write has failed.
    Conflict,
    /// The store has refused this write for another reason, and may accept another one.
    Refused,
    /// The store takes no writes at the moment, and has not applied this one.
    Unavailable,
    /// The write may have been applied, or may still be: but not after a later write.
    Unknown,
    /// The store takes no writes any more.
    Final,
}

impl Failure {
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

impl Put {
    /// Key that it writes, unless it creates one in order.
    pub(super) fn key(&self) -> Option<&Key> {
        match &self.target {
            Target::Key(key) => Some(key),
            Target::InOrder(_) => None,
        }
    }
}

impl Write {
    /// Returns the node that its put has written, if the tree has it.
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
