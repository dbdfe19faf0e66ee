//! Estimates how much memory a command will need, so that the store can refuse it before it runs.
//!
//! The size of the command itself is a poor estimate. For example, a key of 4 KiB can create a thousand
//! directories, and the size of each directory includes its whole key.
//!
//! The *growth* of a command is the total size of the nodes that it creates. If a new node replaces a file
//! that existed before the command, only the increase in size counts. Nothing else is subtracted, because a
//! node that a transaction deletes or writes twice stays in memory as part of the transaction's events. The
//! growth is therefore a bound both for the memory used while the command runs, and for how much larger the
//! tree is afterwards. [`freed_bytes`] tells by how much it overestimates the latter.
//!
//! The command's conditions are ignored, because they may hold by the time it runs. For the same reason, both
//! branches of a v3 transaction are counted.

use std::collections::HashMap;
use std::iter::{once, successors};

use foldhash::fast::RandomState;

use super::v3::{self, Action, Write};
use super::{CreateInOrder, OperationRef, PutCommand, PutMode};
use crate::base::model::key::{self, Key};
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::base::node::ticket::Ticket;
use crate::base::node::{NODE_BYTES, Node};

/// The bytes that [`CreateInOrder`] appends to the directory's key: a slash and 20 digits.
const IN_ORDER_NAME_BYTES: usize = 21;

/// The most memory that granting a v3 lease can add: the lease's file, and the two directories above it.
const LEASE_BYTES: usize = 3 * (NODE_BYTES + 64);

/// The length of `/_%value`, which is appended to the path of a v3 key if a directory occupies that path.
const OWN_VALUE_BYTES: usize = 1 + v3::OWN_VALUE.len();

/// Returns a cheap upper bound for the memory that `operations` can add to any tree. Unlike [`growth`], it
/// only looks at the lengths of keys and values, and allocates nothing.
pub(crate) fn growth_bound<'a>(operations: impl Iterator<Item = OperationRef<'a>>) -> usize {
    let path_bound = |key: &str, more_parts: usize, more_bytes: usize| {
        // Each part of the key may create a node, and a part takes at least two bytes, including its slash.
        let nodes = key.len() / 2 + more_parts;
        nodes.saturating_mul(NODE_BYTES + key.len() + more_bytes)
    };
    let bound = |operation| match operation {
        OperationRef::Delete(_) => 0,
        // A refresh copies the existing value, whose size is unknown without looking at the tree.
        OperationRef::Put(put) if put.refresh => usize::MAX,
        OperationRef::Put(put) => path_bound(&put.key, 0, 0).saturating_add(put.value.0.len()),
        OperationRef::CreateInOrder(create) => {
            path_bound(&create.directory, 1, IN_ORDER_NAME_BYTES).saturating_add(create.value.0.len())
        }
    };
    operations.map(bound).fold(0, usize::saturating_add)
}

/// Returns how much memory `operations` would add to the tree below `root`, in bytes as [`Node::bytes`]
/// counts them.
///
/// Returns early as soon as the sum exceeds `limit`, so that the estimate itself needs only limited memory.
pub(crate) fn growth<'a>(
    root: &'a Node,
    operations: impl Iterator<Item = OperationRef<'a>>,
    limit: usize,
) -> usize {
    let mut dry_run = DryRun::new(root);
    for operation in operations {
        match operation {
            OperationRef::Put(put) => dry_run.put(put),
            OperationRef::Delete(delete) => dry_run.delete(&delete.key),
            OperationRef::CreateInOrder(create) => dry_run.create_in_order(create),
        }
        if dry_run.bytes > limit {
            break;
        }
    }
    dry_run.bytes
}

