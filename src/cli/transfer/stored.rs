//! The keys that a store currently contains, in the same form for a server and for a data directory.

use super::document::name;
use crate::base::model::ids::Timestamp;
use crate::base::node;
use crate::cli::client::{self, NodeRole};
use crate::compat::key_encoding;
use crate::settings::Outline;

/// A key as it was read from the store, together with all keys below it.
#[derive(Clone, Debug)]
pub(crate) struct StoredNode {
    pub(crate) key: String,
    /// True if the stored key is not valid UTF-8. In that case, `key` contains U+FFFD in place of the invalid
    /// bytes, and cannot be used in requests.
    pub(crate) is_key_lossy: bool,
    pub(crate) content: StoredContent,
    /// Index of the last change.
    pub(crate) modified: u64,
    /// Remaining TTL in seconds, rounded up; `None` for a key without one.
    pub(crate) ttl: Option<u64>,
    /// Whether the key belongs to a lease of etcd's v3 API.
    pub(crate) has_lease: bool,
    pub(crate) role: NodeRole,
    /// Whether the value was written as a secret. See also [`StoredNode::is_masked`].
    pub(crate) is_secret: bool,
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
            modified: node.modified_index,
            ttl,
            has_lease: node.leased,
            role: node.role.unwrap_or(NodeRole::Data),
            is_secret: node.is_secret,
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
            modified: node.modified().get(),
            // Rounded up, so that no key expires too early.
            ttl: node
                .ttl_at(now)
                .map(|left| u64::try_from(left.as_millis().div_ceil(1000)).unwrap_or(u64::MAX).max(1)),
            has_lease: node.lease().is_some(),
            role: if node.is_kept_alive() {
                NodeRole::KeptAlive
            } else if node.is_queue() {
                NodeRole::Queue
            } else {
                NodeRole::Data
            },
            is_secret: node.is_secret(),
        }
    }

    pub(crate) fn is_dir(&self) -> bool {
        matches!(self.content, StoredContent::Directory(_))
    }

    /// Returns whether a process keeps the key alive, for example for a lock or a registration.
    pub(crate) fn is_kept_alive(&self) -> bool {
        self.role == NodeRole::KeptAlive
    }

    /// Returns whether this is the directory of a queue.
    pub(crate) fn is_queue(&self) -> bool {
        self.role == NodeRole::Queue
    }

    /// Returns whether the value was written as a secret, or the settings or tables in `outline` declare it as one.
    pub(crate) fn is_masked(&self, outline: &Outline) -> bool {
        self.is_secret || !self.value().is_empty() && outline.is_secret(&self.key)
    }

    /// Returns the children of a directory. A value has none.
    pub(crate) fn children(&self) -> &[Self] {
        match &self.content {
            StoredContent::Directory(nodes) => nodes,
            StoredContent::Value(_) | StoredContent::Lossy(_) => &[],
        }
    }

    pub(crate) fn child(&self, wanted: &str) -> Option<&Self> {
        self.children().iter().find(|child| name(&child.key) == wanted)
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
