//! Directories that were created for locks. Locks for single users or files would leave many empty ones.

use std::collections::BTreeMap;
use std::iter::successors;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Maximum number of remembered directories. One that is dropped may stay in the tree when it is empty.
const DIRECTORIES_MAX: usize = 1_024;

/// Directories of locks that could not be deleted yet, with their `created` index. Another lock may be below them,
/// and its release deletes them.
#[derive(Debug, Default)]
pub(super) struct Directories(BTreeMap<Key, Index>);

impl Directories {
    /// Returns the directories to delete after `contender`, innermost first: that of its lock, and those above
    /// that were created together with a lock's. Each contender tries, because the last ones may leave at once.
    pub(super) fn above<'a>(&mut self, contender: &Node, root: &'a Node) -> Vec<&'a Node> {
        let mut found: Vec<&Node> = Vec::new();
        for key in successors(contender.key().parent(), Key::parent).filter(|key| !key.is_root()) {
            let is_for_locks = |node: &&Node| match found.last() {
                None => node.is_dir() && node.created() <= contender.created(),
                Some(below) => node.created() == below.created() || self.0.get(&key) == Some(&node.created()),
            };
            let Some(node) = root.descendant(&key).filter(is_for_locks) else { break };
            found.push(node);
            self.0.insert(key, node.created());
        }
        while self.0.len() > DIRECTORIES_MAX {
            self.0.pop_last();
        }
        found
    }

    /// Forgets a directory that is gone.
    pub(super) fn remove(&mut self, key: &Key, created: Index) {
        if self.0.get(key) == Some(&created) {
            self.0.remove(key);
        }
    }
}
