//! Commands that remove a node: delete, compare-and-delete, expire.

use std::sync::Arc;

use super::{Delete, Effect, Tree, TreeError};
use crate::base::model::event::{Action, Change};
use crate::base::node::Node;

impl Tree {
    pub(super) fn delete(&mut self, delete: Delete) -> Result<Effect, TreeError> {
        let index = self.index;
        if let Some(condition) = &delete.condition {
            // As in v2, the error for the root is that it is a directory.
            if delete.key.is_root() {
                return Err(TreeError::NotAFile { key: delete.key, index });
            }
            let existing = self.matching_file(&delete.key, condition)?;
            return Ok(self.remove(&existing, Action::CompareAndDelete));
        }
        if delete.key.is_root() {
            return Err(TreeError::RootReadOnly { index });
        }
        let existing = self.get(&delete.key)?.clone();
        if let Some(children) = existing.entries().filter(|_| !delete.recursive) {
            if !delete.dir {
                return Err(TreeError::NotAFile { key: delete.key, index });
            }
            if !children.is_empty() {
                return Err(TreeError::DirectoryNotEmpty { key: delete.key, index });
            }
        }
        Ok(self.remove(&existing, Action::Delete))
    }

    /// Removes the node at `path`. It must exist, and its deadline must be reached.
    pub(super) fn expire(&mut self, path: &str) -> Effect {
        let existing = self.get(path).expect("the caller has checked that the node exists").clone();
        self.remove(&existing, Action::Expire)
    }

    pub(super) fn remove(&mut self, existing: &Node, action: Action) -> Effect {
        let index = self.take_index();
        self.nodes.remove(existing.key());
        let (key, created) = (existing.key().clone(), existing.created());
        // The change shows the removed node without value, deadline and children.
        let node = if existing.is_dir() {
            Node::directory(key, created, index, None)
        } else {
            Node::file(key, created, index, None, Box::default())
        };
        let change = Change::new(action, node, Some(existing.without_children()), self.time);
        Effect::new(Arc::new(change), existing.is_dir().then(|| existing.clone()))
    }
}