/// Returns the size of the nodes below `root` that `operations` would delete, but stops counting at `limit`.
///
/// What claims have added does not count: their keys, and the state in a ticket. It may lie in the reserve of a full store,
/// and the result of a task must not take its place there. Only a ticket may, so that a task can fail with a reason.
pub(crate) fn freed_bytes<'a>(
    root: &'a Node,
    operations: impl Iterator<Item = OperationRef<'a>> + Clone,
    limit: usize,
) -> usize {
    let removals = operations.clone().filter(|operation| operation.is_delete() || operation.is_recursive());
    // A file that a put replaces is part of the growth already.
    let removed = |operation: OperationRef<'a>| {
        root.descendant(operation.key()).filter(|node| node.is_dir() || operation.is_delete())
    };
    let by_path: HashMap<&str, &Node, RandomState> =
        removals.filter_map(removed).map(|node| (node.key().as_str(), node)).collect();

    let is_topmost = |node: &&Node| {
        !successors(key::parent(node.key()), |path| key::parent(path)).any(|path| by_path.contains_key(path))
    };
    let (mut bytes, mut of_claims) = (0, 0);
    for node in by_path
        .values()
        .copied()
        .filter(is_topmost)
        .flat_map(|top| once(top).chain(top.descendants_with_hidden()))
    {
        let of_claim = bytes_of_claim(root, node);
        of_claims += of_claim;
        bytes += node.bytes() - of_claim;
        if bytes >= limit {
            return limit;
        }
    }

    let ticket_growth = |operation| {
        let OperationRef::Put(put) = operation else { return None };
        root.queue_of_entry(&put.key, TICKETS_NAME)?;
        put.value.0.len().checked_sub(root.descendant(&put.key)?.value().len())
    };
    if of_claims > 0 {
        bytes += of_claims.min(operations.filter_map(ticket_growth).sum());
    }
    bytes.min(limit)
}

/// Returns how much of the size of `node` is due to claims.
fn bytes_of_claim(root: &Node, node: &Node) -> usize {
    let is_in = |part| root.queue_of_entry(node.key(), part).is_some();
    if is_in(WORKERS_NAME) || is_in(CLAIMS_NAME) {
        node.bytes()
    } else if is_in(TICKETS_NAME) {
        node.value().len().saturating_sub(Ticket::of(node).as_pushed().to_string().len())
    } else {
        0
    }
}

/// Returns a cheap upper bound for the memory that `action` can add to any tree. [`v3_growth`] is more exact.
pub(crate) fn v3_growth_bound(action: &Action) -> usize {
    let bound = |put: &v3::Put| {
        // A put without a value copies the existing one, whose size is unknown without looking at the tree.
        let Some(value) = &put.value else { return usize::MAX };
        // Escaping turns each byte of a v3 key into at most four bytes of its path.
        let node = NODE_BYTES + 4 * put.key.len() + 2 * OWN_VALUE_BYTES;
        let parts = 2 + put.key.iter().filter(|&&byte| byte == b'/').count();
        parts.saturating_mul(node).saturating_add(value.0.len())
    };
    let lease = if matches!(action, Action::Grant { .. }) { LEASE_BYTES } else { 0 };
    v3_puts(action).map(bound).fold(lease, usize::saturating_add)
}

/// Returns how much memory a request of etcd's v3 API would add to the tree below `root`. Like [`growth`], it
/// returns early as soon as the sum exceeds `limit`.
pub(crate) fn v3_growth(root: &Node, action: &Action, limit: usize) -> usize {
    if matches!(action, Action::Grant { .. }) {
        return LEASE_BYTES;
    }

    let puts: Vec<(&v3::Put, Key)> =
        v3_puts(action).filter_map(|put| Some((put, v3::path_of(&put.key).ok()?))).collect();
    let mut dry_run = DryRun::new(root);
    for (put, path) in &puts {
        let replaced = v3::get(root, &put.key);
        let value =
            put.value.as_ref().map(|value| &*value.0).or(replaced.map(Node::value)).unwrap_or_default();
        dry_run.create_directories(key::parent(path).unwrap_or_default());
        dry_run.add(match replaced {
            Some(file) => value.len().saturating_sub(file.value().len()),
            // The put may lengthen one path by `/_%value`: either its own, or the path of a file that has to
            // make way for a directory.
            None => NODE_BYTES + path.len() + OWN_VALUE_BYTES + value.len(),
        });
        if dry_run.bytes > limit {
            break;
        }
    }
    dry_run.bytes
}

/// Iterates over the puts in all branches of `action`. Yields nothing if it is not a transaction.
fn v3_puts(action: &Action) -> impl Iterator<Item = &v3::Put> {
    let writes = if let Action::Txn(txn) = action { Some(txn.writes()) } else { None };
    writes
        .into_iter()
        .flatten()
        .filter_map(|write| if let Write::Put(put) = write { Some(put) } else { None })
}

