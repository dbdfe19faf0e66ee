//! Removes the directories that a lease or a v3 delete leaves empty, because they would read as entries with default values.
//!
//! These rules apply only after [`Command::EnablePruning`](super::Command::EnablePruning), so that older logs replay
//! unchanged. The flag is kept in the root's v3 metadata, where snapshots carry it.
//!
//! Directories at the top level stay, so a reader of `/pool` still finds an empty list after the last instance has left.

use std::iter::successors;

use super::v3::KeyRange;
use super::{Effect, Tree};
use crate::base::model::event::Action;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;

impl Tree {
    /// Marks the directories that were created for the leased `file` as implicit.
    pub(super) fn mark_created_dirs(&mut self, file: &Node) {
        for path in prunable_ancestors(file.key()) {
            if self.root().descendant(path).is_none_or(|dir| dir.created() != file.created()) {
                break;
            }
            self.nodes.make_implicit(path);
        }
    }

    /// Removes the implicit directories that `effects[start..]` have emptied by removing a file with a TTL.
    #[inline]
    pub(super) fn prune_after_leases(&mut self, effects: &mut Vec<Effect>, start: usize) {
        for position in start..effects.len() {
            let change = &effects[position].change;
            if change.action.is_removal()
                && change.prev_node.as_ref().is_some_and(|node| node.deadline().is_some())
                && self.is_pruning()
            {
                let action = if change.action == Action::Expire { Action::Expire } else { Action::Delete };
                let may_go =
                    |dir: &Node, is_emptied| is_emptied && dir.is_implicit_dir() && dir.deadline().is_none();
                let removal = self.prune_above(&change.key().clone(), action, may_go);
                effects.extend(removal);
            }
        }
    }

    /// Removes the directories that a v3 call has emptied by deleting `file`. If the call has named a `range`, the
    /// directories that it covers go even if empty directories are left in them. Without a range, a lease has ended, and
    /// the directories that the user has created stay.
    pub(super) fn prune_after_v3(
        &mut self,
        file: &Key,
        range: Option<&KeyRange>,
        action: Action,
    ) -> Option<Effect> {
        let is_covered = |dir: &Node| {
            range.is_some_and(|range| range.covers(&KeyRange::prefix(format!("{}/", dir.key()))))
                && dir.descendants_with_hidden().all(Node::is_dir)
        };
        self.prune_above(file, action, |dir, is_emptied| match range {
            Some(_) => is_emptied || is_covered(dir),
            None => is_emptied && dir.is_implicit_dir() && dir.deadline().is_none(),
        })
    }

    /// Removes the topmost of the directories above `removed` that `may_go`. It is told whether nothing else is left in one.
    fn prune_above(
        &mut self,
        removed: &Key,
        action: Action,
        may_go: impl Fn(&Node, bool) -> bool,
    ) -> Option<Effect> {
        let mut topmost = None;
        for dir in prunable_ancestors(removed).filter_map(|path| self.root().descendant(path)) {
            if !may_go(dir, dir.entries()?.len() == usize::from(topmost.is_some())) {
                break;
            }
            topmost = Some(dir.clone());
        }
        Some(self.remove(&topmost?, action))
    }
}

/// Iterates upwards, and leaves out the top level and the store's own directories.
fn prunable_ancestors(key: &Key) -> impl Iterator<Item = &str> {
    let is_own = key::parts(key).next() == Some("_spinney");
    successors(key::parent(key), |path| key::parent(path))
        .take_while(move |path| !is_own && path[1..].contains('/'))
}
