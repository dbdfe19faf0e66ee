//! The tree of keys: a deterministic state machine with one entry point, `apply`.
//!
//! ```text
//!   apply(time, command) ──► expire nodes ──► run the command ──► changes, in order of their indexes
//!
//!   nodes        root ─► directories ─► files         the only state; views share it
//!   path index   full path ─► the same file nodes     derived: for point reads
//!   timers       timer wheel with all deadlines       derived: for expiry
//!   attachments  lease of the v3 API ─► its files     derived: for the end of a lease
//! ```
//! This module reads no clock, does no I/O, uses no random numbers and depends on no hash order. Two trees
//! that apply the same commands at the same times are equal, and so are their results and events.
//!
//! Invariants:
//! - `index` counts changes. Each change, each operation of a transaction and each expiry takes the next
//!   index. Only [`AdvanceIndex`] skips indexes.
//! - A refused command changes nothing and takes no index. Nodes that expired before it stay expired.
//! - `time` never goes back. An entry with an earlier time is applied at the latest time so far.
//! - `path_index` contains exactly the files below `nodes`, and `timers` exactly the nodes with a deadline. Until the
//!   last edit of `nodes` is processed, this does not hold, and reads search the nodes.
//!
//! The semantics are etcd v2's, including every peculiarity that clients can see. [`v3`] shows the same nodes to
//! clients of etcd's v3 API.

mod change_image;
mod command;
mod delete;
mod edit_log;
mod error;
mod growth;
mod image;
#[cfg(any(feature = "connect", feature = "http"))]
mod mirror;
mod nodes;
mod path_index;
mod preview;
mod put;
#[cfg(test)]
mod tests;
mod timers;
mod transaction;
mod undo;
pub mod v3;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hint::black_box;

pub(crate) use change_image::NodeImage;
pub(crate) use change_image::{decode_changes, encode_change};
pub(crate) use command::OperationRef;
pub use command::{
    ADVANCED_INDEX_MAX, AdvanceIndex, Check, Command, Condition, CreateInOrder, Delete, Expect, Operation,
    Put, PutMode, Signed, Transaction, VERSION_WITH_LINEAGE, VERSION_WITH_SIGNATURES, VERSION_WITH_V3, Value,
};
pub use edit_log::{EditLimits, EditLog, is_edit};
pub use error::{Mismatch, TreeError};
pub(crate) use growth::{growth, growth_bound, v3_growth, v3_growth_bound};
pub use image::{ImageError, Loader, NodeImages};
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) use mirror::graft;

pub use crate::base::model::edit::Signature;
pub use crate::base::model::event::Effect;
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::node::Node;
use nodes::{Edit, LookupError, Nodes};
use path_index::PathIndex;
pub(crate) use preview::preview;
use timers::Timers;
pub use transaction::newest_and_count;
pub(crate) use undo::undo;
pub use undo::undo_edits;

/// Capacity of the heap of due nodes that is kept after an expiry.
const DUE_CAPACITY: usize = 64;

/// Tree of keys of one member, with its change counter and timers.
pub struct Tree {
    // Declared first, so that it is dropped before the nodes. They are then freed directory by directory, not
    // in hash order, which takes a third of the time for a million keys.
    path_index: PathIndex,
    nodes: Nodes,
    timers: Timers,
    attachments: v3::Attachments,
    /// Root before the running transaction, if that has several operations.
    before: Option<Node>,
    /// Nodes that were removed from the timers and have not expired yet. Empty between commands.
    due: BinaryHeap<Reverse<Due>>,
    index: Index,
    time: Timestamp,
    /// Approximate size of all nodes in bytes.
    bytes: usize,
    lineage: Lineage,
}

/// Node whose deadline is reached. The least one expires first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    deadline: Timestamp,
    created: Index,
    key: Key,
}

impl Default for Tree {
    fn default() -> Self {
        Self::new()
    }
}

impl Tree {
    /// Creates an empty tree at index 0.
    pub fn new() -> Self {
        let root = Node::directory(Key::root(), Index::default(), Index::default(), None);
        Self { timers: Timers::new(), ..Self::scratch(root, Index::default(), Timestamp::default()) }
    }

    /// Creates a tree for a preview. Nothing is derived from its nodes, so the caller must not process its edits.
    fn scratch(root: Node, index: Index, time: Timestamp) -> Self {
        Self {
            nodes: Nodes::new(root),
            path_index: PathIndex::default(),
            timers: Timers::unused(),
            attachments: v3::Attachments::default(),
            before: None,
            due: BinaryHeap::new(),
            index,
            time,
            bytes: 0,
            lineage: Lineage::default(),
        }
    }

