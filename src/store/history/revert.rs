//! Operations that turn the current content of a directory into an earlier one.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;
use crate::engine::OWN_DIRECTORY;
use crate::state::tree::v3::OWN_VALUE;
use crate::store::Transaction;

/// Maximum difference between equal deadlines. A revert restores a TTL, which counts from its own time.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(1);

/// Transaction of a revert, while it is built.
pub(super) struct Revert<'a> {
    pub(super) transaction: Transaction<'a>,
    pub(super) now: Timestamp,
    /// Whether the transaction requires that the directory is unchanged. Otherwise a leased key can appear before it
    /// is applied, so it deletes no directory recursively.
    pub(super) is_strict: bool,
    /// Whether the earlier content has its files with a TTL. Otherwise the current ones stay.
    pub(super) restores_ttls: bool,
    pub(super) has_changes: bool,
}

/// Work that is left. A key can have a thousand parts, which is too deep for recursion.
enum Step<'a> {
    Restore { current: Option<&'a Node>, wanted: Option<&'a Node> },
    Delete { node: &'a Node, is_recursive: bool },
}

impl Revert<'_> {
    /// Adds the operations that turn the node `current` into `wanted`, except for leased keys.
    pub(super) fn restore(mut self, current: Option<&Node>, wanted: Option<&Node>) -> Self {
        let mut stack = vec![Step::Restore { current, wanted }];
        while let Some(step) = stack.pop() {
            let below = stack.len();
            self = match step {
                Step::Restore { current, wanted } => self.restore_node(current, wanted, &mut stack),
                Step::Delete { node, is_recursive } => self.delete(node, is_recursive),
            };
            stack[below..].reverse();
        }
        self
    }

    /// Restores one node, and adds the steps that follow from it to `next`, in their order.
    fn restore_node<'n>(
        mut self,
        current: Option<&'n Node>,
        wanted: Option<&'n Node>,
        next: &mut Vec<Step<'n>>,
    ) -> Self {
        let is_unknown = |node: &Node| !self.restores_ttls && !node.is_dir() && node.deadline().is_some();
        let is_kept = |node| {
            (is_leased(node) && !was_permanent(node, wanted)) || (is_unknown(node) && wanted.is_none())
        };
        if current.is_some_and(is_kept) {
            // The earlier keys below a leased v3 key are not left out silently: the tree refuses them, and names it.
            let earlier =
                wanted.filter(|_| current.and_then(Node::lease).is_some()).into_iter().flat_map(children);
            let below = earlier.filter(|child| child.name() != OWN_VALUE);
            next.extend(below.map(|child| Step::Restore { current: None, wanted: Some(child) }));
            return self;
        }
        let wanted = wanted.filter(|wanted| {
            let stays_dir = wanted.is_dir() && current.is_some_and(Node::is_dir);
            wanted.ttl_at(self.now) != Some(Duration::ZERO) && (stays_dir || !has_only_leased_keys(wanted))
        });
        if let Some(node) = current.filter(|node| Some(node.is_dir()) != wanted.map(Node::is_dir)) {
            // The leased keys below the node stay, and so do the directories above those.
            let stays = node.descendants_with_hidden().any(|node| is_leased(node) || is_unknown(node));
            let is_recursive = self.is_strict && !stays;
            if !is_recursive {
                // A v3 key that has got keys below it is now a file in the directory.
                let moved = |child: &Node| wanted.filter(|_| stays && child.name() == OWN_VALUE);
                next.extend(
                    children(node).map(|child| Step::Restore { current: Some(child), wanted: moved(child) }),
                );
            }
            if let Some(file) = wanted.filter(|_| lacks_own_value(node)) {
                self = self.put(&format!("{}/{OWN_VALUE}", node.key()), file, false);
            }
            if !stays {
                next.extend([Step::Delete { node, is_recursive }, Step::Restore { current: None, wanted }]);
            }
            return self;
        }
        let Some(wanted) = wanted else { return self };
        if current.is_none_or(|node| node.value() != wanted.value() || !has_equal_deadline(node, wanted)) {
            self = self.put(current.unwrap_or(wanted).key(), wanted, current.is_some());
        }
        let keys: BTreeSet<&Key> =
            current.into_iter().chain([wanted]).flat_map(children).map(Node::key).collect();
        next.extend(keys.into_iter().filter(|key| **key != OWN_DIRECTORY).map(|key| Step::Restore {
            current: current.and_then(|node| node.child(key.name())),
            wanted: wanted.child(key.name()),
        }));
        self
    }

    fn delete(mut self, node: &Node, is_recursive: bool) -> Self {
        self.transaction = self
            .transaction
            .remove(node.key(), |delete| if is_recursive { delete.recursive() } else { delete.dir() });
        self.has_changes = true;
        self
    }

    /// Writes `node` without its children at `key`. `exists` tells whether a node of the same kind is there.
    fn put(mut self, key: &str, node: &Node, exists: bool) -> Self {
        let (ttl, is_strict) = (node.ttl_at(self.now), self.is_strict);
        self.transaction = self.transaction.put(key, |put| {
            let put = if node.is_dir() { put.dir() } else { put.value(node.value()) };
            let put = match exists {
                // Only the TTL of an existing directory can change.
                true if node.is_dir() => put.if_exists(),
                false if !is_strict => put.if_absent(),
                _ => put,
            };
            ttl.into_iter().fold(put, |put, ttl| put.ttl(ttl))
        });
        self.has_changes = true;
        self
    }
}

/// Iterates over the children of `node`, including hidden ones.
fn children(node: &Node) -> impl Iterator<Item = &Node> {
    node.entries().into_iter().flat_map(|children| children.iter())
}

/// Whether `directory` has leased v3 keys, but no file for its own key.
fn lacks_own_value(directory: &Node) -> bool {
    directory.child(OWN_VALUE).is_none()
        && directory.descendants_with_hidden().any(|node| node.lease().is_some())
}

/// Whether `current` is the node `earlier`, which had no TTL. An update has added one then: a lease creates its keys.
/// A lease of etcd's v3 API can take over any key.
fn was_permanent(current: &Node, earlier: Option<&Node>) -> bool {
    current.lease().is_none()
        && earlier.is_some_and(|node| node.created() == current.created() && node.deadline().is_none())
}

/// Whether `node` is a leased key, or a directory that exists only for such keys.
fn has_only_leased_keys(node: &Node) -> bool {
    let mut stack = vec![node];
    while let Some(node) = stack.pop() {
        if !is_leased(node) {
            if children(node).next().is_none() {
                return false;
            }
            stack.extend(children(node));
        }
    }
    true
}

/// Whether two nodes expire at the same time, or never.
fn has_equal_deadline(one: &Node, other: &Node) -> bool {
    match (one.deadline(), other.deadline()) {
        (Some(one), Some(other)) => one.since(other).max(other.since(one)) <= DEADLINE_TOLERANCE,
        (one, other) => one == other,
    }
}
