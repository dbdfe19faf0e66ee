//! A hash index of all files by their full path, so that reading a file takes the same time however deep or
//! wide the tree is.

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{Hash, Hasher};

use foldhash::fast::RandomState;

use crate::base::model::event::PREFETCH_BATCH_SIZE;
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
    /// Creates the index of all files below `root`. `files` is their number.
    pub(super) fn of(root: &Node, files: usize) -> Self {
        let mut index = HashSet::with_capacity_and_hasher(files, RandomState::default());

        // In a large table, each insertion misses the CPU cache. These misses overlap only if no atomic
        // operation comes between them, so clone a group of nodes first, and then insert the whole group.
        let mut group = Vec::with_capacity(PREFETCH_BATCH_SIZE);
        for file in root.descendants_with_hidden().filter(|node| !node.is_dir()) {
            group.push(NodeByKey(file.clone()));
            if group.len() == PREFETCH_BATCH_SIZE {
                index.extend(group.drain(..));
            }
        }
        index.extend(group);
        Self(index)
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