    /// Applies a committed command at the `time` of its log entry. Nodes whose deadline is reached expire
    /// first.
    ///
    /// Adds all changes to `effects`, in order of their indexes. Returns the position of the command's first
    /// change, after those of expired nodes. The result depends only on the tree, the time and the command,
    /// so all members get the same.
    ///
    /// # Errors
    ///
    /// [`TreeError`] if the tree refuses the command. `effects` still contains the expired nodes.
    pub fn apply(
        &mut self,
        time: Timestamp,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<usize, TreeError> {
        let outcome = self.apply_to_nodes(time, command, effects);
        self.process_edits(usize::MAX);
        outcome
    }

    /// Does the same as [`Tree::apply`], but leaves the path index, the timers and the size to
    /// [`Tree::process_edits`]. The next command updates them first.
    ///
    /// Both drop the reply to a command of the v3 API, even an error: [`Tree::apply_v3`] returns it.
    ///
    /// # Errors
    ///
    /// Those of [`Tree::apply`].
    pub fn apply_to_nodes(
        &mut self,
        time: Timestamp,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<usize, TreeError> {
        while self.expire_due(time, usize::MAX, effects) {}
        self.run(command, effects)
    }

    /// Does the rest of [`Tree::apply_to_nodes`], for a caller whose [`Tree::expire_due`] has just returned false.
    pub(crate) fn run(&mut self, command: Command, effects: &mut Vec<Effect>) -> Result<usize, TreeError> {
        let own = effects.len();
        let outcome = match command {
            Command::Put(put) => self.put(put).map(|effect| effects.push(effect)),
            Command::Delete(delete) => self.delete(delete).map(|effect| effects.push(effect)),
            Command::CreateInOrder(create) => self.create_in_order(create).map(|effect| effects.push(effect)),
            Command::Expire => Ok(()),
            Command::BeginLineage(lineage) => {
                if self.index != Index::default() {
                    return Ok(own);
                }
                self.lineage = lineage;
                return self.run(Command::begin(), effects);
            }
            Command::V3(command) => {
                let _reply = self.run_v3(*command, effects);
                return Ok(own);
            }
            Command::Transaction(_) | Command::AdvanceIndex(_) | Command::Signed(_) => {
                let Signed { transaction, advance_to, .. } = command.into();
                let to = advance_to.unwrap_or_default().min(ADVANCED_INDEX_MAX);
                self.run_transaction(transaction, effects).map(|()| self.index = self.index.max(to))
            }
        };
        let before = self.before.take();
        if self.revision() != 0 {
            self.revise(before.as_ref(), effects, own);
        }
        outcome.map(|()| own)
    }

    /// Removes nodes whose deadline is reached by `time`, ordered by deadline, then by age, then by key.
    /// Stops after `budget` small steps. Returns false when no more nodes are due.
    ///
    /// With a small budget, other threads can read the tree in between; they see that some nodes have
    /// expired, in order. The next command removes the rest first, even if its time is earlier.
    pub fn expire_due(&mut self, time: Timestamp, mut budget: usize, effects: &mut Vec<Effect>) -> bool {
        self.time = self.time.max(time);
        let mut taken = Vec::new();
        loop {
            budget = self.process_edits(budget);
            if budget == 0 {
                return true;
            }
            if let Some(due) = self.next_due() {
                // The node is gone if a directory above it expired first: that is one change.
                if self.get(&due.key).is_ok() {
                    effects.push(self.expire(&due.key));
                    if self.revision() != 0 {
                        self.revise(None, effects, effects.len() - 1);
                    }
                } else {
                    budget -= 1;
                }
            } else if self.timers.take_due(self.time, &mut budget, &mut taken) {
                for (deadline, key) in taken.drain(..) {
                    if let Ok(node) = self.get(&key) {
                        self.due.push(Reverse(Due { deadline, created: node.created(), key }));
                    }
                }
            } else {
                // Free the memory after a large expiry.
                self.due.shrink_to(DUE_CAPACITY);
                return false;
            }
        }
    }

    /// Returns the next node to expire. Returns `None` while the timers may contain an earlier one with the
    /// same deadline.
    fn next_due(&mut self) -> Option<Due> {
        let Reverse(first) = self.due.peek()?;
        let is_known = self.timers.next_wake().is_none_or(|wake| wake > first.deadline);
        is_known.then(|| self.due.pop()).flatten().map(|Reverse(due)| due)
    }

    /// Index of the newest change.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the lineage of the data. It is unknown until the first change, and stays the same from then on.
    pub fn lineage(&self) -> Lineage {
        if self.index == Index::default() { Lineage::default() } else { self.lineage.clone() }
    }

    /// Sets the lineage that a snapshot has recorded.
    pub(crate) fn set_lineage(&mut self, lineage: Lineage) {
        self.lineage = lineage;
    }

    /// Lets the id of the cluster identify the data, unless it has a lineage of its own.
    pub(crate) fn set_default_lineage(&mut self, cluster: ClusterId) {
        if !self.lineage.is_known() {
            self.lineage = Lineage::of_cluster(cluster);
        }
    }

    /// Time of the newest entry that was applied.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Root of the tree. Later changes do not modify it, so it is a consistent view.
    pub fn root(&self) -> &Node {
        self.nodes.root()
    }

    /// Number of files.
    pub fn file_count(&self) -> usize {
        self.path_index.len()
    }

    /// Approximate size of all nodes in bytes: keys, values and a constant for each node.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of nodes with a deadline.
    pub fn timer_count(&self) -> usize {
        self.timers.len() + self.due.len()
    }

    /// Time at which [`Command::Expire`] should run next, or `None` if no node has a deadline.
    ///
    /// It is never later than the first deadline. For a distant deadline it is earlier;
    /// [`Tree::refine_timers`], called at that time, makes it exact.
    pub fn next_wake(&self) -> Option<Timestamp> {
        if self.due.is_empty() { self.timers.next_wake() } else { Some(self.time) }
    }

    /// Makes [`Tree::next_wake`] more exact for the current time `now`, in at most `budget` small steps.
    /// Returns whether more steps are needed. No node expires here: only [`Tree::apply`] and
    /// [`Tree::expire_due`] do that.
    pub fn refine_timers(&mut self, now: Timestamp, budget: usize) -> bool {
        self.timers.refine(now, budget)
    }

    /// Returns the file at the canonical `path` from the path index. Returns `None` if there is none, or if the
    /// path index is not up to date: during a transaction, and after the removal of a large directory.
    pub fn file(&self, path: &str) -> Option<&Node> {
        if self.nodes.has_no_edits() { self.path_index.get(path) } else { None }
    }

    /// Returns the node at the canonical `path`.
    ///
    /// # Errors
    ///
    /// [`TreeError::KeyNotFound`] or [`TreeError::NotADirectory`], with the key at which the path ends.
    pub fn get(&self, path: &str) -> Result<&Node, TreeError> {
        self.file(path).map_or_else(|| self.find(path), Ok)
    }

    /// Loads the files into the processor's cache that `commands` will replace or delete.
    ///
    /// The processor waits for all of them together, because no read depends on another. When the commands
    /// run, it would wait for one after the other.
    pub fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        for command in commands {
            if let Command::Put(Put { key, .. }) | Command::Delete(Delete { key, .. }) = command {
                black_box(self.path_index.get(key).map(|file| file.value().len()));
            }
        }
    }

    fn find(&self, path: &str) -> Result<&Node, TreeError> {
        find(self.root(), path, self.index)
    }

    /// Updates the path index, the timers and the size after changes to the nodes, in at most `budget` small
    /// steps. Returns the rest of the budget. If that is zero, more steps may be needed.
    ///
    /// With a small budget, other threads can read the tree in between. They see each change completely; only the
    /// numbers of files, timers and bytes are still between the old and the new ones.
    pub fn process_edits(&mut self, mut budget: usize) -> usize {
        while budget > 0
            && let Some(edit) = self.nodes.next_edit()
        {
            let mut steps = 1;
            match edit {
                Edit::Removed(node, done) => {
                    if done == 0 {
                        self.untrack(&node);
                    }
                    if let Some(children) = node.entries().filter(|children| !children.is_empty()) {
                        steps = budget.min(children.len() - done);
                        if done + steps < children.len() {
                            self.nodes.return_edit(Edit::Removed(node.clone(), done + steps));
                        }
                        for child in children.iter_from(done).take(steps) {
                            if child.is_dir() {
                                self.nodes.return_edit(Edit::Removed(child.clone(), 0));
                            } else {
                                self.untrack(child);
                            }
                        }
                    }
                }
                Edit::Inserted(node) => self.track(&node),
                Edit::Replaced(old, new) => {
                    if new.deadline() != old.deadline() {
                        self.timers.set(new.key(), new.deadline());
                    }
                    self.bytes = self.bytes + new.value().len() - old.value().len();
                    self.attachments.remove(&old);
                    self.attachments.insert(&new);
                    self.path_index.insert(new);
                }
                Edit::DeadlineChanged(key, deadline) => self.timers.set(&key, deadline),
            }
            budget -= steps;
        }
        budget
    }

    fn track(&mut self, node: &Node) {
        self.bytes += node.bytes();
        if let Some(deadline) = node.deadline() {
            self.timers.set(node.key(), Some(deadline));
        }
        if !node.is_dir() {
            self.attachments.insert(node);
            self.path_index.insert(node.clone());
        }
    }

    fn untrack(&mut self, node: &Node) {
        self.bytes -= node.bytes();
        if node.deadline().is_some() {
            self.timers.cancel(node.key());
        }
        if !node.is_dir() {
            self.attachments.remove(node);
            self.path_index.remove(node.key());
        }
    }
}

/// Returns the node at the canonical `path` below `root`. `index` is the tree's index, for errors.
///
/// # Errors
///
/// [`TreeError::KeyNotFound`] or [`TreeError::NotADirectory`], with the key at which the path ends.
pub fn find<'a>(root: &'a Node, path: &str, index: Index) -> Result<&'a Node, TreeError> {
    nodes::find(root, path).map_err(|end| match end {
        LookupError::Missing(key) => TreeError::KeyNotFound { key, index },
        LookupError::File(key) => TreeError::NotADirectory { key, index },
    })
}