/// A dry run of operations on a tree. It tracks what kind of node would be at each visited key, and adds up
/// the sizes, without copying any key or value.
struct DryRun<'a> {
    /// The state of each visited key. The root is at position 0.
    slots: Vec<KeyState<'a>>,
    /// Maps a directory's position in `slots` and a child's name to the child's position. The map is never
    /// iterated, so its random order cannot affect the result.
    children: HashMap<(usize, &'a str), usize, RandomState>,
    /// The memory that the operations so far would add.
    bytes: usize,
}

/// What would be at a key after the operations that were simulated so far.
#[derive(Clone, Copy)]
enum KeyState<'a> {
    /// The key still holds this node of the real tree, although the node's children may have changed.
    Unchanged(&'a Node),
    NewDirectory,
    NewFile {
        value_bytes: usize,
    },
    Missing,
}

impl KeyState<'_> {
    fn is_dir(self) -> bool {
        matches!(self, Self::NewDirectory) || matches!(self, Self::Unchanged(node) if node.is_dir())
    }
}

impl<'a> DryRun<'a> {
    fn new(root: &'a Node) -> Self {
        Self { slots: vec![KeyState::Unchanged(root)], children: HashMap::default(), bytes: 0 }
    }

    fn put(&mut self, PutCommand { key, mode, value, dir, refresh, .. }: &'a PutCommand) {
        let writes_new_node = match mode {
            PutMode::Set | PutMode::Create | PutMode::KeepDeadline | PutMode::Replace => true,
            PutMode::Update | PutMode::Swap(_) | PutMode::KeepLease => false,
        };
        let may_create = *mode == PutMode::Create || (writes_new_node && !refresh);
        let Some(above) = key::parent(key) else { return };
        let name = key.name();
        let directory = if may_create { Some(self.create_directories(above)) } else { self.find(above) };
        let previous = directory.map_or(KeyState::Missing, |directory| self.child(directory, name));

        // `kept_bytes` is the size of the value that a refresh would copy. `replaced_bytes` is the size of
        // the overwritten file, which is subtracted only if that file existed before the command.
        let (kept_bytes, replaced_bytes) = match previous {
            _ if previous.is_dir() && *mode == PutMode::Replace => (0, 0),
            // Any other put on a directory either sets its TTL or fails, so it adds nothing.
            _ if previous.is_dir() => return,
            KeyState::Missing if *refresh && !may_create => return,
            KeyState::Unchanged(file) => (file.value().len(), file.bytes()),
            KeyState::NewFile { value_bytes } => (value_bytes, 0),
            KeyState::NewDirectory | KeyState::Missing => (0, 0),
        };

        let (slot, value_bytes) = if *dir && writes_new_node {
            (KeyState::NewDirectory, 0)
        } else {
            let value_bytes = if *refresh { kept_bytes } else { value.0.len() };
            (KeyState::NewFile { value_bytes }, value_bytes)
        };
        self.add((NODE_BYTES + key.len() + value_bytes).saturating_sub(replaced_bytes));
        if let Some(directory) = directory {
            self.set_child(directory, name, slot);
        }
    }

    fn delete(&mut self, path: &'a str) {
        if let Some(directory) = key::parent(path).and_then(|above| self.find(above)) {
            self.set_child(directory, key::name(path), KeyState::Missing);
        }
    }

    fn create_in_order(&mut self, CreateInOrder { directory, value, dir, .. }: &'a CreateInOrder) {
        self.create_directories(directory);
        let above_bytes = if directory.is_root() { 0 } else { directory.len() };
        let value_bytes = if *dir { 0 } else { value.0.len() };
        self.add(NODE_BYTES + above_bytes + IN_ORDER_NAME_BYTES + value_bytes);
    }

    /// Returns the position in `slots` of the directory at `path`, or `None` if no directory is there.
    fn find(&mut self, path: &'a str) -> Option<usize> {
        key::parts(path).try_fold(0, |directory, name| self.enter(directory, name))
    }

    /// Simulates creating the directory at `path` and its missing ancestors, and returns its position in
    /// `slots`. A file on the path is treated as a missing directory, because another write may delete it
    /// before the command runs.
    fn create_directories(&mut self, path: &'a str) -> usize {
        let mut directory = 0;
        for (prefix, name) in key::prefixes(path) {
            directory = match self.enter(directory, name) {
                Some(existing) => existing,
                None => {
                    self.add(NODE_BYTES + prefix.len());
                    self.set_child(directory, name, KeyState::NewDirectory)
                }
            };
        }
        directory
    }

