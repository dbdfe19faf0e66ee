//! [`Prediction`]: the tree as it will be if the writes in flight succeed. This module uses no thread, clock or store.
//!
//! A prediction may be wrong, because a write in flight can fail, and another store can write in between. That costs a retry,
//! but never a wrong result: a transaction that has read a predicted key requires that the key has exactly that content.

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{self, ContentImage, Expect, Transaction, Tree, TreeError};

/// Each link of a chain carries what it has read into the log. Beyond this size, waiting for the earlier links is cheaper.
const IMAGE_BYTES_MAX: usize = 256 << 10;

/// A committed tree, and the tree after some further transactions.
///
/// Only a transaction whose conditions hold is applied. So the predicted tree is one that could be committed, and a closure
/// never sees half of a transaction.
#[derive(Clone)]
pub(crate) struct Prediction {
    committed_root: Node,
    committed_index: Index,
    time: Timestamp,
    root: Node,
    /// The real indexes will differ, because unrelated writes take some, too.
    index: Index,
}

impl Prediction {
    pub(super) fn of(tree: &Tree) -> Self {
        let (root, index) = (tree.root().clone(), tree.index());
        Self { committed_root: root.clone(), committed_index: index, time: tree.time(), root, index }
    }

    pub(crate) fn root(&self) -> &Node {
        &self.root
    }

    pub(crate) fn index(&self) -> Index {
        self.index
    }

    pub(super) fn committed_index(&self) -> Index {
        self.committed_index
    }

    /// Whether the predicted tree differs from the committed one.
    pub(crate) fn is_ahead(&self) -> bool {
        self.index > self.committed_index
    }

    /// Adds `transaction`. Returns the key of a condition that does not hold.
    pub(super) fn apply(&mut self, transaction: Transaction) -> Result<(), Key> {
        let mut index = self.index;
        match tree::preview(self.root.clone(), self.index, self.time, transaction, |_| index = index.next()) {
            Ok(root) => {
                self.root = root;
                self.index = index;
                Ok(())
            }
            Err(TreeError::CompareFailed { key, .. }) => Err(key),
            // The store will refuse it, too, and so change nothing.
            Err(_) => Ok(()),
        }
    }

    /// Replaces the conditions that mention a predicted index by conditions that the real tree can check. Returns false if they
    /// would take more than `bytes_max`, or if no condition can express what the closure has seen.
    /// Then `transaction` must not be sent.
    pub(crate) fn restate(&self, transaction: &mut Transaction, bytes_max: usize) -> bool {
        let mut bytes_left = bytes_max.min(IMAGE_BYTES_MAX);
        for check in &mut transaction.checks {
            let (Expect::Unchanged { since: index, .. } | Expect::Index(index)) = &mut check.expect else {
                continue;
            };
            if *index <= self.committed_index || *index > self.index {
                continue;
            }
            let is_below_file = |root| {
                matches!(tree::find(root, &check.key, self.index), Err(TreeError::NotADirectory { .. }))
            };
            match (self.root.descendant(&check.key), self.committed_root.descendant(&check.key)) {
                // `Absent` also holds below a file, where the closure gets an error.
                (None, _) if is_below_file(&self.root) != is_below_file(&self.committed_root) => {
                    return false;
                }
                (None, _) => check.expect = Expect::Absent,
                (Some(predicted), Some(committed)) if predicted.is_same(committed) => {
                    *index = self.committed_index
                }
                (Some(predicted), _) => {
                    let Some(image) = ContentImage::of(predicted, bytes_left) else { return false };
                    bytes_left -= image.bytes();
                    check.expect = Expect::Content(image);
                }
            }
        }
        true
    }
}
