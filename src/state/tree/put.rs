//! Commands that write a node: set, create, update, compare-and-swap, create in order.

use std::sync::Arc;
use std::time::Duration;

use super::{Condition, CreateInOrder, Effect, Mismatch, Put, PutMode, Tree, TreeError, Value};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Node to be created.
struct NewNode {
    key: Key,
    value: Value,
    deadline: Option<Timestamp>,
    dir: bool,
}

impl Tree {
    pub(super) fn put(&mut self, put: Put) -> Result<Effect, TreeError> {
        match put.mode {
            PutMode::Set => self.set(put),
            PutMode::Create => self.create(put),
            PutMode::Update => self.update(put),
            PutMode::Swap(ref condition) => {
                let existing = self.matching_file(&put.key, condition)?;
                Ok(self.update_file(put, &existing, Action::CompareAndSwap))
            }
        }
    }

    /// Replaces any file by a new node with a new `created` index.
    fn set(&mut self, put: Put) -> Result<Effect, TreeError> {
        let mut value = put.value;
        if put.refresh {
            value = Value::new(self.get(&put.key)?.value());
        }
        let deadline = self.deadline(put.ttl_ms);
        let previous = self.present_node(&put.key)?;
        if let Some(directory) = previous.as_ref().filter(|node| node.is_dir()) {
            return Err(TreeError::NotAFile { key: directory.key().clone(), index: self.index });
        }
        let new = NewNode { key: put.key, value, deadline, dir: put.dir };
        Ok(self.write_new(new, Action::Set, previous, put.refresh))
    }

    fn create(&mut self, put: Put) -> Result<Effect, TreeError> {
        // As in v2, "create" with "refresh" writes an empty value.
        let value = if put.refresh { Value::default() } else { put.value };
        let deadline = self.deadline(put.ttl_ms);
        self.create_new(NewNode { key: put.key, value, deadline, dir: put.dir })
    }

    pub(super) fn create_in_order(&mut self, create: CreateInOrder) -> Result<Effect, TreeError> {
        let Ok(key) = create.directory.join(&format!("{:020}", self.index.next().get())) else {
            return Err(TreeError::TooDeep { key: create.directory, index: self.index });
        };
        let deadline = self.deadline(create.ttl_ms);
        self.create_new(NewNode { key, value: create.value, deadline, dir: create.dir })
    }

    fn create_new(&mut self, new: NewNode) -> Result<Effect, TreeError> {
        match self.present_node(&new.key)? {
            Some(_) => Err(TreeError::KeyExists { key: new.key, index: self.index }),
            None => Ok(self.write_new(new, Action::Create, None, false)),
        }
    }

    /// Updates a file, which keeps its `created` index. A directory gets a new deadline and no other change.
    fn update(&mut self, put: Put) -> Result<Effect, TreeError> {
        let index = self.index;
        if put.key.is_root() {
            return Err(TreeError::RootReadOnly { index });
        }
        let existing = self.get(&put.key)?.clone();
        if !existing.is_dir() {
            return Ok(self.update_file(put, &existing, Action::Update));
        }
        if !put.value.0.is_empty() {
            return Err(TreeError::NotAFile { key: put.key, index });
        }
        let deadline = self.deadline(put.ttl_ms);
        let index = self.take_index();
        self.nodes.set_deadline(&put.key, deadline);
        // As in v2, the result has the index of this change, but the directory keeps its `modified` index.
        let node = Node::directory(put.key, existing.created(), index, deadline);
        Ok(self.effect(Action::Update, node, Some(existing.without_children()), put.refresh))
    }

    /// Returns the file at `key` if it meets `condition`.
    pub(super) fn matching_file(&self, key: &Key, condition: &Condition) -> Result<Node, TreeError> {
        let index = self.index;
        if key.is_root() {
            return Err(TreeError::RootReadOnly { index });
        }
        let existing = self.get(key)?;
        if existing.is_dir() {
            return Err(TreeError::NotAFile { key: key.clone(), index });
        }
        match mismatch(existing, condition) {
            None => Ok(existing.clone()),
            Some(mismatch) => {
                let current = Some(existing.clone());
                Err(TreeError::CompareFailed { key: key.clone(), mismatch, current, index })
            }
        }
    }

    /// Writes a new value and deadline to the file `existing`, which keeps its `created` index.
    fn update_file(&mut self, put: Put, existing: &Node, action: Action) -> Effect {
        let value = if put.refresh { Box::from(existing.value()) } else { put.value.0 };
        let deadline = self.deadline(put.ttl_ms);
        let index = self.take_index();
        let stamp = self.stamp_of_write(existing.key(), Some(existing), put.refresh);
        let node =
            Node::stamped_file(existing.key().clone(), existing.created(), index, deadline, value, stamp);
        self.nodes.replace(node.clone());
        self.effect(action, node, Some(existing.clone()), put.refresh)
    }

    /// Returns the existing node at `key`, if there is one. Returns an error if no node can be written there:
    /// for the root, and below a file.
    fn present_node(&self, key: &Key) -> Result<Option<Node>, TreeError> {
        if key.is_root() {
            return Err(TreeError::RootReadOnly { index: self.index });
        }
        match self.get(key) {
            Ok(node) => Ok(Some(node.clone())),
            Err(TreeError::KeyNotFound { .. }) => Ok(None),
            Err(refused) => Err(refused),
        }
    }

    fn write_new(&mut self, new: NewNode, action: Action, previous: Option<Node>, refresh: bool) -> Effect {
        let index = self.take_index();
        let node = if new.dir {
            Node::directory(new.key, index, index, new.deadline)
        } else {
            let stamp = self.stamp_of_write(&new.key, previous.as_ref(), refresh);
            Node::stamped_file(new.key, index, index, new.deadline, new.value.0, stamp)
        };
        match &previous {
            Some(_) => self.nodes.replace(node.clone()),
            None => self.nodes.insert(node.clone(), index),
        }
        // The change shows the directory as it was created, without later children.
        self.effect(action, node, previous, refresh)
    }

    pub(super) fn effect(&self, action: Action, node: Node, previous: Option<Node>, refresh: bool) -> Effect {
        let mut change = Change::new(action, node, previous, self.time);
        change.refresh = refresh;
        Effect::new(Arc::new(change), None)
    }

    pub(super) fn take_index(&mut self) -> Index {
        self.index = self.index.next();
        self.index
    }

    pub(super) fn deadline(&self, ttl_ms: Option<u64>) -> Option<Timestamp> {
        ttl_ms.map(|ttl| self.time.after(Duration::from_millis(ttl)))
    }
}

/// Returns the difference between `existing` and `condition`, if there is one.
fn mismatch(existing: &Node, condition: &Condition) -> Option<Mismatch> {
    let index = condition.index.filter(|&index| index != existing.modified());
    let value = condition.value.as_ref().filter(|value| *value.0 != *existing.value());
    (index.is_some() || value.is_some()).then(|| Mismatch {
        value: value.map(|value| (value.clone(), Value::new(existing.value()))),
        index: index.map(|index| (index, existing.modified())),
    })
}
