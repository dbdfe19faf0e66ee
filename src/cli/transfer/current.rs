//! Current content of a server or a data directory.

use super::document::name;
use crate::base::model::ids::Timestamp;
use crate::base::node;
use crate::base::node::leased::{is_contender, is_renewed};
use crate::cli::client;
use crate::compat::key_encoding;

/// A key with all keys below it.
#[derive(Debug)]
pub(crate) struct Current {
    pub(crate) key: String,
    /// Whether the key is not UTF-8. `key` then has U+FFFD for invalid bytes, and cannot be used in requests.
    pub(crate) is_key_damaged: bool,
    pub(crate) content: Content,
    /// Index of the change that created the key.
    pub(crate) created: u64,
    /// Index of the last change.
    pub(crate) modified: u64,
    /// Remaining TTL in seconds, rounded up; `None` for a key without one.
    pub(crate) ttl: Option<u64>,
    /// Whether the key belongs to a lease of etcd's v3 API.
    pub(crate) has_lease: bool,
}

#[derive(Debug)]
pub(crate) enum Content {
    Directory(Vec<Current>),
    Value(Vec<u8>),
    /// A value that is not UTF-8, from a server's response, which has U+FFFD for invalid bytes.
    Damaged(String),
}

impl From<client::Node> for Current {
    fn from(node: client::Node) -> Self {
        let ttl = node.seconds_left();
        let content = match node {
            client::Node { dir: true, nodes, .. } => {
                Content::Directory(nodes.into_iter().map(Self::from).collect())
            }
            client::Node { is_value_damaged: true, value, .. } => Content::Damaged(value),
            client::Node { value, .. } => Content::Value(value.into_bytes()),
        };
        Self {
            key: node.key,
            is_key_damaged: node.is_key_damaged,
            content,
            created: node.created_index,
            modified: node.modified_index,
            ttl,
            has_lease: node.leased,
        }
    }
}

impl Current {
    /// Converts a node of a data directory. `now` is the current log time. `hidden` includes hidden keys, but
    /// not the users and roles.
    pub(crate) fn of(node: &node::Node, now: Timestamp, hidden: bool) -> Self {
        let is_included =
            |child: &&node::Node| !child.is_hidden() || hidden && !key_encoding::is_own(child.key());
        let children = node.entries().into_iter().flat_map(|children| children.iter()).filter(is_included);
        let key = key_encoding::to_wire(node.key());
        Self {
            key: String::from_utf8_lossy(&key).into_owned(),
            is_key_damaged: str::from_utf8(&key).is_err(),
            content: if node.is_dir() {
                Content::Directory(children.map(|child| Self::of(child, now, hidden)).collect())
            } else {
                Content::Value(node.value().to_vec())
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
        matches!(self.content, Content::Directory(_))
    }

    /// Returns whether the key is a value whose TTL a client has renewed, such as a registration.
    pub(crate) fn is_renewed(&self) -> bool {
        !self.is_dir() && is_renewed(self.ttl.is_some(), self.created, self.modified)
    }

    /// Returns whether the key holds a lock, or waits for it.
    pub(crate) fn is_contender(&self) -> bool {
        is_contender(name(&self.key), self.value())
    }

    /// Returns the values and empty directories at and below this node.
    pub(crate) fn leaves(&self) -> Vec<&Self> {
        match &self.content {
            Content::Directory(nodes) if !nodes.is_empty() => nodes.iter().flat_map(Self::leaves).collect(),
            _ => vec![self],
        }
    }

    /// Returns the value. It is empty for a directory, and has U+FFFD for bytes that the server did not send.
    pub(crate) fn value(&self) -> &[u8] {
        match &self.content {
            Content::Directory(_) => b"",
            Content::Value(value) => value,
            Content::Damaged(text) => text.as_bytes(),
        }
    }

    /// Returns whether key and value are UTF-8, so that every format can represent them.
    pub(crate) fn is_text(&self) -> bool {
        !self.is_key_damaged
            && match &self.content {
                Content::Directory(_) => true,
                Content::Value(value) => str::from_utf8(value).is_ok(),
                Content::Damaged(_) => false,
            }
    }
}
