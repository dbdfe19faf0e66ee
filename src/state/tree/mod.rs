//! The tree of keys: the deterministic state machine that Raft replicates.
//!
//! Keys are organised like a file system. A *node* is either a *file*, which stores a value, or a
//! *directory*. Nodes are copy-on-write, so a clone of the root is a *view*: a consistent state that later
//! writes do not affect. A [`Command`] asks for a write, and each change that it causes is reported as an
//! [`Effect`].
//!
//! Start reading at `Tree::run`, which runs one command. The commands are defined in `command.rs`, and
//! implemented in `operations.rs` and `transaction.rs`. `facts.rs` decides what a written node is. `image.rs`
//! serialises the tree, and `edit_log/` and `undo.rs` reconstruct earlier states. `grace.rs` extends registrations and
//! v3 leases after an outage.
//!
//! ```text
//!   expire_due(time) ──► run(command) ──► update_derived ──► changes, in order of their indexes
//!
//!   nodes        root ─► directories ─► files         the keys; views share them
//!   protected    registrations and v3 leases          their grace periods after an outage
//!   path index   full path ─► the same file nodes     derived: for point reads
//!   timers       timer wheel with all deadlines       derived: for expiry
//!   attachments  lease of the v3 API ─► its files     derived: for the end of a lease
//! ```
//! This module reads no clock, does no I/O, uses no random numbers and depends on no hash order. Two trees
//! that apply the same commands at the same times are equal, and so are their results and events.
//!
//! Invariants:
//! - The *index* counts changes. Each write, each operation of a transaction, each expiry and each grace
//!   period increments it by one. Only [`AdvanceIndex`] skips indexes.
//! - A refused command changes nothing, not even the index. Nodes that expired before it stay expired.
//! - `time` never goes back. A log entry with an earlier time is applied at the latest time seen so far.
//! - Once [`Tree::update_derived`] has caught up, `path_index` contains exactly the tree's files, and `timers`
//!   exactly the nodes with a deadline. Until then both are stale, and reads walk down from the root instead.
//!   A tree from [`Tree::without_path_index`] is read in the same way, until its index is built.
//!
//! The semantics are etcd v2's, including every peculiarity that clients can see. [`v3`] shows the same nodes to
//! clients of etcd's v3 API.

mod claims;
mod command;
mod content;
mod edit_log;
mod encoding;
mod error;
mod facts;
mod grace;
mod growth;
mod image;
mod key_index;
#[cfg(any(feature = "connect", feature = "http"))]
mod mirror;
mod nodes;
mod operations;
mod pruning;
mod shared_files;
#[cfg(test)]
mod tests;
mod timers;
mod transaction;
mod undo;
mod unstated;
pub mod v3;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hint::black_box;

use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::key::{self, Key};
use crate::base::model::lineage::Lineage;
use crate::base::node::Node;
use grace::ProtectedFiles;
use key_index::KeyIndex;
use nodes::{LookupError, NodeChange, Nodes};
use timers::Timers;

pub use crate::base::model::edit::Attribution;
pub use crate::base::model::event::Effect;
pub use crate::base::node::meaning::{Facts, Role};
pub(crate) use command::OperationRef;
pub use command::{
    ADVANCED_INDEX_MAX, AdvanceIndex, AttributedTransaction, Check, Command, Condition, CreateInOrder,
    Delete, Expect, Operation, Purpose, PutCommand, PutMode, Transaction, VERSION_WITH_ALL_COMMANDS,
    VERSION_WITH_BASIC_COMMANDS, VERSION_WITH_FACTS, Value,
};
pub use content::ContentImage;
pub(crate) use edit_log::{EditFormat, is_permanent, possible_queues, removes_directory};
pub use edit_log::{EditLimits, EditLog, EditSource, ForgottenKeys, LaterChanges, is_edit};
pub use error::{Mismatch, TreeError};
pub(crate) use grace::GraceImage;
pub(crate) use growth::{freed_bytes, growth, growth_bound, v3_growth, v3_growth_bound};
pub(crate) use image::{ChangeImage, NodeImage, encode_change};
pub use image::{Loader, NodeImages, TreeDecodeError};
#[cfg(any(feature = "connect", feature = "http"))]
pub(crate) use mirror::graft;
pub(crate) use shared_files::SharedFiles;
pub use transaction::newest_and_count;
pub(crate) use transaction::preview;
pub use undo::RebuiltNode;
pub(crate) use undo::undo;

