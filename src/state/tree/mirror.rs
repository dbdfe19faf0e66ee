//! The tree of a mirror: parts of another tree, which follow its changes and run no commands.

use std::sync::Arc;

use super::nodes::{LookupError, Nodes, find};
use super::{Effect, Tree};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Returns a root with `nodes` at their keys, but nothing at the path `except`. None of `nodes` is below another.
/// The directories above them are new, and have index 0.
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
    /// Applies the changes of another tree, which is at `index` and `time` after them. No node expires here.
    ///
    /// The removal of a missing directory has no effect: it may be above the mirrored keys.
    ///
    /// Returns `None` if a change does not fit. The tree is unchanged then.
    pub fn apply_changes(
        &mut self,
        changes: &[Arc<Change>],
        index: Index,
        time: Timestamp,
    ) -> Option<Vec<Effect>> {
        let before = (self.root().clone(), self.index);
        let mut effects = Vec::with_capacity(changes.len());
        let fits =
            changes.iter().all(|change| change.index() <= index && self.apply_change(change, &mut effects));
        // No tree can have counted that far, and the index would soon overflow.
        if !fits || index < self.index || index.get() > u64::MAX / 2 {
            self.nodes.roll_back(before.0);
            self.index = before.1;
            return None;
        }
        self.process_edits(usize::MAX);
        (self.index, self.time) = (index, self.time.max(time));
        Some(effects)
    }

    /// Applies one change to the nodes. Returns whether it fits.
    fn apply_change(&mut self, change: &Arc<Change>, effects: &mut Vec<Effect>) -> bool {
        let (key, node, is_removal) = (change.key(), &change.node, change.action.is_removal());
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
        // Only the kinds are compared: a renewal, which no mirror gets, changes the indexes of a file.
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
