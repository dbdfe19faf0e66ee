//! Operations on one node: set, create, update, compare-and-swap, create in order, delete, compare-and-delete
//! and expire.

use std::sync::Arc;
use std::time::Duration;

use super::nodes::{LookupError, find};
use super::{
    Condition, CreateInOrder, Delete, Effect, Facts, Mismatch, PutCommand, PutMode, Tree, TreeError, Value,
    facts, unstated,
};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{InOrderName, Key};
use crate::base::node::{Node, NodeMetadata};

/// Node to be created.
struct NewNode {
    key: Key,
    value: Value,
    deadline: Option<Timestamp>,
    dir: bool,
    /// What the writer has stated.
    facts: Facts,
}

impl Tree {
    /// For [`PutMode::Replace`], the caller has deleted any directory at the key.
    pub(super) fn put(&mut self, put: PutCommand) -> Result<Effect, TreeError> {
        if put.omits_value {
            self.check_has_no_value(&put)?;
        }
        match put.mode {
            PutMode::Set | PutMode::KeepDeadline | PutMode::Replace => self.set(put),
            PutMode::Create => self.create(put),
            PutMode::Update => self.update(put),
            PutMode::Swap(ref condition) => {
                let existing = self.matching_file(&put.key, condition)?;
                Ok(self.update_file(put, &existing, Action::CompareAndSwap))
            }
            PutMode::KeepLease => {
                let existing = self.matching_file(&put.key, &Condition::default())?;
                Ok(self.update_file(put, &existing, Action::Update))
            }
        }
    }

    /// Fails if `put` would erase a value. A condition that fails comes first, because callers expect that error.
    #[cold]
    fn check_has_no_value(&self, put: &PutCommand) -> Result<(), TreeError> {
        if let Some(condition) = put.mode.condition() {
            self.matching_file(&put.key, condition)?;
        }
        match self.get(&put.key) {
            Ok(file) if !file.value().is_empty() => {
                Err(TreeError::HasValue { key: put.key.clone(), index: self.index })
            }
            _ => Ok(()),
        }
    }

    /// Writes a new node, with a new `created` index. It replaces an existing file, but fails on a directory.
    fn set(&mut self, put: PutCommand) -> Result<Effect, TreeError> {
        if put.refresh {
            self.get(&put.key)?;
        }
        let deadline = match put.mode {
            PutMode::KeepDeadline => self.deadline_before_transaction(&put.key),
            _ => self.deadline(put.ttl_ms),
        };
        let previous = self.present_node(&put.key)?;
        if let Some(directory) = previous.as_ref().filter(|node| node.is_dir()) {
            return Err(TreeError::NotAFile { key: directory.key().clone(), index: self.index });
        }

        // etcd's v2 API also refreshes a file in this mode.
        let facts = match &previous {
            Some(file) if put.refresh && !put.dir => facts::of_update(&put, file),
            _ => put.facts,
        };
        let value = if put.refresh { Value::new(self.get(&put.key)?.value()) } else { put.value };
        let new = NewNode { key: put.key, value, deadline, dir: put.dir, facts };
        Ok(self.write_new(new, Action::Set, previous, put.refresh))
    }

    fn deadline_before_transaction(&self, key: &Key) -> Option<Timestamp> {
        self.root_before.as_ref().unwrap_or(self.root()).descendant(key)?.deadline()
    }

    fn create(&mut self, put: PutCommand) -> Result<Effect, TreeError> {
        // As in etcd v2, a create with the `refresh` flag writes an empty value.
        let value = if put.refresh { Value::default() } else { put.value };
        let deadline = self.deadline(put.ttl_ms);
        self.create_new(NewNode { key: put.key, value, deadline, dir: put.dir, facts: put.facts })
    }

    pub(super) fn create_in_order(&mut self, create: CreateInOrder) -> Result<Effect, TreeError> {
        let Ok(key) = create.directory.join(&InOrderName::of(self.index.next().get())) else {
            return Err(TreeError::TooDeep { key: create.directory, index: self.index });
        };
        let deadline = self.deadline(create.ttl_ms);
        self.create_new(NewNode { key, value: create.value, deadline, dir: create.dir, facts: create.facts })
    }

    fn create_new(&mut self, new: NewNode) -> Result<Effect, TreeError> {
        match self.present_node(&new.key)? {
            Some(_) => Err(TreeError::KeyExists { key: new.key, index: self.index }),
            None => Ok(self.write_new(new, Action::Create, None, false)),
        }
    }