/// After many nodes have expired at once, the heap that sorted them is shrunk back to this capacity.
const DUE_CAPACITY: usize = 64;

/// A tree with fewer files mostly stays in the CPU cache.
const UNCACHED_FILES_MIN: usize = 4_096;

/// One member's tree of keys, with its change counter and its expiry timers.
pub struct Tree {
    // The path index is declared first, so that it is dropped before `nodes`. The files are then freed
    // directory by directory rather than in hash order, which is three times as fast for a million keys.
    //
    // It is `None` while the tree is being loaded: see `Tree::without_path_index`.
    path_index: Option<KeyIndex<Node>>,
    nodes: Nodes,
    timers: Timers,
    protected: ProtectedFiles,
    attachments: v3::Attachments,
    /// While a transaction with several operations runs, the root from before it began, if that is needed to keep
    /// deadlines, or to work out which v3 keys the transaction has changed.
    root_before: Option<Node>,
    /// Whether a transaction with several operations runs.
    is_in_transaction: bool,
    /// Whether a transaction with [`Purpose::Registration`] runs.
    is_registering: bool,
    /// See [`Tree::has_facts`].
    has_facts: bool,
    /// Nodes whose timers have fired, but which have not been removed yet. They are all removed before the
    /// next command runs.
    due: BinaryHeap<Reverse<DueNode>>,
    index: Index,
    time: Timestamp,
    /// Number of files.
    files: usize,
    /// Approximate size of all nodes in bytes.
    bytes: usize,
    lineage: Lineage,
}

