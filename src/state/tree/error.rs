//! Errors of the tree.

use super::Value;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Reason why the tree refused a command. It is part of the replicated result, so it contains only data that
/// all members compute alike.
///
/// `key` is the node that caused the error. `index` is the tree's index after nodes have expired.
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
    /// The directory at `key` has the maximum depth, so it cannot have children.
    TooDeep { key: Key, index: Index },
}

impl TreeError {
    /// Replaces the index. A transaction that fails restores the index from before it.
    pub(super) fn with_index(mut self, now: Index) -> Self {
        match &mut self {
            Self::KeyNotFound { index, .. }
            | Self::CompareFailed { index, .. }
            | Self::NotAFile { index, .. }
            | Self::NotADirectory { index, .. }
            | Self::KeyExists { index, .. }
            | Self::RootReadOnly { index }
            | Self::DirectoryNotEmpty { index, .. }
            | Self::TooDeep { index, .. } => *index = now,
        }
        self
    }
}

/// Difference between a node and a condition, in etcd's form: `[expected != actual]`, the value before the
/// index.
///
/// Values are bytes: they need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mismatch {
    /// Expected and actual value.
    pub value: Option<(Value, Value)>,
    /// Expected and actual index.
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
