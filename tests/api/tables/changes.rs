//! `Table::changes` reports each transaction whole, and with the old values.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::error::TryRecvError;
use spinney::{Changes, Error, Store, TableEvent};

use super::{Counter, DIR, Format, Started, counter};
use crate::support::Random;

const TIMEOUT: Duration = Duration::from_secs(60);

type Counts = BTreeMap<String, u32>;

/// Applies the next resync or transaction to `counts`, and returns whether it was a resync.
fn follow(changes: &mut Changes<Counter>, counts: &mut Counts) -> bool {
    loop {
        match changes.recv_timeout(TIMEOUT).unwrap() {
            TableEvent::Resync(all) => {
                *counts =
                    all.map(|entry| entry.map(|(name, counter)| (name, counter.count)).unwrap()).collect();
                return true;
            }
            TableEvent::Change { name, old, new, is_last, .. } => {
                let replaced = match new.unwrap() {
                    Some(new) => counts.insert(name, new.count),
                    None => counts.remove(&name),
                };
                assert_eq!(old.unwrap().map(|old| old.count), replaced);
                if is_last {
                    return false;
                }
            }
        }
    }
}

/// Writes in bursts through `writer`, and expects each state in turn from `reader`.
fn each_transaction_arrives(writer: &Store, reader: &Store, format: Format) {
    let dir = format!("{DIR}/{format:?}");
    let table = format.open(writer, &dir);
    let mut changes = format.open(reader, &dir).changes().unwrap();
    let (mut written, mut received) = (Counts::new(), Counts::new());
    assert!(follow(&mut changes, &mut received));

    let mut random = Random::new(1);
    let names = ["a", "b/c", "_d", ""];
    let mut states = Vec::new();
    for round in 0..20 {
        let burst = Vec::from_iter((round * 10..round * 10 + 9).map(|count| {
            let name = *random.pick(&names);
            written.insert(name.to_owned(), count);
            states.push(written.clone());
            Started::new(table.insert(name, &counter(count)))
        }));
        burst.into_iter().for_each(|write| write.wait().unwrap());

        let [gone, set] = random.shuffled(&names)[..2].try_into().unwrap();
        let transaction = writer.transact(|txn| {
            txn.insert(&table, gone, &counter(0))?;
            txn.insert(&table, set, &counter(round * 10 + 9))?;
            txn.remove(&table, gone)
        });
        transaction.wait().unwrap();
        written.remove(gone);
        written.insert(set.to_owned(), round * 10 + 9);
        states.push(written.clone());
    }

    for state in states {
        assert!(!follow(&mut changes, &mut received));
        assert_eq!(received, state);
    }
    assert_eq!(changes.try_recv().unwrap_err(), TryRecvError::Empty);
}

#[test]
fn each_transaction_arrives_on_a_standalone_store() {
    let store = Store::in_memory();
    Format::ALL.into_iter().for_each(|format| each_transaction_arrives(&store, &store, format));
}

#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
#[test]
fn each_transaction_arrives_on_a_member_and_a_mirror() {
    let cluster = crate::support::cluster::start_cluster(3, |builder| builder.request_timeout(TIMEOUT));
    each_transaction_arrives(&cluster.store(0), &cluster.store(1), Format::Fields);

    let member = Store::in_memory();
    let mirror = crate::on_mirror::mirror_for_this_test(member.clone());
    Format::ALL.into_iter().for_each(|format| each_transaction_arrives(&member, &mirror, format));
}

#[test]
fn a_subscriber_that_falls_behind_gets_all_entries_and_continues() {
    let store = Store::in_memory();
    let table = Format::Json.open(&store, DIR);
    let mut changes = table.changes().unwrap();
    let mut counts = Counts::new();
    assert!(follow(&mut changes, &mut counts));

    (0..5_000).for_each(|count| table.insert("a", &counter(count)).wait().unwrap());
    assert!(follow(&mut changes, &mut counts) && counts["a"] == 4_999);
    table.insert("a", &counter(1)).wait().unwrap();
    assert!(!follow(&mut changes, &mut counts) && counts["a"] == 1);
}

#[test]
#[ignore = "long"]
fn copied_pages_count_towards_the_memory_of_a_subscriber() {
    const ENTRIES: u64 = 20_000;
    let store = Store::in_memory();
    let table = store.table::<u64>(DIR).unwrap();
    // Each transaction writes 50 entries that are `stride` apart.
    let write = |transactions: u64, stride: u64| {
        for first in (0..transactions).map(|number| 50 * number) {
            let name = |number: u64| format!("{:05}", number * stride % ENTRIES);
            let value = store.index().get();
            store
                .transact(|txn| (first..first + 50).try_for_each(|n| txn.insert(&table, &name(n), &value)))
                .wait()
                .unwrap();
        }
    };
    write(ENTRIES / 50, 1);

    for (stride, falls_behind) in [(1, false), (7_919, true)] {
        let mut changes = table.changes().unwrap();
        changes.recv().unwrap();
        write(800, stride);
        assert_eq!(matches!(changes.recv().unwrap(), TableEvent::Resync(_)), falls_behind, "{stride}");
    }
}

#[test]
fn expiries_bad_values_and_removed_directories_arrive_even_after_the_store_is_gone() {
    let store = Store::in_memory();
    let table = store.table::<u32>("/app/numbers").unwrap();
    let mut changes = table.changes().unwrap();
    table.with_ttl(Duration::from_millis(1)).insert("a", &1).wait().unwrap();
    crate::support::wait_until("the entry expires", || table.get("a").unwrap().is_none());
    for (key, value) in [("b", "many"), ("b", "many"), ("_hidden", "1"), ("c%20d", "1")] {
        store.set(format!("/app/numbers/{key}"), value).unwrap();
    }
    store.remove("/app").recursive().send().unwrap();
    drop((table, store));

    let show =
        |value: Result<Option<u32>, Error>| value.map_or("bad".to_owned(), |value| format!("{value:?}"));
    let events = Vec::from_iter(std::iter::from_fn(|| changes.recv()).map(|event| match event {
        TableEvent::Resync(all) => format!("{} entries", all.count()),
        TableEvent::Change { name, old, new, .. } => format!("{name} {} {}", show(old), show(new)),
    }));
    assert_eq!(events, ["0 entries", "a None Some(1)", "a Some(1) None", "b None bad", "b bad None"]);
}
