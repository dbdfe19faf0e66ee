//! Builds the transaction that restores the earlier content of a directory.
//!
//! The current tree and the wanted tree are walked side by side. Keys that a process keeps alive are left
//! alone, and so are the parts of the queues below the directory.
//!
//! In etcd's v3 API, a key can hold a value and also have keys below it. The tree then stores it as a
//! directory, with the value in a hidden file named [`OWN_VALUE`].

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::model::ids::Timestamp;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::base::node::meaning::{Role, is_name_of_queue_part};
use crate::engine::OWN_DIRECTORY;
use crate::state::tree::v3::OWN_VALUE;
use crate::state::tree::{ForgottenKeys, is_permanent};
use crate::store::{Transaction, tickets};

/// Two deadlines count as equal if they differ by at most this much. A revert cannot restore a deadline
/// exactly: it writes the remaining TTL, which starts to run only when the write is applied.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(1);

/// Collects the writes and deletes that restore a directory's earlier content into one transaction.
pub(super) struct Revert<'a> {
    pub(super) transaction: Transaction<'a>,
    pub(super) now: Timestamp,
    /// Whether the transaction fails if the directory has changed since it was read. If not, it must avoid
    /// recursive deletes, because they could remove a key that a lock or lease has created in the meantime.
    pub(super) is_strict: bool,
    /// The files with a TTL that the record of the earlier content may lack. They are kept.
    pub(super) forgotten: &'a ForgottenKeys,
    /// The queues whose parts are left alone.
    pub(super) skipped_queues: BTreeSet<Key>,
    /// The reverted directory, if it is restored as a queue.
    pub(super) own_queue: Option<&'a Key>,
}

/// Pending work in the walk over the tree. The walk uses an explicit stack, because a key can consist of a
/// thousand parts, which is too deep for recursion.
enum RevertStep<'a> {
    Restore { current: Option<&'a Node>, wanted: Option<&'a Node> },
    Delete { node: &'a Node, is_recursive: bool },
}

