//! A seeded model of several stores that move money between accounts, each on a prediction from a stale tree. Their writes
//! arrive late or never, and plain writes get in between.
//!
//! It checks that each closure sees a consistent tree, and that a write is applied only where its closure would have read the same.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::base::node::Node;
use crate::engine::pipeline::Prediction;
use crate::state::tree::{Command, Transaction};
use crate::store::Store;
use crate::test_sizes::{quick_and_long, seeds};

const ACCOUNTS: [&str; 3] = ["/bank/a", "/bank/b", "/bank/c"];
const TOTAL: i64 = 6;

struct ModelStore {
    /// The last tree that this store has seen.
    committed: Prediction,
    /// In the order in which they were sent. The first `applied` have arrived, but the store has no result yet.
    in_flight: VecDeque<Write>,
    applied: usize,
}

struct Write {
    transaction: Transaction,
    read: Vec<(Key, String)>,
}

/// Describes all that a closure can depend on, in a form of its own.
fn describe(root: &Node, key: &Key) -> String {
    let nodes = root
        .descendant(key)
        .into_iter()
        .flat_map(|top| [top].into_iter().chain(top.descendants_with_hidden()));
    nodes
        .map(|node| format!("{:?}", (node.key(), node.is_dir(), node.text(), node.deadline().is_some())))
        .collect::<Vec<_>>()
        .concat()
}

/// An account is a file, a directory with further fields, or missing.
fn balance(root: &Node, key: &str) -> i64 {
    root.descendant(key).and_then(|node| node.child("cents").unwrap_or(node).parse()).unwrap_or(0)
}

/// Runs a transfer on `prediction`. It reads two accounts, or the whole bank.
fn transfer(store: &Store, prediction: &Prediction, random: &mut Random) -> Option<Write> {
    let root = prediction.root();
    assert_eq!(
        ACCOUNTS.map(|key| balance(root, key)).iter().sum::<i64>(),
        TOTAL,
        "a closure sees half of a transfer"
    );

    let accounts = random.shuffled(&ACCOUNTS);
    let read = if random.one_in(5) { &["/bank"][..] } else { &accounts[..2] };
    let view = store.view().predicted(root.clone(), prediction.index());
    let mut writes = read.iter().fold(store.txn(), |writes, key| writes.check_unchanged(key, &view));
    for (key, change) in [(accounts[0], -1), (accounts[1], 1)] {
        if root.descendant(key).is_some() {
            writes = writes.remove(key, |delete| delete.recursive());
        }
        writes = match (balance(root, key) + change, random.below(3)) {
            (0, 0) => writes,
            (cents, 1) => {
                writes.set(format!("{key}/cents"), cents).put(format!("{key}/notes"), |put| put.dir())
            }
            (cents, _) => writes.set(key, cents),
        };
    }

    let mut transaction = writes.into_command().unwrap().transaction().unwrap().clone();
    let read = Vec::from_iter(
        read.iter().map(|key| Key::parse(key).unwrap()).map(|key| (key.clone(), describe(root, &key))),
    );
    prediction
        .restate(&mut transaction, if random.one_in(10) { 30 } else { usize::MAX })
        .then_some(Write { transaction, read })
}

/// Changes a field that holds no money.
fn write_plainly(store: &Store, random: &mut Random) {
    let account = *random.pick(&ACCOUNTS);
    let notes = format!("{account}/notes");
    let writes = store.txn().check(&notes).exists().remove(&notes, |delete| delete.recursive());
    _ = match random.below(4) {
        0 => writes.set(&notes, ""),
        1 => writes.put(&notes, |put| put.dir().ttl(Duration::from_hours(1))),
        2 => writes.set(format!("{notes}/_hidden"), ""),
        _ => store.txn().set("/unrelated", ""),
    }
    .commit();
}

/// Returns how many writes were applied, and how many of those had read a prediction.
fn run(seed: u64, store_count: usize, has_faults: bool) -> (usize, usize) {
    let mut random = Random::new(seed);
    let log = Store::in_memory();
    log.set(ACCOUNTS[0], TOTAL).unwrap();
    let latest = || Prediction::of(&log.engine().tree());
    let mut stores = Vec::from_iter((0..store_count).map(|_| ModelStore {
        committed: latest(),
        in_flight: VecDeque::new(),
        applied: 0,
    }));
    let (mut applied, mut chained) = (0, 0);

    for _ in 0..400 {
        let store = &mut stores[random.index(store_count)];
        match random.below(20) {
            0..7 => {
                let mut prediction = store.committed.clone();
                store.in_flight.iter().for_each(|write| drop(prediction.apply(write.transaction.clone())));
                store.in_flight.extend(transfer(&log, &prediction, &mut random));
            }
            7..14 if store.applied < store.in_flight.len() => {
                let Write { transaction, read } = &store.in_flight[store.applied];
                store.applied += 1;
                let before = log.view();
                let is_applied = log.engine().write(Command::Transaction(transaction.clone())).is_ok();
                assert!(is_applied || has_faults, "seed {seed}: a lone chain conflicts with itself");
                if is_applied {
                    for (key, seen) in read {
                        assert_eq!(
                            describe(before.root(), key),
                            *seen,
                            "seed {seed}: the closure has read something else"
                        );
                    }
                    applied += 1;
                    chained += usize::from(store.applied > 1);
                }
            }
            // The tree can be ahead of the results.
            14 if has_faults => store.committed = latest(),
            15..18 => {
                store.committed = latest();
                store.in_flight.drain(..std::mem::take(&mut store.applied));
            }
            // A write is lost, or a guard refuses it.
            18 if has_faults && store.applied < store.in_flight.len() => {
                drop(store.in_flight.remove(store.applied))
            }
            19 if has_faults => write_plainly(&log, &mut random),
            _ => {}
        }
    }
    (applied, chained)
}

fn transactions_on_predictions_are_serializable(count: u64) {
    let (mut applied, mut chained) = (0, 0);
    for seed in seeds(0..count) {
        run(seed, 1, false);
        let counts = run(seed, 1 + (seed % 3) as usize, true);
        applied += counts.0;
        chained += counts.1;
    }
    assert!(chained > applied / 10, "{chained} of {applied}");
}

quick_and_long!(transactions_on_predictions_are_serializable, 30, 150);
