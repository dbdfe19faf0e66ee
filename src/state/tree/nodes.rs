//! Low-level lookup, insertion and removal of nodes. A write copies those directories on its path that
//! readers still share, so that the readers do not see it.

use std::collections::VecDeque;

use super::grace::GraceState;
use super::{Facts, Role};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{self, Key};
use crate::base::model::v3_metadata::V3Metadata;
use crate::base::node::{Children, Content, Node, NodeData};

/// The root of the tree, with a queue of the changes that are not yet reflected in the path index and the
/// timers.
///
/// The tree updates its path index and timers from the changes after a command has succeeded. A transaction
/// that fails undoes its changes instead.
pub(super) struct Nodes {
    root: Node,
    changes: VecDeque<NodeChange>,
}

/// A change that has been made to the nodes, and must still be applied to the tree's path index and timers.
pub(super) enum NodeChange {
    /// The node was inserted. If it is a directory, it was empty at that time.
    Inserted(Node),
    /// `node` was removed with everything below it. A large directory is processed in batches, and
    /// `children_done` counts the children that earlier batches have handled. The first batch also handles
    /// `node` itself.
    Removed { node: Node, children_done: usize },
    /// The file `old` was replaced by the file `new`.
    Replaced { old: Node, new: Node },
    /// The metadata of the directory `old`, which is given without its children, changed. It now has this `deadline`.
    DirectoryChanged { old: Node, deadline: Option<Timestamp> },
    /// The file, which was just written, is to get a grace period after an outage.
    Protected(Node, GraceState),
}

/// The reason why no node was found at a path.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupError {
    /// The first node on the path that does not exist has a key of this length. Most callers need no copy of that key.
    Missing(usize),
    /// The node at this key is a file, but the path continues below it.
    File(Key),
}

impl Nodes {
    pub(super) fn new(root: Node) -> Self {
        Self { root, changes: VecDeque::new() }
    }

    pub(super) fn root(&self) -> &Node {
        &self.root
    }

    /// Undoes all queued changes. Restoring an earlier root would be simpler, but while that is held, each write has
    /// to copy the directories on its path.
    pub(super) fn roll_back(&mut self) {
        for change in std::mem::take(&mut self.changes).into_iter().rev() {
            match change {
                NodeChange::Inserted(node) => self.remove(node.key()),
                NodeChange::Removed { node, .. } => self.insert(node, Index::default()),
                NodeChange::Replaced { old, .. } => self.replace(old),
                NodeChange::DirectoryChanged { mut old, .. } => {
                    self.existing_mut(old.key()).make_mut().metadata = old.make_mut().metadata.clone();
                }
                NodeChange::Protected(..) => {}
            }
            self.discard_changes();
        }
    }

    /// Whether the queue of changes is empty, which means that the tree's path index and timers are up to date.
    pub(super) fn has_no_changes(&self) -> bool {
        self.changes.is_empty()
    }

    /// Removes and returns the oldest change.
    pub(super) fn next_change(&mut self) -> Option<NodeChange> {
        self.changes.pop_front()
    }

    /// Puts the unfinished part of a change at the front of the queue, so that it is processed next.
    pub(super) fn push_front_change(&mut self, rest: NodeChange) {
        self.changes.push_front(rest);
    }

    /// Empties the queue of changes. The nodes themselves stay as they are.
    pub(super) fn discard_changes(&mut self) {
        self.changes.clear();
    }

    /// Inserts `node`, and creates any missing parent directories with `index` as their creation index. The
    /// node's key must be unused, and none of its ancestors may be a file.
    pub(super) fn insert(&mut self, node: Node, index: Index) {
        let facts = if node.facts().is_recorded() { Facts::DATA } else { Facts::UNRECORDED };
        self.insert_with(node, |key| Node::directory(key, index, index, None).with_facts(facts));
    }

    /// Inserts `node` like [`Nodes::insert`], but calls `make_directory` to create each missing parent
    /// directory.
    pub(super) fn insert_with(&mut self, node: Node, make_directory: impl Fn(Key) -> Node) {
        let parent_path = key::parent(node.key()).expect("the root is always there");
        let directory = match self.find_mut(parent_path) {
            Some(directory) => directory,
            None => self.create_parents(node.key(), make_directory),
        };
        children_of(directory).insert(node.clone());

        // Mirrors and reconstructed trees learn of a queue here, too, so its directories need no changes of their own.
        if node.facts().role() == Some(Role::InQueue)
            && matches!(directory.facts().role(), None | Some(Role::Data))
            && !directory.key().is_root()
        {
            self.change_directory(parent_path, |directory| {
                directory.metadata.set_facts(Facts::of(Role::QueuePart))
            });
        }
        self.changes.push_back(NodeChange::Inserted(node));
    }

