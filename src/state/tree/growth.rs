//! Growth: the memory that operations need, computed before they run.
//!
//! The size of a command says little about it. A key of 4 KiB can create a thousand directories, and each counts
//! with its whole key.
//!
//! Growth is the size of all nodes that the operations create. A node that replaces a file of the tree counts as far
//! as it is larger. Nothing else is subtracted: the events of a transaction keep each node that it deletes or
//! writes twice. So growth limits the memory while the command runs, and the size of the tree afterwards.
//!
//! Conditions are ignored, because they may hold by the time the command runs. So both branches of a v3 transaction count.

#[cfg(test)]
mod tests;

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::v3::{self, Action, Write};
use super::{CreateInOrder, OperationRef, Put, PutMode};
use crate::base::model::key::{self, Key};
use crate::base::node::{NODE_BYTES, Node};

/// Length that a node's key has beyond that of its directory, if it is created in order.
const IN_ORDER_NAME_BYTES: usize = 21;

/// Upper bound of the growth by a v3 lease: its file, and the two directories above it.
const LEASE_BYTES: usize = 3 * (NODE_BYTES + 64);

/// Length that the path of a v3 file gains if it is a directory's own value.
const OWN_VALUE_BYTES: usize = 1 + v3::OWN_VALUE.len();

/// Returns an upper bound of [`growth`] in any tree. It reads no key, and allocates nothing.
pub(crate) fn growth_bound<'a>(operations: impl Iterator<Item = OperationRef<'a>>) -> usize {
    let path = |key: &str, more_parts: usize, more_bytes: usize| {
        // Each part has a slash and at least one more byte.
        (key.len() / 2 + more_parts).saturating_mul(NODE_BYTES + key.len() + more_bytes)
    };
    let bound = |operation| match operation {
        OperationRef::Delete(_) => 0,
        // It copies a value that only the tree knows.
        OperationRef::Put(put) if put.refresh => usize::MAX,
        OperationRef::Put(put) => path(&put.key, 0, 0).saturating_add(put.value.0.len()),
        OperationRef::CreateInOrder(create) => {
            path(&create.directory, 1, IN_ORDER_NAME_BYTES).saturating_add(create.value.0.len())
        }
    };
    operations.map(bound).fold(0, usize::saturating_add)
}

/// Returns the growth of the tree below `root` by `operations`, in bytes as [`Node::bytes`] counts them.
///
/// Stops after the first operation that takes the sum beyond `limit`, so that its own memory is limited, too.
pub(crate) fn growth<'a>(
    root: &'a Node,
    operations: impl Iterator<Item = OperationRef<'a>>,
    limit: usize,
) -> usize {
    let mut outline = Outline::new(root);
    for operation in operations {
        match operation {
            OperationRef::Put(put) => outline.put(put),
            OperationRef::Delete(delete) => outline.delete(&delete.key),
            OperationRef::CreateInOrder(create) => outline.create_in_order(create),
        }
        if outline.bytes > limit {
            break;
        }
    }
    outline.bytes
}

/// Returns an upper bound of [`v3_growth`] in any tree.
pub(crate) fn v3_growth_bound(action: &Action) -> usize {
    let bound = |put: &v3::Put| {
        // It copies a value that only the tree knows.
        let Some(value) = &put.value else { return usize::MAX };
        // No byte of a key takes more than four in its path.
        let node = NODE_BYTES + 4 * put.key.len() + 2 * OWN_VALUE_BYTES;
        let parts = 2 + put.key.iter().filter(|&&byte| byte == b'/').count();
        parts.saturating_mul(node).saturating_add(value.0.len())
    };
    let lease = if matches!(action, Action::Grant { .. }) { LEASE_BYTES } else { 0 };
    v3_puts(action).map(bound).fold(lease, usize::saturating_add)
}

/// Does the same as [`growth`], for a write of etcd's v3 API.
pub(crate) fn v3_growth(root: &Node, action: &Action, limit: usize) -> usize {
    if matches!(action, Action::Grant { .. }) {
        return LEASE_BYTES;
    }
    let puts: Vec<(&v3::Put, Key)> =
        v3_puts(action).filter_map(|put| Some((put, v3::path_of(&put.key).ok()?))).collect();
    let mut outline = Outline::new(root);
    for (put, path) in &puts {
        let replaced = v3::get(root, &put.key);
        let value =
            put.value.as_ref().map(|value| &*value.0).or(replaced.map(Node::value)).unwrap_or_default();
        outline.create_directories(key::parent(path).unwrap_or_default());
        outline.add(match replaced {
            Some(file) => value.len().saturating_sub(file.value().len()),
            // This file becomes an own value, or one that is in the way does.
            None => NODE_BYTES + path.len() + OWN_VALUE_BYTES + value.len(),
        });
        if outline.bytes > limit {
            break;
        }
    }
    outline.bytes
}