    /// Updates an existing node. A file keeps its `created` index. For a directory, only the deadline
    /// changes.
    fn update(&mut self, put: PutCommand) -> Result<Effect, TreeError> {
        let index = self.index;
        if put.key.is_root() {
            return Err(TreeError::RootReadOnly { index });
        }
        let existing = self.get(&put.key)?.clone();
        if !existing.is_dir() {
            return Ok(self.update_file(put, &existing, Action::Update));
        }

        // The node is a directory, which cannot store a value.
        if !put.value.0.is_empty() {
            return Err(TreeError::NotAFile { key: put.key, index });
        }
        let deadline = self.deadline(put.ttl_ms);
        let index = self.take_index();
        self.nodes.set_deadline(&put.key, deadline);
        // As in etcd v2, the reported node carries the index of this change, although the stored directory
        // keeps its old `modified` index.
        let node = Node::directory(put.key, existing.created(), index, deadline).with_facts(existing.facts());
        Ok(self.effect(Action::Update, node, Some(existing.without_children()), put.refresh))
    }

    /// Returns the file at `key` if it meets `condition`.
    fn matching_file(&self, key: &Key, condition: &Condition) -> Result<Node, TreeError> {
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
    fn update_file(&mut self, put: PutCommand, existing: &Node, action: Action) -> Effect {
        let is_registration = put.refresh && self.is_registering || unstated::renews_registration(&put);
        let facts = facts::of_update(&put, existing);
        // A lease renews its key in the transaction that writes it.
        if put.refresh && existing.created() == self.index && self.is_in_transaction && self.is_pruning() {
            self.mark_created_dirs(existing);
        }
        let value = if put.refresh { Box::from(existing.value()) } else { put.value.0 };
        let deadline = self.deadline(put.ttl_ms);
        let index = self.take_index();
        let mut v3 = self.v3_metadata_of_write(existing.key(), Some(existing), put.refresh);
        if let (PutMode::KeepLease, Some(v3)) = (&put.mode, &mut v3) {
            v3.lease = existing.v3_metadata().lease;
        }

        let metadata = NodeMetadata::new(deadline, v3, facts);
        let node = Node::file_with(existing.key().clone(), existing.created(), index, value, metadata);
        self.nodes.replace(node.clone());
        if is_registration && let Some(ttl_ms) = put.ttl_ms {
            self.protect(&node, ttl_ms);
        }
        self.effect(action, node, Some(existing.clone()), put.refresh)
    }

    /// Returns the node at `key`, or `None` if the key is free. Fails if nothing can be written there,
    /// because the key is the root or lies below a file.
    fn present_node(&self, key: &Key) -> Result<Option<Node>, TreeError> {
        if key.is_root() {
            return Err(TreeError::RootReadOnly { index: self.index });
        }
        match self.file(key).map_or_else(|| find(self.root(), key), Ok) {
            Ok(node) => Ok(Some(node.clone())),
            Err(LookupError::Missing(_)) => Ok(None),
            Err(LookupError::File(key)) => Err(TreeError::NotADirectory { key, index: self.index }),
        }
    }

    /// Stores `new` in the tree at the next index. `previous` is the file that it replaces, if any.
    fn write_new(&mut self, new: NewNode, action: Action, previous: Option<Node>, refresh: bool) -> Effect {
        let index = self.take_index();
        let node = if new.dir {
            Node::directory(new.key, index, index, new.deadline).with_facts(new.facts)
        } else {
            let v3 = self.v3_metadata_of_write(&new.key, previous.as_ref(), refresh);
            let facts = facts::of_new_node(new.facts, previous.as_ref());
            Node::file_with(new.key, index, index, new.value.0, NodeMetadata::new(new.deadline, v3, facts))
        };
        match &previous {
            Some(_) => self.nodes.replace(node.clone()),
            None => self.nodes.insert(node.clone(), index),
        }
        // If `node` is a directory, copy-on-write keeps it empty in the event, even when children are added
        // later.
        self.effect(action, node, previous, refresh)
    }

    pub(super) fn effect(&self, action: Action, node: Node, previous: Option<Node>, refresh: bool) -> Effect {
        let mut change = Change::new(action, node, previous, self.time);
        change.refresh = refresh;
        Effect::new(Arc::new(change), None)
    }

    /// Increments the tree's index, and returns it as the index of a new change.
    pub(super) fn take_index(&mut self) -> Index {
        self.index = self.index.next();
        self.index
    }

    /// Converts a TTL to a deadline, counting from the time of the current command.
    pub(super) fn deadline(&self, ttl_ms: Option<u64>) -> Option<Timestamp> {
        ttl_ms.map(|ttl| self.time.after(Duration::from_millis(ttl)))
    }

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

/// Returns how `existing` differs from what `condition` expects, or `None` if it meets the condition.
fn mismatch(existing: &Node, condition: &Condition) -> Option<Mismatch> {
    let index = condition.index.filter(|&index| index != existing.modified());
    let value = condition.value.as_ref().filter(|value| *value.0 != *existing.value());
    if index.is_none() && value.is_none() {
        return None;
    }
    Some(Mismatch {
        value: value.map(|value| (value.clone(), Value::new(existing.value()))),
        index: index.map(|index| (index, existing.modified())),
    })
}
