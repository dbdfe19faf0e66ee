//! State machine of a mirror, which gets changes and images in place of commands.

use std::sync::Arc;

use super::state_machine::StateMachine;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::state::tree::Tree;
use crate::state::watch::{CatchUp, History};

impl StateMachine {
    /// Applies `changes` under one lock, then publishes them. The state is at `index` and `time` afterwards. Returns
    /// `None` if they do not fit the tree, which is unchanged then.
    pub(crate) fn follow(&self, changes: &[Arc<Change>], index: Index, time: Timestamp) -> Option<CatchUp> {
        let mut tree = self.tree.write_again();
        let effects = tree.apply_changes(changes, index, time)?;
        self.set_tree_bytes(tree.bytes());
        drop(tree);
        let mut catch_up = CatchUp::Served;
        for effect in effects {
            self.hub.pass_to(Index::new(effect.change.index().get() - 1));
            if self.hub.publish(&effect.change, effect.removed.as_ref()) == CatchUp::Start {
                catch_up = CatchUp::Start;
            }
        }
        self.hub.pass_to(index);
        Some(catch_up)
    }

    /// Replaces tree and history at once. Their index must not be smaller than the current one.
    pub(crate) fn replace(&self, tree: Tree, history: History) -> CatchUp {
        self.set_tree_bytes(tree.bytes());
        // Freeing a large tree takes long, so it is dropped after the lock.
        let _replaced = std::mem::replace(&mut *self.tree.write(), tree);
        self.hub.replace_history(history)
    }
}
