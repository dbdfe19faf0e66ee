//! [`Presence`]: what has become of the key of a registration.

use super::{is_same_file, operations};
use crate::base::node::Node;
use crate::state::tree::{Check, Expect, Value};

/// What is at the key of a registration. None of these states is final, so a registration outlasts whatever
/// happens to its key. Other leases give up a key that has changed, so theirs are always `Present`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The node that the registration has written.
    Present,
    /// Nothing, so the registration writes its key again.
    Missing,
    /// An earlier file with this value, which a restore has brought back. The registration replaces it again.
    RolledBack(Vec<u8>),
    /// A node that another client has written. The registration waits until it is gone.
    Taken,
}

impl Presence {
    /// Compares the node that a registration has `written` with the one that is `found` at its key later.
    pub(super) fn of(written: &Node, found: Option<&Node>) -> Self {
        match found {
            None => Self::Missing,
            Some(node) if is_same_file(node, written) => Self::Present,
            Some(node) if !node.is_dir() && node.created() < written.created() => {
                Self::RolledBack(node.value().to_vec())
            }
            Some(_) => Self::Taken,
        }
    }

    /// Returns the check that keeps a new put of the key of `written` from overwriting another client's write.
    pub(super) fn check(&self, written: &Node) -> Check {
        let expect = match self {
            Self::Present => return operations::unchanged(written),
            Self::Missing | Self::Taken => Expect::Absent,
            // The index is of no use here, because a mirror would not see a renewal that changes it.
            Self::RolledBack(value) => Expect::Value(Value::new(value.as_slice())),
        };
        Check { key: written.key().clone(), expect }
    }
}