    /// Creates the missing directories above `child`, and returns its parent.
    fn create_parents(&mut self, child: &Key, make_directory: impl Fn(Key) -> Node) -> &mut Node {
        let parent_path = key::parent(child).expect("the root is always there");
        let mut directory = &mut self.root;

        // The keys of the missing directories, deepest first. Each is derived from its child's key, so that
        // long keys share one allocation.
        let mut missing = Vec::new();
        for (path, name) in key::prefixes(parent_path) {
            let children = children_of(directory);
            if children.get(name).is_none() {
                if missing.is_empty() {
                    let upwards = std::iter::successors(child.parent(), Key::parent);
                    missing.extend(upwards.take_while(|key| key.len() >= path.len()));
                }
                let key = missing.pop().expect("all directories below a missing one are missing");
                let made = make_directory(key);
                self.changes.push_back(NodeChange::Inserted(made.clone()));
                children.insert(made);
            }
            directory = children.get_mut(name).expect("the directory exists or was just created");
        }
        directory
    }

    /// Replaces the file at the key of `node`. The file must exist.
    pub(super) fn replace(&mut self, node: Node) {
        let replaced = std::mem::replace(self.existing_mut(node.key()), node.clone());
        if node.is_dir() {
            self.changes.extend([
                NodeChange::Removed { node: replaced, children_done: 0 },
                NodeChange::Inserted(node),
            ]);
        } else {
            self.changes.push_back(NodeChange::Replaced { old: replaced, new: node });
        }
    }

    /// Removes the node at `path` and everything below it. The node must exist.
    pub(super) fn remove(&mut self, path: &str) {
        let parent_path = key::parent(path).expect("the root is never removed");
        let node = children_of(self.existing_mut(parent_path))
            .remove(key::name(path))
            .expect("the caller has checked that the node exists");
        self.changes.push_back(NodeChange::Removed { node, children_done: 0 });
    }

    /// Sets the deadline of the directory at `path`. The directory must exist.
    pub(super) fn set_deadline(&mut self, path: &str, deadline: Option<Timestamp>) {
        self.change_directory(path, |directory| directory.metadata.set_deadline(deadline));
    }

    /// Marks the directory at `path`, which must exist, as implicit.
    pub(super) fn make_implicit(&mut self, path: &str) {
        self.change_directory(path, |directory| directory.metadata.set_v3(V3Metadata::MISSING));
    }

    fn change_directory(&mut self, path: &str, change: impl FnOnce(&mut NodeData)) {
        let directory = self.existing_mut(path);
        let old = directory.without_children();
        change(directory.make_mut());
        let deadline = directory.deadline();
        self.changes.push_back(NodeChange::DirectoryChanged { old, deadline });
    }

    /// Records that `file` is to get a grace period after an outage. This is queued like any other change, so
    /// that a rollback discards it.
    pub(super) fn protect(&mut self, file: Node, grace: GraceState) {
        self.changes.push_back(NodeChange::Protected(file, grace));
    }

    /// Sets the root's v3 metadata, which stores the revision.
    pub(super) fn set_root_metadata(&mut self, v3: V3Metadata) {
        self.root.make_mut().metadata.set_v3(v3);
    }

    /// Returns mutable access to the node at `path`, which must exist. Shared directories above it are copied
    /// first.
    fn existing_mut(&mut self, path: &str) -> &mut Node {
        self.find_mut(path).expect("the caller has checked the path")
    }

    /// Like [`Nodes::existing_mut`], but the node may be missing. The path must not lead through a file.
    fn find_mut(&mut self, path: &str) -> Option<&mut Node> {
        let mut node = &mut self.root;
        for name in key::parts(path) {
            node = children_of(node).get_mut(name)?;
        }
        Some(node)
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
        node = children.get(name).ok_or(LookupError::Missing(path.len()))?;
    }
    Ok(node)
}
