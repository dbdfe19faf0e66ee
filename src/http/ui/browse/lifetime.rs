//! The lifetime that a key inherits: when a directory expires, so does everything in it.

use serde::Serialize;

use crate::base::model::ids::Timestamp;
use crate::base::model::key;
use crate::base::node::Node;

/// The directory whose TTL ends a key.
#[derive(Clone, Copy, Serialize)]
pub(super) struct ExpiringDirectory<'a> {
    pub(super) key: &'a str,
    pub(super) expires: u64,
}

impl<'a> ExpiringDirectory<'a> {
    /// Returns the directory above `key` whose TTL runs out first, unless the key's `own` deadline comes sooner.
    pub(super) fn above(root: &'a Node, key: &str, own: Option<Timestamp>) -> Option<Self> {
        let (deadline, key) = directories_with_ttl(root, key).min()?;
        own.is_none_or(|own| deadline < own).then_some(Self { key, expires: deadline.get() })
    }

    /// Does the same as [`ExpiringDirectory::above`] for an existing node.
    pub(super) fn of(root: &'a Node, node: &Node) -> Option<Self> {
        Self::above(root, node.key(), node.deadline())
    }
}

/// Iterates over the deadline and the key of each directory above `key` that has a TTL.
pub(super) fn directories_with_ttl<'a>(
    root: &'a Node,
    key: &str,
) -> impl Iterator<Item = (Timestamp, &'a str)> {
    let paths = std::iter::successors(key::parent(key), |path| key::parent(path));
    let dirs = paths.filter_map(|path| root.descendant(path));
    dirs.filter_map(|dir| Some((dir.deadline()?, dir.key().as_str())))
}
