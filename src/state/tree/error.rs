//! Errors of the tree.

use super::Value;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// The reason why the tree refused a command. Every member must compute the same result for a command, so the
/// error contains nothing that is specific to one member.
///
/// In each variant, `key` names the node that caused the error. `index` is the tree's index when it refused
/// the command, which includes the expiries that ran just before.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are described above")]
pub enum TreeError {
    /// No node exists at `key`. This is the first missing node on the path.
    KeyNotFound { key: Key, index: Index },
    /// The node at `key` does not meet a condition.
    CompareFailed { key: Key, mismatch: Mismatch, current: Option<Node>, index: Index },
    /// The node at `key` is a directory, but a file is required.
    NotAFile { key: Key, index: Index },
    /// The node at `key` is a file, but a directory is required.
    NotADirectory { key: Key, index: Index },
    /// The node at `key` exists already.
    KeyExists { key: Key, index: Index },
    /// The root cannot be changed.
    RootReadOnly { index: Index },
    /// The directory at `key` has children.
    DirectoryNotEmpty { key: Key, index: Index },
    /// The directory at `key` is at the maximum depth, so no child can be created in it.
    TooDeep { key: Key, index: Index },
    /// The file at `key` has a value, which a put without one would erase.
    HasValue { key: Key, index: Index },
}

impl TreeError {
    /// Replaces the index in the error. A failed transaction uses this to report the index to which it rolled
    /// back.
    pub(super) fn with_index(mut self, new_index: Index) -> Self {
        match &mut self {
            Self::KeyNotFound { index, .. }
            | Self::CompareFailed { index, .. }
            | Self::NotAFile { index, .. }
            | Self::NotADirectory { index, .. }
            | Self::KeyExists { index, .. }
            | Self::RootReadOnly { index }
            | Self::DirectoryNotEmpty { index, .. }
            | Self::TooDeep { index, .. }
            | Self::HasValue { index, .. } => *index = new_index,
        }
        self
    }
}

/// How a node differs from what a condition expected. [`Mismatch::cause`] formats it as etcd does.
///
/// Values are bytes: they need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mismatch {
    /// The expected and the actual value, if the comparison of values failed.
    pub value: Option<(Value, Value)>,
    /// The expected and the actual index, if the comparison of indexes failed.
    pub index: Option<(Index, Index)>,
}

impl Mismatch {
    /// Returns the text that etcd gives as the cause, such as `[one != two] [7 != 8]`.
    #[must_use]
    pub fn cause(&self) -> Vec<u8> {
        let mut cause = Vec::new();
        if let Some((expected, actual)) = &self.value {
            cause.extend_from_slice(&[b"[", &*expected.0, b" != ", &*actual.0, b"]"].concat());
        }
        if let Some((expected, actual)) = self.index {
            let gap = if cause.is_empty() { "" } else { " " };
            cause.extend_from_slice(format!("{gap}[{expected} != {actual}]").as_bytes());
        }
        cause
    }
}