/// A node whose timer has fired. Such nodes are handled in ascending order of these fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DueNode {
    /// The time of the timer. For a registration or v3 lease, it may be a check before the node's deadline.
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
        Self { path_index: Some(KeyIndex::default()), ..Self::without_path_index() }
    }

    /// Creates an empty tree into which many keys will be loaded before anyone reads it. It gives the same
    /// results as any tree, but its reads walk down from the root until [`Tree::build_path_index`] is called.
    ///
    /// Building the index at the end is faster than updating it with each key, because the table
    /// never has to grow.
    pub(crate) fn without_path_index() -> Self {
        let root = Node::directory(Key::root(), Index::default(), Index::default(), None);
        Self { timers: Timers::new(), ..Self::scratch(root, Index::default(), Timestamp::default()) }
    }

    /// Builds the path index, unless the tree already has one.
    pub(crate) fn build_path_index(&mut self) {
        if self.path_index.is_none() {
            self.update_derived(usize::MAX);
            let files = self.root().descendants_with_hidden().filter(|node| !node.is_dir());
            self.path_index = Some(KeyIndex::of(files.cloned().collect()));
        }
    }

    /// Creates a temporary tree on which to try out a command. Its path index and timers are not built, so
    /// the caller must not call [`Tree::update_derived`] on it.
    fn scratch(root: Node, index: Index, time: Timestamp) -> Self {
        Self {
            nodes: Nodes::new(root),
            path_index: None,
            timers: Timers::unused(),
            protected: ProtectedFiles::default(),
            attachments: v3::Attachments::default(),
            root_before: None,
            is_in_transaction: false,
            is_registering: false,
            has_facts: false,
            due: BinaryHeap::new(),
            index,
            time,
            files: 0,
            bytes: 0,
            lineage: Lineage::default(),
        }
    }

    /// Applies a committed command at the `time` of its log entry. Nodes whose deadline is reached expire
    /// first.
    ///
    /// Appends all changes to `effects` in index order: first the expiries, then the command's own changes.
    /// Returns the position in `effects` at which the command's own changes begin. The result depends only on
    /// the tree, the time and the command, so it is the same on all members.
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
        self.update_derived(usize::MAX);
        outcome
    }

    /// Applies a command like [`Tree::apply`], but does not yet update the path index, the timers and the
    /// size. The caller can do that in small steps with [`Tree::update_derived`]. Otherwise the next command
    /// does it first.
    ///
    /// For a command of the v3 API, this function and [`Tree::apply`] discard the output, even if it is an
    /// error. Use [`Tree::apply_v3`] to get the output.
    ///
    /// # Errors
    ///
    /// The same as for [`Tree::apply`].
    pub fn apply_to_nodes(
        &mut self,
        time: Timestamp,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<usize, TreeError> {
        while self.expire_due(time, usize::MAX, effects) {}
        self.run(command, effects)
    }

    /// Runs `command` without expiring nodes first. The caller must already have called [`Tree::expire_due`]
    /// until it returned false. Returns the position in `effects` at which the command's changes begin.
    pub(crate) fn run(&mut self, command: Command, effects: &mut Vec<Effect>) -> Result<usize, TreeError> {
        let command_start = effects.len();
        self.has_facts = self.has_facts || command.protocol_version() >= VERSION_WITH_FACTS;
        let outcome = match command {
            Command::Put(put) if put.mode == PutMode::Replace => {
                self.run_transaction(Transaction::of(vec![Operation::Put(put)]), effects)
            }
            Command::Put(put) => self.put(put).map(|effect| effects.push(effect)),
            Command::Delete(delete) => self.delete(delete).map(|effect| effects.push(effect)),
            Command::CreateInOrder(create) => self.create_in_order(create).map(|effect| effects.push(effect)),
            Command::Expire => Ok(()),
            Command::EnableGrace => {
                self.protected.is_enabled = true;
                Ok(())
            }
            Command::EnablePruning => {
                self.enable_pruning();
                Ok(())
            }
            Command::BeginLineage(lineage) => {
                if self.index != Index::default() {
                    return Ok(command_start);
                }
                self.lineage = lineage;
                return self.run(Command::begin(), effects);
            }
            Command::V3(command) => {
                let _output = self.run_v3(*command, effects);
                return Ok(command_start);
            }
            Command::Transaction(_) | Command::AdvanceIndex(_) | Command::Attributed(_) => {
                let AttributedTransaction { transaction, advance_to, .. } = command.into();
                let to = advance_to.unwrap_or_default().min(ADVANCED_INDEX_MAX);
                let outcome = self.run_transaction(transaction, effects);
                if outcome.is_ok() {
                    self.index = self.index.max(to);
                }
                outcome
            }
        };

        // If the v3 API is enabled, its clients must see this write as a new revision.
        let root_before = self.root_before.take();
        if self.revision() != 0 {
            self.assign_revision(root_before.as_ref(), effects, command_start);
        }
        self.prune_after_leases(effects, command_start);
        outcome.map(|()| command_start)
    }

    /// Removes the nodes whose deadline is at or before `time`, ordered by deadline, then by age, then by
    /// key. Stops after `budget` steps, each of which handles about one node or timer. Returns true if the
    /// caller must call again, and false once no more nodes are due.
    ///
    /// If `time` shows that there was an outage, registrations and v3 leases get a later deadline instead.
    ///
    /// A small budget lets the caller release the tree's lock between calls. Readers then see that only the
    /// first nodes have expired. The next command removes the remaining ones before it runs, even if its own
    /// time is earlier.
    pub fn expire_due(&mut self, time: Timestamp, mut budget: usize, effects: &mut Vec<Effect>) -> bool {
        self.time = self.time.max(time);
        let mut taken = Vec::new();
        loop {
            budget = self.update_derived(budget);
            if budget == 0 {
                return true;
            }

            if let Some(due) = self.next_due() {
                // The node is already gone if a directory above it expired first. It then gets no event of
                // its own.
                if self.get(&due.key).is_ok() && !self.postpone_expiry(&due, effects) {
                    let position = effects.len();
                    effects.push(self.expire(&due.key));
                    if self.revision() != 0 {
                        self.assign_revision(None, effects, position);
                    }
                    self.prune_after_leases(effects, position);
                } else {
                    budget -= 1;
                }
            } else if self.timers.take_due(self.time, &mut budget, &mut taken) {
                // The wheel returns timers in no particular order. The heap sorts them, so that nodes expire
                // in the same order on all members.
                for (deadline, key) in taken.drain(..) {
                    if let Ok(node) = self.get(&key) {
                        self.due.push(Reverse(DueNode { deadline, created: node.created(), key }));
                    }
                }
            } else {
                // Free the memory after a large expiry.
                self.due.shrink_to(DUE_CAPACITY);
                return false;
            }
        }
    }

    /// Takes the next node to expire from the heap. Returns `None` if the heap is empty, or if the timer
    /// wheel may still contain a node that must expire first, such as an older one with the same deadline.
    fn next_due(&mut self) -> Option<DueNode> {
        let Reverse(first) = self.due.peek()?;
        if self.timers.next_wake().is_some_and(|wake| wake <= first.deadline) {
            return None;
        }
        self.due.pop().map(|Reverse(due)| due)
    }

    /// Index of the newest change.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the lineage, which identifies the origin of the tree's data. It is the default, unknown
    /// lineage until the first change, and stays the same from then on.
    pub fn lineage(&self) -> Lineage {
        if self.index == Index::default() { Lineage::default() } else { self.lineage.clone() }
    }

    /// Restores the lineage (the origin of the data) when the tree is loaded from a snapshot.
    pub(crate) fn set_lineage(&mut self, lineage: Lineage) {
        self.lineage = lineage;
    }

    /// If the origin of the data is not known yet, sets it to a lineage that is derived from the cluster's
    /// id.
    pub(crate) fn set_default_lineage(&mut self, cluster: ClusterId) {
        if !self.lineage.is_known() {
            self.lineage = Lineage::of_cluster(cluster);
        }
    }

    /// Whether the log has had a command that 0.11 cannot decode. From then on, members of 0.11 are refused, and snapshots
    /// have a format that stores facts.
    pub(crate) fn has_facts(&self) -> bool {
        self.has_facts
    }

    /// Returns the oldest version of the protocol whose members can follow this tree's log.
    #[cfg(feature = "cluster")]
    pub(crate) fn required_version(&self) -> u16 {
        if self.has_facts { VERSION_WITH_FACTS } else { VERSION_WITH_BASIC_COMMANDS }
    }

    /// Restores [`Tree::has_facts`] when the tree is loaded from a snapshot.
    pub(crate) fn set_has_facts(&mut self, has_facts: bool) {
        self.has_facts = has_facts;
    }

    /// Returns the latest time of any log entry that has been applied.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Root of the tree. Later changes do not modify it, so it is a consistent view.
    pub fn root(&self) -> &Node {
        self.nodes.root()
    }

    /// Number of files.
    pub fn file_count(&self) -> usize {
        self.files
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
    /// The result is never later than the first deadline, but it may be earlier if that deadline is far away.
    /// Call [`Tree::refine_timers`] at the returned time to get a more precise one.
    pub fn next_wake(&self) -> Option<Timestamp> {
        if self.due.is_empty() { self.timers.next_wake() } else { Some(self.time) }
    }

    /// Whether any node has a timer at or before `time`. Unlike [`Tree::next_wake`], this is exact, and takes
    /// linear time.
    pub(crate) fn has_timer_by(&self, time: Timestamp) -> bool {
        !self.due.is_empty() || self.timers.any_fires_by(time)
    }

    /// Makes [`Tree::next_wake`] more precise by advancing the timer wheel towards `now`. Moves at most
    /// `budget` timers, and returns true if more remain to be moved. No node expires here: only
    /// [`Tree::apply`] and [`Tree::expire_due`] remove nodes.
    pub fn refine_timers(&mut self, now: Timestamp, budget: usize) -> bool {
        self.timers.refine(now, budget)
    }

    /// Looks up the file at the canonical `path` in the hash index of paths. Returns `None` if there is no
    /// such file, but also while the hash index is not built yet or stale, as it is during a transaction or
    /// just after a large directory was removed. [`Tree::get`] works in every case.
    #[inline]
    pub fn file(&self, path: &str) -> Option<&Node> {
        if self.nodes.has_no_changes() { self.path_index.as_ref()?.get(path) } else { None }
    }

    /// Returns the node at the canonical `path`.
    ///
    /// # Errors
    ///
    /// [`TreeError::KeyNotFound`] or [`TreeError::NotADirectory`], with the key at which the lookup failed.
    pub fn get(&self, path: &str) -> Result<&Node, TreeError> {
        self.file(path).map_or_else(|| self.find(path), Ok)
    }

    /// Loads the files that `commands` will replace or delete into the CPU cache.
    ///
    /// These reads are independent of each other, so their cache misses overlap. Without prefetching, each
    /// command would wait for its own cache miss in turn.
    pub fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        for command in commands {
            // A single write with conditions or an author is a transaction, so look at the first operation.
            if let Some(operation) = command.operations().next() {
                black_box(self.file(operation.key()).map(|file| file.value().len()));
            }
        }
    }

    /// Starts to load what a write to `path` will need into the CPU cache: its file, and its place in its directory.
    ///
    /// A lone write would wait for six cache misses in turn. This waits for two, and the others pass while the write
    /// is appended to the log.
    pub(crate) fn start_loading(&self, path: &str) {
        if self.files < UNCACHED_FILES_MIN {
            return;
        }
        let directory = key::parent(path).and_then(|parent| self.root().descendant(parent));
        let Some(children) = directory.and_then(Node::entries) else { return };
        children.start_loading(key::name(path), || {
            if let Some(file) = self.path_index.as_ref().and_then(|index| index.guess(path)) {
                file.start_loading();
            }
        });
    }

    /// Like [`Tree::get`], but walks down from the root without trying the index, which has no directories.
    pub(crate) fn find(&self, path: &str) -> Result<&Node, TreeError> {
        find(self.root(), path, self.index)
    }

    /// Brings the path index, the timers and the size up to date after nodes have changed. Takes at most
    /// `budget` steps, of about one node each, and returns the unused budget. If the result is zero, work may
    /// remain.
    ///
    /// A small budget lets the caller release the tree's lock between calls. Readers still see each change
    /// completely. Only the counts of files, timers and bytes lag behind.
    pub fn update_derived(&mut self, mut budget: usize) -> usize {
        while budget > 0
            && let Some(change) = self.nodes.next_change()
        {
            let mut steps = 1;
            match change {
                NodeChange::Removed { node, children_done } => {
                    steps = self.process_removal(&node, children_done, budget)
                }
                NodeChange::Inserted(node) => self.track(&node),
                NodeChange::Replaced { old, new } => {
                    // The timer of a protected file may be earlier than its deadline, so it is always reset.
                    let was_protected = self.protected.remove(&old);
                    if was_protected || new.deadline() != old.deadline() {
                        self.timers.set(new.key(), new.deadline());
                    }
                    self.bytes = self.bytes + new.value().len() - old.value().len();
                    self.attachments.remove(&old);
                    self.attachments.insert(&new);
                    if let Some(index) = &mut self.path_index {
                        index.insert(new);
                    }
                }
                NodeChange::DirectoryChanged { old, deadline } => self.timers.set(old.key(), deadline),
                NodeChange::Protected(file, grace) => self.track_grace(&file, grace),
            }
            budget -= steps;
        }
        budget
    }

    /// Takes a removed node and up to `budget` of its children out of the path index, the timers and the
    /// size, and queues the remaining work. Earlier calls have handled the first `children_done` children.
    /// Returns how much of the budget was used.
    fn process_removal(&mut self, node: &Node, children_done: usize, budget: usize) -> usize {
        if children_done == 0 {
            self.untrack(node);
        }
        let Some(children) = node.entries().filter(|children| !children.is_empty()) else { return 1 };

        // The remaining work goes to the front of the queue, because a later change may create the same keys
        // again.
        let steps = budget.min(children.len() - children_done);
        if children_done + steps < children.len() {
            self.nodes.push_front_change(NodeChange::Removed {
                node: node.clone(),
                children_done: children_done + steps,
            });
        }
        for child in children.iter_from(children_done).take(steps) {
            if child.is_dir() {
                self.nodes.push_front_change(NodeChange::Removed { node: child.clone(), children_done: 0 });
            } else {
                self.untrack(child);
            }
        }
        steps
    }

    /// Adds `node`, but not its children, to the size, the timers, the lease attachments and the path index.
    fn track(&mut self, node: &Node) {
        self.bytes += node.bytes();
        if let Some(deadline) = node.deadline() {
            self.timers.set(node.key(), Some(deadline));
        }
        if !node.is_dir() {
            self.attachments.insert(node);
            self.files += 1;
            if let Some(index) = &mut self.path_index {
                index.insert(node.clone());
            }
        }
    }

    /// Removes `node`, but not its children, from the size, the timers, the lease attachments and the path
    /// index.
    fn untrack(&mut self, node: &Node) {
        self.bytes -= node.bytes();
        if node.deadline().is_some() {
            self.timers.cancel(node.key());
            self.protected.remove(node);
        }
        if !node.is_dir() {
            self.attachments.remove(node);
            self.files -= 1;
            if let Some(index) = &mut self.path_index {
                index.remove(node.key());
            }
        }
    }
}

/// Returns the node at the canonical `path` below `root`. `index` is the tree's index, and is only used in
/// errors.
///
/// # Errors
///
/// [`TreeError::KeyNotFound`] or [`TreeError::NotADirectory`], with the key at which the lookup failed.
pub fn find<'a>(root: &'a Node, path: &str, index: Index) -> Result<&'a Node, TreeError> {
    nodes::find(root, path).map_err(|end| match end {
        LookupError::Missing(len) => TreeError::KeyNotFound { key: Key::from_canonical(&path[..len]), index },
        LookupError::File(key) => TreeError::NotADirectory { key, index },
    })
}
