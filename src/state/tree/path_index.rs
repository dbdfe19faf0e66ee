//! Hash index of all files by full path. The time of a read does not depend on the depth or width of the
//! tree.

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{Hash, Hasher};

use foldhash::fast::RandomState;

use crate::base::node::Node;

/// Hash set of the nodes that directories hold: one pointer for each file.
///
/// It is never iterated, because its order differs between processes.
#[derive(Default)]
pub(super) struct PathIndex(HashSet<NodeByKey, RandomState>);

/// Node that is compared by its key.
struct NodeByKey(Node);

impl PathIndex {
    pub(super) fn get(&self, path: &str) -> Option<&Node> {
        self.0.get(path).map(|found| &found.0)
    }

    /// Inserts `node`. Replaces a file with the same key.
    pub(super) fn insert(&mut self, node: Node) {
        self.0.replace(NodeByKey(node));
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.0.remove(path);
        // Free memory when few files are left. Readers wait while these are moved, so they have to be very few.
        if self.0.capacity() > 1024 && self.0.len() < self.0.capacity() / 32 {
            self.0.shrink_to(self.0.len() * 2);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn reserve(&mut self, files: usize) {
        self.0.reserve(files);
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
