//! A hash index of all files by their full path, so that reading a file takes the same time however deep or
//! wide the tree is.

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{Hash, Hasher};

use foldhash::fast::RandomState;

use crate::base::node::Node;

/// A hash set of all files, looked up by path. It shares the nodes with the tree, so it costs one pointer per
/// file.
///
/// It is never iterated, because its order differs between processes.
#[derive(Default)]
pub(super) struct PathIndex(HashSet<NodeByKey, RandomState>);

/// Node that is compared by its key.
struct NodeByKey(Node);

impl PathIndex {
    /// Creates the index of `files`.
    ///
    /// In a large table, each insertion misses the CPU cache. These misses overlap only if no atomic operation
    /// comes between them, which is why the caller clones all nodes first.
    pub(super) fn of(files: Vec<Node>) -> Self {
        Self(files.into_iter().map(NodeByKey).collect())
    }

    #[inline]
    pub(super) fn get(&self, path: &str) -> Option<&Node> {
        self.0.get(path).map(|found| &found.0)
    }

    /// Inserts `node`. Replaces a file with the same key.
    pub(super) fn insert(&mut self, node: Node) {
        self.0.replace(NodeByKey(node));
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.0.remove(path);
        // Shrink the table once it is nearly empty. Readers are blocked while the remaining files are
        // rehashed, so wait until very few are left.
        if self.0.capacity() > 1024 && self.0.len() < self.0.capacity() / 32 {
            self.0.shrink_to(self.0.len() * 2);
        }
    }
}

impl Borrow<str> for NodeByKey {
    #[inline]
    fn borrow(&self) -> &str {
        self.0.key()
    }
}

impl PartialEq for NodeByKey {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for NodeByKey {}

impl Hash for NodeByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key().as_str().hash(state);
    }
}
