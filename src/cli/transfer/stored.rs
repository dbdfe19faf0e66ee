//! The keys that a store currently contains, in the same form for a server and for a data directory.

use super::document::name;
use crate::base::model::ids::Timestamp;
use crate::base::node;
use crate::base::node::unrecorded::{is_contender, is_renewed};
use crate::cli::client;
use crate::compat::key_encoding;

/// A key as it was read from the store, together with all keys below it.
#[derive(Clone, Debug)]
pub(crate) struct StoredNode {
    pub(crate) key: String,
    /// True if the stored key is not valid UTF-8. In that case, `key` contains U+FFFD in place of the invalid
    /// bytes, and cannot be used in requests.
    pub(crate) is_key_lossy: bool,
    pub(crate) content: StoredContent,
    /// Index of the change that created the key.
    pub(crate) created: u64,
    /// Index of the last change.
    pub(crate) modified: u64,
    /// Remaining TTL in seconds, rounded up; `None` for a key without one.
    pub(crate) ttl: Option<u64>,
    /// Whether the key belongs to a lease of etcd's v3 API.
    pub(crate) has_lease: bool,
}

/// The value of a stored key, or its children if it is a directory.
#[derive(Clone, Debug)]
pub(crate) enum StoredContent {
    Directory(Vec<StoredNode>),
    Value(Vec<u8>),
    /// A value that is not valid UTF-8 and was read from a server. The server's response contains U+FFFD in
    /// place of the invalid bytes, so the original value is unknown.
    Lossy(String),
}

impl From<client::ResponseNode> for StoredNode {
    fn from(node: client::ResponseNode) -> Self {
        let ttl = node.seconds_left();
        let content = match node {
            client::ResponseNode { dir: true, nodes, .. } => {
                StoredContent::Directory(nodes.into_iter().map(Self::from).collect())
            }
            client::ResponseNode { is_value_lossy: true, value, .. } => StoredContent::Lossy(value),
            client::ResponseNode { value, .. } => StoredContent::Value(value.into_bytes()),
        };
        Self {
            key: node.key,
            is_key_lossy: node.is_key_lossy,
            content,
            created: node.created_index,
            modified: node.modified_index,
            ttl,
            has_lease: node.leased,
        }
    }
}

impl StoredNode {
    /// Converts a node that was read from a data directory. Remaining TTLs are computed from `now`, the
    /// store's current time. If `hidden` is set, hidden keys are included, except for the server's own data
    /// such as users and roles.
    pub(crate) fn of(node: &node::Node, now: Timestamp, hidden: bool) -> Self {
        let is_included =
            |child: &&node::Node| !child.is_hidden() || hidden && !key_encoding::is_reserved_key(child.key());
        let children = node.entries().into_iter().flat_map(|children| children.iter()).filter(is_included);
        let key = key_encoding::to_wire(node.key());
        Self {
            key: String::from_utf8_lossy(&key).into_owned(),
            is_key_lossy: str::from_utf8(&key).is_err(),
            content: if node.is_dir() {
                StoredContent::Directory(children.map(|child| Self::of(child, now, hidden)).collect())
            } else {
                StoredContent::Value(node.value().to_vec())
            },
            created: node.created().get(),
            modified: node.modified().get(),
            // Rounded up, so that no key expires too early.
            ttl: node
                .ttl_at(now)
                .map(|left| u64::try_from(left.as_millis().div_ceil(1000)).unwrap_or(u64::MAX).max(1)),
            has_lease: node.lease().is_some(),
        }
    }

    pub(crate) fn is_dir(&self) -> bool {
        matches!(self.content, StoredContent::Directory(_))
    }

    /// Returns whether the key is a value whose TTL a client has renewed, as a service does to stay
    /// registered.
    pub(crate) fn is_renewed(&self) -> bool {
        !self.is_dir() && is_renewed(self.ttl.is_some(), self.created, self.modified)
    }

    /// Returns whether the key represents a process that holds a lock or is waiting for one.
    pub(crate) fn is_contender(&self) -> bool {
        is_contender(name(&self.key), self.value())
    }

    /// Returns the values and empty directories at and below this node.
    pub(crate) fn leaves(&self) -> Vec<&Self> {
        match &self.content {
            StoredContent::Directory(nodes) if !nodes.is_empty() => {
                nodes.iter().flat_map(Self::leaves).collect()
            }
            _ => vec![self],
        }
    }

    /// Returns the value, which is empty for a directory. If a server could not send the value because it is
    /// not UTF-8, the invalid bytes appear as U+FFFD.
    pub(crate) fn value(&self) -> &[u8] {
        match &self.content {
            StoredContent::Directory(_) => b"",
            StoredContent::Value(value) => value,
            StoredContent::Lossy(text) => text.as_bytes(),
        }
    }

    /// Returns whether key and value are UTF-8, so that every format can represent them.
    pub(crate) fn is_text(&self) -> bool {
        !self.is_key_lossy
            && match &self.content {
                StoredContent::Directory(_) => true,
                StoredContent::Value(value) => str::from_utf8(value).is_ok(),
                StoredContent::Lossy(_) => false,
            }
    }
}
