//! The nodes of the tree: lookup, and changes that copy the path to the root.

use std::collections::VecDeque;

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{self, Key};
use crate::base::model::stamp::Stamp;
use crate::base::node::{Children, Content, Node};

/// Root of the tree, and the edits that the tree has not processed yet, oldest first.
///
/// The tree updates its path index and timers from the edits after a command has succeeded. A transaction
/// that fails restores the old root and discards its edits.
pub(super) struct Nodes {
    root: Node,
    edits: VecDeque<Edit>,
}

/// Change of a node.
pub(super) enum Edit {
    /// The node was inserted. A directory is empty.
    Inserted(Node),
    /// The node was removed with everything below it. This number of its children are processed already. The node
    /// itself is processed with the first of them.
    Removed(Node, usize),
    /// The first node, a file, was replaced by the second, also a file.
    Replaced(Node, Node),
    /// The deadline of a directory changed. Its children are unchanged.
    DeadlineChanged(Key, Option<Timestamp>),
}

/// Reason why a path has no node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupError {
    /// The first node on the path that does not exist.
    Missing(Key),
    /// The path leads through this file.
    File(Key),
}

impl Nodes {
    pub(super) fn new(root: Node) -> Self {
        Self { root, edits: VecDeque::new() }
    }

    pub(super) fn root(&self) -> &Node {
        &self.root
    }

    /// Restores an earlier root and discards all edits since then.
    pub(super) fn roll_back(&mut self, root: Node) {
        self.root = root;
        self.discard_edits();
    }

    /// Whether all edits were processed.
    pub(super) fn has_no_edits(&self) -> bool {
        self.edits.is_empty()
    }

    /// Removes and returns the oldest edit.
    pub(super) fn next_edit(&mut self) -> Option<Edit> {
        self.edits.pop_front()
    }

    /// Adds the rest of the oldest edit, before all others.
    pub(super) fn return_edit(&mut self, rest: Edit) {
        self.edits.push_front(rest);
    }

    /// Forgets all edits.
    pub(super) fn discard_edits(&mut self) {
        self.edits.clear();
    }

    /// Inserts `node`, and missing directories above it with the index `index`. No node may exist at its key,
    /// and the path must not lead through a file.
    pub(super) fn insert(&mut self, node: Node, index: Index) {
        self.insert_with(node, |key| Node::directory(key, index, index, None));
    }

    /// Does the same as [`Nodes::insert`], with a function that makes the missing directories.
    pub(super) fn insert_with(&mut self, node: Node, make_directory: impl Fn(Key) -> Node) {
        let above = key::parent(node.key()).expect("the root is always there");
        let mut directory = &mut self.root;
        // Keys of the missing directories, the deepest first. Each is derived from the one below it, so that long
        // ones share their memory.
        let mut missing = Vec::new();
        for (path, name) in key::prefixes(above) {
            let children = children_of(directory);
            if children.get(name).is_none() {
                if missing.is_empty() {
                    let upwards = std::iter::successors(node.key().parent(), Key::parent);
                    missing.extend(upwards.take_while(|key| key.len() >= path.len()));
                }
                let key = missing.pop().expect("all directories below a missing one are missing");
                let made = make_directory(key);
                self.edits.push_back(Edit::Inserted(made.clone()));
                children.insert(made);
            }
            directory = children.get_mut(name).expect("the directory exists or was just created");
        }
        children_of(directory).insert(node.clone());
        self.edits.push_back(Edit::Inserted(node));
    }

    /// Replaces the file at the key of `node`. The file must exist.
    pub(super) fn replace(&mut self, node: Node) {
        let replaced = std::mem::replace(self.existing_mut(node.key()), node.clone());
        if node.is_dir() {
            self.edits.extend([Edit::Removed(replaced, 0), Edit::Inserted(node)]);
        } else {
            self.edits.push_back(Edit::Replaced(replaced, node));
        }
    }

    /// Removes the node at `path` and everything below it. The node must exist.
    pub(super) fn remove(&mut self, path: &str) {
        let above = key::parent(path).expect("the root is never removed");
        let node = children_of(self.existing_mut(above))
            .remove(key::name(path))
            .expect("the caller has checked that the node exists");
        self.edits.push_back(Edit::Removed(node, 0));
    }

    /// Sets the deadline of the directory at `path`. The directory must exist.
    pub(super) fn set_deadline(&mut self, path: &str, deadline: Option<Timestamp>) {
        let directory = self.existing_mut(path).make_mut();
        directory.deadline = deadline.into();
        // Read the deadline back: the end of time means no deadline.
        let (key, deadline) = (directory.key.clone(), directory.deadline.get());
        self.edits.push_back(Edit::DeadlineChanged(key, deadline));
    }

    /// Returns the stamp of the root for a change. A root without one gets [`Stamp::INITIAL`].
    pub(super) fn root_stamp(&mut self) -> &mut Stamp {
        self.root.make_mut().stamp.get_or_insert_with(|| Box::new(Stamp::INITIAL))
    }

    /// Returns the node at `path` for a change. The node must exist.
    fn existing_mut(&mut self, path: &str) -> &mut Node {
        key::parts(path).fold(&mut self.root, |directory, name| {
            children_of(directory).get_mut(name).expect("the caller has checked the path")
        })
    }
}

fn children_of(directory: &mut Node) -> &mut Children<Node> {
    match &mut directory.make_mut().content {
        Content::Directory(children) => children,
        Content::File(_) => unreachable!("the caller has checked that the path leads through no file"),
    }
}

/// Returns the node at the canonical `path` below `root`.
pub(super) fn find<'a>(root: &'a Node, path: &str) -> Result<&'a Node, LookupError> {
    let mut node = root;
    for (path, name) in key::prefixes(path) {
        let Some(children) = node.entries() else { return Err(LookupError::File(node.key().clone())) };
        node = children.get(name).ok_or_else(|| LookupError::Missing(Key::from_canonical(path)))?;
    }
    Ok(node)
}
