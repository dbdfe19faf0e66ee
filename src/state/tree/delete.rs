//! Commands that remove a node: delete, compare-and-delete, expire.

use std::sync::Arc;

use super::{Delete, Effect, Tree, TreeError};
use crate::base::model::event::{Action, Change};
use crate::base::node::Node;

impl Tree {
    pub(super) fn delete(&mut self, delete: Delete) -> Result<Effect, TreeError> {
        let index = self.index;
        if let Some(condition) = &delete.condition {
            // Like etcd v2, a conditional delete of the root reports "not a file" rather than "read-only".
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
        if !delete.recursive
            && let Some(children) = existing.entries()
        {
            if !delete.dir {
                return Err(TreeError::NotAFile { key: delete.key, index });
            }
            if !children.is_empty() {
                return Err(TreeError::DirectoryNotEmpty { key: delete.key, index });
            }
        }
        Ok(self.remove(&existing, Action::Delete))
    }

    /// Removes the node at `path` because its TTL has run out. The node must exist.
    pub(super) fn expire(&mut self, path: &str) -> Effect {
        let existing = self.get(path).expect("the caller has checked that the node exists").clone();
        self.remove(&existing, Action::Expire)
    }

    /// Removes `existing` and everything below it, as one change that watchers see as `action`.
    pub(super) fn remove(&mut self, existing: &Node, action: Action) -> Effect {
        let index = self.take_index();
        self.nodes.remove(existing.key());

        // The change's new node is a tombstone, without a value, a deadline or children.
        let key = existing.key().clone();
        let created = existing.created();
        let node = if existing.is_dir() {
            Node::directory(key, created, index, None)
        } else {
            Node::file(key, created, index, None, Box::default())
        };
        let change = Change::new(action, node, Some(existing.without_children()), self.time);
        let removed_directory = if existing.is_dir() { Some(existing.clone()) } else { None };
        Effect::new(Arc::new(change), removed_directory)
    }
}
