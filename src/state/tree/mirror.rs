//! Support for mirrors. A mirror keeps a copy of some subtrees of a member's tree. It runs no commands on
//! that copy, but replays the changes that the member sends.

use std::sync::Arc;

use super::nodes::{LookupError, Nodes, find};
use super::{Effect, Tree};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Builds a new tree that contains the subtrees `nodes` at their own keys, and returns its root. Anything at
/// the path `except` is left out.
///
/// None of `nodes` may be below another. Their parent directories are created with index 0.
pub(crate) fn graft<'a>(nodes: impl IntoIterator<Item = &'a Node>, except: &str) -> Node {
    let mut grafted = Nodes::new(Node::directory(Key::root(), Index::default(), Index::default(), None));
    for node in nodes {
        if node.key().is_root() {
            grafted = Nodes::new(node.clone());
        } else {
            grafted.insert(node.clone(), Index::default());
        }
    }
    if find(grafted.root(), except).is_ok() {
        grafted.remove(except);
    }
    grafted.root().clone()
}

impl Tree {
    /// Replays `changes` from the tree that this one mirrors, and returns their effects. `index` and `time`
    /// are the index and time of the source tree after the changes. No node expires here by itself.
    ///
    /// The removal of a directory that does not exist here is ignored, because it may be an ancestor of the
    /// mirrored keys.
    ///
    /// Returns `None` and leaves the tree unchanged if the changes are out of order or contradict its
    /// content.
    pub fn apply_changes(
        &mut self,
        changes: &[Arc<Change>],
        index: Index,
        time: Timestamp,
    ) -> Option<Vec<Effect>> {
        let old_index = self.index;
        let mut effects = Vec::with_capacity(changes.len());
        let fits =
            changes.iter().all(|change| change.index() <= index && self.apply_change(change, &mut effects));

        // A huge index must be bad input, because no tree can have counted that far. It would soon overflow.
        let is_index_valid = self.index <= index && index.get() <= u64::MAX / 2;
        if !fits || !is_index_valid {
            self.nodes.roll_back();
            self.index = old_index;
            return None;
        }

        self.update_derived(usize::MAX);
        self.index = index;
        self.time = self.time.max(time);
        Some(effects)
    }

    /// Replays one change of the mirrored tree. Returns false if it is out of order or contradicts this
    /// tree's content.
    fn apply_change(&mut self, change: &Arc<Change>, effects: &mut Vec<Effect>) -> bool {
        let key = change.key();
        let node = &change.node;
        let is_removal = change.action.is_removal();
        if change.index() <= self.index || key.is_root() {
            return false;
        }
        self.index = change.index();

        let existing = match find(self.root(), key) {
            Ok(existing) => Some(existing.clone()),
            Err(LookupError::Missing(_)) if is_removal && node.is_dir() => return true,
            Err(LookupError::Missing(_)) => None,
            Err(LookupError::File(_)) => return false,
        };
        // The local node must be of the same kind as the change's previous node. Their indexes may differ,
        // because renewing a TTL changes a file's indexes, and mirrors do not receive renewals.
        if existing.as_ref().map(Node::is_dir) != change.prev_node.as_ref().map(Node::is_dir) {
            return false;
        }

        match &existing {
            Some(_) if is_removal => self.nodes.remove(key),
            Some(existing) if !existing.is_dir() => self.nodes.replace(node.clone()),
            Some(_) if node.is_dir() => self.nodes.set_deadline(key, node.deadline()),
            None if !is_removal => self.nodes.insert(node.clone(), change.index()),
            _ => return false,
        }
        let removed = existing.filter(|existing| is_removal && existing.is_dir());
        effects.push(Effect::new(Arc::clone(change), removed));
        true
    }
}