    /// Returns the position in `slots` of the subdirectory `name`, or `None` if that child is missing or a
    /// file.
    fn enter(&mut self, directory: usize, name: &'a str) -> Option<usize> {
        if let Some(&position) = self.children.get(&(directory, name)) {
            return self.slots[position].is_dir().then_some(position);
        }
        let child = self.child(directory, name);
        if child.is_dir() { Some(self.set_child(directory, name, child)) } else { None }
    }

    fn child(&self, directory: usize, name: &'a str) -> KeyState<'a> {
        match (self.children.get(&(directory, name)), self.slots[directory]) {
            (Some(&position), _) => self.slots[position],
            (None, KeyState::Unchanged(node)) => {
                node.child(name).map_or(KeyState::Missing, KeyState::Unchanged)
            }
            (None, _) => KeyState::Missing,
        }
    }

    /// Records the state of the child `name`, and returns its position in `slots`. The position is always
    /// new, so that a directory that is deleted and created again does not inherit its former children.
    fn set_child(&mut self, directory: usize, name: &'a str, slot: KeyState<'a>) -> usize {
        let position = self.slots.len();
        self.slots.push(slot);
        self.children.insert((directory, name), position);
        position
    }

    fn add(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// Compares the memory estimates for random transactions with the nodes that the tree really creates.
#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::base::model::ids::Timestamp;
    use crate::base::model::key::{KEY_PARTS_MAX, Key};
    use crate::state::tree::nodes::NodeChange;
    use crate::state::tree::{Command, Condition, Delete, Facts, Operation, Transaction, Tree, Value};

    fn key() -> impl Strategy<Value = Key> {
        vec(select(&["/a", "/bb"][..]), 0..5)
            .prop_map(|parts| Key::parse(&parts.concat()).unwrap_or_else(|_| Key::root()))
    }

    fn operation() -> impl Strategy<Value = Operation> {
        let value = || select(&[0, 0, 1, 50, 1_000][..]).prop_map(|len| Value::new(vec![0; len]));
        let rarely = || proptest::bool::weighted(0.25);
        let swap = PutMode::Swap(Condition::default());
        let mode = select(vec![PutMode::Set, PutMode::KeepDeadline, PutMode::Create, PutMode::Update, swap]);
        prop_oneof![
            6 => (key(), mode, value(), rarely(), rarely()).prop_map(|(key, mode, value, dir, refresh)| {
                Operation::Put(PutCommand { key, mode, value, ttl_ms: refresh.then_some(1_000), dir, refresh, omits_value: false, facts: Facts::DATA })
            }),
            2 => key().prop_map(|key| Operation::Delete(Delete { key, dir: true, recursive: true, condition: None })),
            1 => (key(), value(), rarely()).prop_map(|(directory, value, dir)| {
                Operation::CreateInOrder(CreateInOrder { directory, value, ttl_ms: None, dir, facts: Facts::DATA })
            }),
        ]
    }

    fn transaction(operations: Vec<Operation>) -> Transaction {
        Transaction::of(operations)
    }

    /// Builds a transaction that succeeds on `tree`, by trying `operations` in order and dropping those that
    /// fail.
    fn successful(tree: &Tree, operations: Vec<Operation>) -> Transaction {
        let mut kept = transaction(Vec::new());
        for operation in operations {
            kept.operations.push(operation);
            if crate::state::tree::preview(tree.root().clone(), tree.index(), tree.time(), kept.clone(), drop)
                .is_err()
            {
                kept.operations.pop();
            }
        }
        kept
    }

    fn tree_after(operations: Vec<Operation>) -> Tree {
        let mut tree = Tree::new();
        for operation in operations {
            let _ = tree.apply(Timestamp::default(), operation.into(), &mut Vec::new());
        }
        tree
    }

    /// Runs `transaction`, and returns how many bytes the nodes that it created have added.
    fn measured_growth(mut tree: Tree, transaction: Transaction) -> usize {
        let index = tree.index();
        let command = Command::Transaction(transaction);
        tree.apply_to_nodes(Timestamp::default(), command, &mut Vec::new()).unwrap();
        let replaced_bytes = |old: &Node| if old.modified() <= index { old.bytes() } else { 0 };
        let edits = std::iter::from_fn(|| tree.nodes.next_change());
        let bytes_of = |edit| match edit {
            NodeChange::Inserted(new) => new.bytes(),
            NodeChange::Replaced { old, new } => new.bytes().saturating_sub(replaced_bytes(&old)),
            NodeChange::Removed { .. } | NodeChange::DirectoryChanged { .. } | NodeChange::Protected(..) => 0,
        };
        edits.map(bytes_of).sum()
    }

    proptest! {
        #[test]
        fn growth_is_what_the_tree_creates(before in vec(operation(), 0..20), operations in vec(operation(), 0..20)) {
            // Leave out puts that may replace a file by a directory, because `measured_growth` cannot tell them
            // from a deletion that is followed by a creation.
            let may_replace_file =
                |operation: &Operation| matches!(operation, Operation::Put(PutCommand { mode: PutMode::Set | PutMode::KeepDeadline, dir: true, .. }));
            let tree = tree_after(before);
            let transaction = successful(&tree, operations.into_iter().filter(|one| !may_replace_file(one)).collect());
            let estimate = growth(tree.root(), transaction.iter(), usize::MAX);
            prop_assert_eq!(estimate, measured_growth(tree, transaction));
        }

        #[test]
        fn the_tree_grows_by_no_more(before in vec(operation(), 0..20), operations in vec(operation(), 0..20)) {
            let mut tree = tree_after(before);
            let transaction = successful(&tree, operations);
            let bytes_max = tree.bytes() + growth(tree.root(), transaction.iter(), usize::MAX);
            tree.apply(Timestamp::default(), Command::Transaction(transaction), &mut Vec::new()).unwrap();
            prop_assert!(tree.bytes() <= bytes_max);
        }

        #[test]
        fn the_bound_and_the_limit_hold_for_any_operations(
            before in vec(operation(), 0..20),
            operations in vec(operation(), 0..6),
            limit in 0_usize..3_000,
        ) {
            let tree = tree_after(before);
            let transaction = transaction(operations);
            let whole = growth(tree.root(), transaction.iter(), usize::MAX);
            prop_assert!(whole <= growth_bound(transaction.iter()));
            let limited = growth(tree.root(), transaction.iter(), limit);
            prop_assert!(limited == whole || limit < limited && limited < whole);
        }
    }

    #[test]
    fn the_count_stops_at_the_limit() {
        let deep = |n| {
            let key = Key::parse(&format!("/{n}{}", "/abc".repeat(KEY_PARTS_MAX - 1))).unwrap();
            Operation::Put(PutCommand {
                key,
                mode: PutMode::Set,
                value: Value::default(),
                ttl_ms: None,
                dir: false,
                refresh: false,
                omits_value: false,
                facts: Facts::DATA,
            })
        };
        let one = tree_after(vec![deep(0)]).bytes();
        assert_eq!(growth(Tree::new().root(), transaction((0..10).map(deep).collect()).iter(), one), 2 * one);
    }

    /// Generates v3 puts of short keys, some of which need escaping.
    fn v3_put() -> impl Strategy<Value = v3::Op> {
        let key = vec(select(vec![&b"/a"[..], b"/bb", b"/", b"/\xff", b"~"]), 1..5);
        let value = select(&[None, Some(0), Some(50), Some(1_000)][..]);
        (key, value).prop_map(|(parts, length)| {
            let value = length.map(|length| Value::new(vec![0; length]));
            v3::Op::Put(v3::Put { key: parts.concat(), value, lease: Some(0) })
        })
    }

    proptest! {
        #[test]
        fn the_growth_of_v3_covers_moves_and_is_below_its_bound(transactions in vec(vec(v3_put(), 1..4), 1..12)) {
            let mut tree = Tree::new();
            let transactions = transactions.into_iter().map(|success| Action::Txn(v3::Txn { success, ..v3::Txn::default() }));
            let lease = Action::Grant { id: i64::MIN, ttl_s: u64::MAX };
            for action in [Action::Enable, lease].into_iter().chain(transactions) {
                let before = tree.bytes();
                let growth = v3_growth(tree.root(), &action, usize::MAX);
                prop_assert!(growth <= v3_growth_bound(&action));
                let is_valid = !matches!(&action, Action::Txn(txn) if txn.validate().is_err());
                if is_valid {
                    let _ = tree.apply(Timestamp::default(), Command::V3(Box::new(action.into())), &mut Vec::new());
                }
                prop_assert!(tree.bytes() <= before + growth, "{} after {before} and {growth}", tree.bytes());
            }
        }
    }
}
