//! Updates the state machine of a mirror: a store that follows a member without taking part in Raft. A mirror
//! runs no commands. It receives finished changes, or a complete copy of the content.

use std::sync::Arc;

use super::state_machine::StateMachine;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::state::tree::Tree;
use crate::state::watch::{CatchUp, History};

impl StateMachine {
    /// Applies `changes` to a mirror's tree atomically, advances the tree to `index` and `time`, and notifies
    /// the watchers.
    ///
    /// Returns whether the caller has to start the catch-up thread for slow watchers. Returns `None`, and
    /// changes nothing, if the changes are inconsistent with the tree.
    pub(crate) fn follow(&self, changes: &[Arc<Change>], index: Index, time: Timestamp) -> Option<CatchUp> {
        let mut tree = self.tree.write_again();
        let effects = tree.apply_changes(changes, index, time)?;
        self.set_tree_bytes(tree.bytes());
        drop(tree);

        let mut catch_up = CatchUp::NotNeeded;
        for effect in effects {
            // A mirror does not receive every change, so step over any gap in the indexes first.
            self.hub.pass_to(Index::new(effect.change.index().get() - 1));
            if self.hub.publish(&effect.change, effect.removed.as_ref()) == CatchUp::Start {
                catch_up = CatchUp::Start;
            }
        }
        self.hub.pass_to(index);
        Some(catch_up)
    }

    /// Replaces a mirror's tree and history. Their index must not be less than the current one. Returns
    /// whether the caller has to start the catch-up thread for slow watchers.
    pub(crate) fn replace(&self, tree: Tree, history: History) -> CatchUp {
        self.set_tree_bytes(tree.bytes());
        // Freeing a large tree is slow, so keep the old one until the lock has been released.
        let _replaced = std::mem::replace(&mut *self.tree.write(), tree);
        self.hub.replace_history(history)
    }
}
