//! Cleans up the directories that were created for locks.
//!
//! Without this, a program that takes one lock per user or per file would leave many empty directories
//! behind.

use std::iter::successors;

use crate::base::collections::SmallMap;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Maximum number of lock directories that are remembered for later deletion. Directories beyond this
/// limit are forgotten, and may be left behind empty.
const DIRECTORIES_MAX: usize = 1_024;

/// The lock directories that have not been deleted yet, each with its creation index.
///
/// A directory cannot be deleted while it contains another lock. It is remembered here so that releasing that
/// other lock deletes it.
#[derive(Debug, Default)]
pub(super) struct LockDirectories(SmallMap<Key, Index>);

impl LockDirectories {
    /// Returns the directories to delete when the key `contender` leaves a lock's queue, innermost first, and
    /// remembers them. These are the lock's own directory, and its ancestors that were created only for a
    /// lock.
    ///
    /// Every contender attempts the deletion, because the last few may leave at the same time, with none of
    /// them knowing that it is the last.
    pub(super) fn above<'a>(&mut self, contender: &Node, root: &'a Node) -> Vec<&'a Node> {
        let mut found: Vec<&Node> = Vec::new();
        for key in successors(contender.key().parent(), Key::parent).filter(|key| !key.is_root()) {
            let Some(node) = root.descendant(&key) else { break };
            let is_for_locks = match found.last() {
                // This is the lock's own directory, unless it was replaced after the contender joined.
                None => node.is_dir() && node.created() <= contender.created(),
                // An ancestor counts if the same write created it, or if it is remembered from another lock.
                Some(below) => node.created() == below.created() || self.0.get(&key) == Some(&node.created()),
            };
            if !is_for_locks {
                break;
            }
            found.push(node);
            self.0.insert(key, node.created());
        }

        self.0.truncate(DIRECTORIES_MAX);
        found
    }

    /// Forgets a directory that is gone.
    pub(super) fn remove(&mut self, key: &Key, created: Index) {
        if self.0.get(key) == Some(&created) {
            self.0.remove(key);
        }
    }
}