impl Revert<'_> {
    /// Adds the operations that turn the node `current` into `wanted`. `None` stands for a node that does not
    /// exist. Keys that belong to locks or leases are left alone.
    pub(super) fn restore(mut self, current: Option<&Node>, wanted: Option<&Node>) -> Self {
        let revived = wanted.and_then(|wanted| self.revive(current, wanted));
        let mut stack = vec![RevertStep::Restore { current, wanted: revived.as_ref().or(wanted) }];
        while let Some(step) = stack.pop() {
            let first_new = stack.len();
            self = match step {
                RevertStep::Restore { current, wanted } => self.restore_node(current, wanted, &mut stack),
                RevertStep::Delete { node, is_recursive } => self.delete(node, is_recursive),
            };
            // Reverse the new steps, so that they are popped in the order in which they were added.
            stack[first_new..].reverse();
        }
        self
    }

    /// If `wanted` is a directory with permanent files whose deadline has passed, but which exists now, returns it with its
    /// current deadline. A directory that has expired stays gone.
    fn revive(&self, current: Option<&Node>, wanted: &Node) -> Option<Node> {
        let has_expired = wanted.ttl_at(self.now) == Some(Duration::ZERO);
        if !has_expired || !wanted.descendants_with_hidden().any(|node| !node.is_dir() && is_permanent(node))
        {
            return None;
        }

        let deadline = current.filter(|node| node.is_dir())?.deadline();
        let mut revived = wanted.clone();
        revived.make_mut().metadata.set_deadline(deadline);
        Some(revived)
    }

    /// Adds the operations for one node, without descending into it. The remaining work, such as restoring
    /// its children, is appended to `next` in the order in which it must run.
    fn restore_node<'n>(
        mut self,
        current: Option<&'n Node>,
        wanted: Option<&'n Node>,
        next: &mut Vec<RevertStep<'n>>,
    ) -> Self {
        if current.or(wanted).is_some_and(|node| self.is_skipped_part(node)) {
            return self;
        }
        if let Some(node) = current
            && self.must_keep(node, wanted)
        {
            // A key with a v3 lease may have replaced a directory. Try to restore that directory's children
            // anyway, so that the revert fails with an error that names the key, and does not skip them silently.
            if node.lease().is_some()
                && let Some(wanted) = wanted
            {
                for child in children(wanted).filter(|child| child.name() != OWN_VALUE) {
                    next.push(RevertStep::Restore { current: None, wanted: Some(child) });
                }
            }
            return self;
        }

        // Do not bring back a node that has expired by now, or that existed only for a lock, a lease or a skipped queue.
        let wanted = wanted.filter(|wanted| {
            let stays_dir = wanted.is_dir() && current.is_some_and(Node::is_dir);
            wanted.ttl_at(self.now) != Some(Duration::ZERO)
                && (stays_dir || !self.has_only_skipped_keys(wanted))
        });

        if let Some(node) = current
            && wanted.is_none_or(|wanted| wanted.is_dir() != node.is_dir())
        {
            return self.remove_or_replace(node, wanted, next);
        }

        let Some(wanted) = wanted else { return self };
        let is_restored = |node: &Node| {
            has_same_metadata(node, wanted)
                && (node.value() == wanted.value() || *node.value() == *self.value_of(wanted, current))
        };
        if !current.is_some_and(is_restored) {
            self = self.put(current.unwrap_or(wanted).key(), wanted, current);
        }

        // Visit the children of both versions, except for the directory with the store's internal data.
        let keys: BTreeSet<&Key> =
            current.into_iter().chain([wanted]).flat_map(children).map(Node::key).collect();
        next.extend(keys.into_iter().filter(|key| **key != OWN_DIRECTORY).map(|key| RevertStep::Restore {
            current: current.and_then(|node| node.child(key.name())),
            wanted: wanted.child(key.name()),
        }));
        self
    }

    /// Deletes `node`, because it did not exist earlier, or because `wanted` is of the other kind (file or
    /// directory) and takes its place. The remaining work is appended to `next`.
    fn remove_or_replace<'n>(
        mut self,
        node: &'n Node,
        wanted: Option<&'n Node>,
        next: &mut Vec<RevertStep<'n>>,
    ) -> Self {
        // A directory must stay if it contains keys that the revert leaves alone.
        let stays = node
            .descendants_with_hidden()
            .any(|node| node.is_kept_alive() || self.forgotten.contains(node) || self.is_skipped_part(node));
        let is_recursive = self.is_strict && !stays;
        if !is_recursive {
            for child in children(node) {
                // If a v3 key has become a directory that must stay, restore its value in the hidden file.
                let wanted = if stays && child.name() == OWN_VALUE { wanted } else { None };
                next.push(RevertStep::Restore { current: Some(child), wanted });
            }
        }

        if let Some(file) = wanted
            && lacks_own_value(node)
        {
            self = self.put(&format!("{}/{OWN_VALUE}", node.key()), file, None);
        }
        if !stays {
            next.push(RevertStep::Delete { node, is_recursive });
            next.push(RevertStep::Restore { current: None, wanted });
        }
        self
    }

    /// Whether the revert must leave the node `current` as it is. `wanted` is its earlier version, if any.
    fn must_keep(&self, current: &Node, wanted: Option<&Node>) -> bool {
        let belongs_to_lease = current.is_kept_alive() && !was_permanent(current, wanted);
        belongs_to_lease || (self.forgotten.contains(current) && wanted.is_none())
    }

    fn is_skipped_part(&self, node: &Node) -> bool {
        queue_with_part(node.key()).is_some_and(|queue| self.skipped_queues.contains(queue))
            || self.own_queue.is_some_and(|queue| tickets::is_mark_of(node.key(), queue))
    }

    fn is_in_own_queue(&self, key: &str) -> bool {
        self.own_queue.is_some_and(|queue| key::parent(key).and_then(queue_with_part) == Some(queue))
    }

    /// Returns the value with which `wanted` replaces `current`.
    fn value_of<'n>(&self, wanted: &'n Node, current: Option<&Node>) -> Cow<'n, [u8]> {
        if self.is_in_own_queue(wanted.key()) {
            tickets::copied_value(wanted, current)
        } else {
            Cow::Borrowed(wanted.value())
        }
    }

    /// Whether `node` is kept alive or a part of a skipped queue, or is a directory in which every leaf lies in such a node.
    /// False for an empty directory.
    fn has_only_skipped_keys(&self, node: &Node) -> bool {
        let mut stack = vec![node];
        while let Some(node) = stack.pop() {
            if !node.is_kept_alive() && !self.is_skipped_part(node) {
                if children(node).next().is_none() {
                    return false;
                }
                stack.extend(children(node));
            }
        }
        true
    }

    fn delete(mut self, node: &Node, is_recursive: bool) -> Self {
        self.transaction = self
            .transaction
            .remove(node.key(), |delete| if is_recursive { delete.recursive() } else { delete.dir() });
        self
    }

    /// Adds a write of `node` at `key`, without its children. `current` is the node of the same kind
    /// (file or directory) that is already at `key`.
    fn put(mut self, key: &str, node: &Node, current: Option<&Node>) -> Self {
        let value = self.value_of(node, current);
        let is_in_queue = self.is_in_own_queue(key);
        let ttl = node.ttl_at(self.now);
        let is_strict = self.is_strict;
        let is_part =
            node.is_dir() && self.own_queue.is_some_and(|queue| queue_with_part(key) == Some(queue));
        self.transaction = self.transaction.put(key, |put| {
            // The parts of a queue that 0.11 has written have no facts to copy.
            let put = if is_part { put.role(Role::QueuePart) } else { put.facts_of(node) };
            let put = if node.is_dir() { put.dir() } else { put.value(&*value) };
            let put = match current.is_some() {
                // Only the TTL of an existing directory can change.
                true if node.is_dir() => put.if_exists(),
                // A ticket must not return alone after its task was finished.
                true if is_in_queue && !is_strict => put.if_exists(),
                false if !is_strict => put.if_absent(),
                _ => put,
            };
            match ttl {
                Some(ttl) => put.ttl(ttl),
                None => put,
            }
        });
        self
    }
}

