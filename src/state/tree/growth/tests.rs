//! Compares the memory estimates for random transactions with the nodes that the tree really creates.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::base::model::ids::Timestamp;
use crate::base::model::key::{KEY_PARTS_MAX, Key};
use crate::state::tree::nodes::NodeChange;
use crate::state::tree::{Command, Condition, Delete, Operation, Transaction, Tree, Value};

fn key() -> impl Strategy<Value = Key> {
    vec(select(&["/a", "/bb"][..]), 0..5)
        .prop_map(|parts| Key::parse(&parts.concat()).unwrap_or_else(|_| Key::root()))
}

fn operation() -> impl Strategy<Value = Operation> {
    let value = || select(&[0, 0, 1, 50, 1_000][..]).prop_map(|len| Value::new(vec![0; len]));
    let rarely = || proptest::bool::weighted(0.25);
    let swap = PutMode::Swap(Condition::default());
    let mode = select(vec![PutMode::Set, PutMode::Set, PutMode::Create, PutMode::Update, swap]);
    prop_oneof![
        6 => (key(), mode, value(), rarely(), rarely()).prop_map(|(key, mode, value, dir, refresh)| {
            Operation::Put(PutCommand { key, mode, value, ttl_ms: refresh.then_some(1_000), dir, refresh })
        }),
        2 => key().prop_map(|key| Operation::Delete(Delete { key, dir: true, recursive: true, condition: None })),
        1 => (key(), value(), rarely()).prop_map(|(directory, value, dir)| {
            Operation::CreateInOrder(CreateInOrder { directory, value, ttl_ms: None, dir })
        }),
    ]
}

fn transaction(operations: Vec<Operation>) -> Transaction {
    Transaction { checks: Vec::new(), operations }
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
        NodeChange::Removed { .. } | NodeChange::DeadlineChanged(..) | NodeChange::Protected(..) => 0,
    };
    edits.map(bytes_of).sum()
}

proptest! {
    #[test]
    fn growth_is_what_the_tree_creates(before in vec(operation(), 0..20), operations in vec(operation(), 0..20)) {
        // Leave out puts that may replace a file by a directory, because `measured_growth` cannot tell them
        // from a deletion that is followed by a creation.
        let may_replace_file =
            |operation: &Operation| matches!(operation, Operation::Put(PutCommand { mode: PutMode::Set, dir: true, .. }));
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