fn v3_puts(action: &Action) -> impl Iterator<Item = &v3::Put> {
    let writes = if let Action::Txn(txn) = action { Some(txn.writes()) } else { None };
    writes
        .into_iter()
        .flatten()
        .filter_map(|write| if let Write::Put(put) = write { Some(put) } else { None })
}

/// The part of the tree that the operations so far have visited, without keys and values.
struct Outline<'a> {
    /// The root comes first.
    slots: Vec<Slot<'a>>,
    /// Position of a slot by that of its directory, and by its name. Never iterated.
    children: HashMap<(usize, &'a str), usize, RandomState>,
    /// Growth so far.
    bytes: usize,
}

/// State of one key.
#[derive(Clone, Copy)]
enum Slot<'a> {
    /// The node of the tree. Its children may have changed.
    Unchanged(&'a Node),
    NewDirectory,
    NewFile {
        value_bytes: usize,
    },
    Missing,
}

impl Slot<'_> {
    fn is_dir(self) -> bool {
        matches!(self, Self::NewDirectory) || matches!(self, Self::Unchanged(node) if node.is_dir())
    }
}

impl<'a> Outline<'a> {
    fn new(root: &'a Node) -> Self {
        Self { slots: vec![Slot::Unchanged(root)], children: HashMap::default(), bytes: 0 }
    }

    fn put(&mut self, Put { key, mode, value, dir, refresh, .. }: &'a Put) {
        let may_create = *mode == PutMode::Create || *mode == PutMode::Set && !refresh;
        let (Some(above), name) = (key::parent(key), key.name()) else { return };
        let directory = if may_create { Some(self.create_directories(above)) } else { self.find(above) };
        let previous = directory.map_or(Slot::Missing, |directory| self.child(directory, name));
        let (kept_bytes, replaced_bytes) = match previous {
            // The operation sets the TTL of the directory, or fails.
            _ if previous.is_dir() => return,
            Slot::Missing if *refresh && !may_create => return,
            Slot::Unchanged(file) => (file.value().len(), file.bytes()),
            Slot::NewFile { value_bytes } => (value_bytes, 0),
            Slot::NewDirectory | Slot::Missing => (0, 0),
        };
        let (slot, value_bytes) = if *dir && matches!(mode, PutMode::Set | PutMode::Create) {
            (Slot::NewDirectory, 0)
        } else {
            let value_bytes = if *refresh { kept_bytes } else { value.0.len() };
            (Slot::NewFile { value_bytes }, value_bytes)
        };
        self.add((NODE_BYTES + key.len() + value_bytes).saturating_sub(replaced_bytes));
        if let Some(directory) = directory {
            self.set_child(directory, name, slot);
        }
    }

    fn delete(&mut self, path: &'a str) {
        if let Some(directory) = key::parent(path).and_then(|above| self.find(above)) {
            self.set_child(directory, key::name(path), Slot::Missing);
        }
    }

    fn create_in_order(&mut self, CreateInOrder { directory, value, dir, .. }: &'a CreateInOrder) {
        self.create_directories(directory);
        let above_bytes = if directory.is_root() { 0 } else { directory.len() };
        self.add(NODE_BYTES + above_bytes + IN_ORDER_NAME_BYTES + if *dir { 0 } else { value.0.len() });
    }

    /// Returns the position of the directory at `path`, if there is one.
    fn find(&mut self, path: &'a str) -> Option<usize> {
        key::parts(path).try_fold(0, |directory, name| self.enter(directory, name))
    }

    /// Returns the position of the directory at `path`, after counting the missing directories on the way. A file
    /// counts as missing, because another write may delete it first.
    fn create_directories(&mut self, path: &'a str) -> usize {
        key::prefixes(path).fold(0, |directory, (path, name)| {
            self.enter(directory, name).unwrap_or_else(|| {
                self.add(NODE_BYTES + path.len());
                self.set_child(directory, name, Slot::NewDirectory)
            })
        })
    }

    /// Returns the position of a child that is a directory.
    fn enter(&mut self, directory: usize, name: &'a str) -> Option<usize> {
        if let Some(&position) = self.children.get(&(directory, name)) {
            return self.slots[position].is_dir().then_some(position);
        }
        let child = self.child(directory, name);
        child.is_dir().then(|| self.set_child(directory, name, child))
    }

    fn child(&self, directory: usize, name: &'a str) -> Slot<'a> {
        match (self.children.get(&(directory, name)), self.slots[directory]) {
            (Some(&position), _) => self.slots[position],
            (None, Slot::Unchanged(node)) => node.child(name).map_or(Slot::Missing, Slot::Unchanged),
            (None, _) => Slot::Missing,
        }
    }

    /// Gives a child a new slot, so that it has none of the children of its former one.
    fn set_child(&mut self, directory: usize, name: &'a str, slot: Slot<'a>) -> usize {
        let position = self.slots.len();
        self.slots.push(slot);
        self.children.insert((directory, name), position);
        position
    }

    fn add(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}