/// Returns the queues below either version of a directory.
pub(super) fn queues_below(current: Option<&Node>, wanted: Option<&Node>) -> BTreeSet<Key> {
    let below = current.into_iter().chain(wanted).flat_map(Node::descendants_with_hidden);
    below.filter(|node| node.is_queue()).map(|queue| queue.key().clone()).collect()
}

/// Iterates over the children of `node`, including hidden ones.
fn children(node: &Node) -> impl Iterator<Item = &Node> {
    node.entries().into_iter().flat_map(|children| children.iter())
}

/// Whether `directory` contains keys with a lease of etcd's v3 API, but lacks the hidden file in which v3
/// stores a value for the directory's own key.
fn lacks_own_value(directory: &Node) -> bool {
    directory.child(OWN_VALUE).is_none()
        && directory.descendants_with_hidden().any(|node| node.lease().is_some())
}

/// Whether `current` is the same node as `earlier`, and had no TTL back then.
///
/// Such a node received its TTL from an ordinary update, because the library's leases always create their
/// keys. A lease of etcd's v3 API can take over an existing key, so the result is false for a key with such a
/// lease.
fn was_permanent(current: &Node, earlier: Option<&Node>) -> bool {
    current.lease().is_none()
        && earlier.is_some_and(|node| node.created() == current.created() && node.deadline().is_none())
}

/// Returns the directory of which `path` would be a part if that directory were a queue.
fn queue_with_part(path: &str) -> Option<&str> {
    key::parent(path).filter(|_| is_name_of_queue_part(key::name(path)))
}

/// Whether writing `wanted` over `current` would change nothing that matters, apart from the value.
fn has_same_metadata(current: &Node, wanted: &Node) -> bool {
    has_equal_deadline(current, wanted) && (current.is_dir() || current.is_secret() || !wanted.is_secret())
}

/// Whether two nodes expire at about the same time, or are both permanent.
fn has_equal_deadline(one: &Node, other: &Node) -> bool {
    match (one.deadline(), other.deadline()) {
        (Some(one), Some(other)) => one.since(other).max(other.since(one)) <= DEADLINE_TOLERANCE,
        (one, other) => one == other,
    }
}
