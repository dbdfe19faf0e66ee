//! Ranges of tables that are too large to be sorted at once.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use spinney::{Node, Store};

use super::DIR;
use crate::support::{Random, quick_and_long, seeds};

/// Characters that are escaped, and their neighbours in both orders.
const PIECES: &[&str] = &["a", "/", "%", "_", ".", ".", "-", " ", "\0", "ä", "ö", "%2F", "0"];

/// Names that other writers can store, but that are no entries.
const FOREIGN_NAMES: &[&str] = &["%61", "a%", "%2f", "%2E.", "%zz", "%FF", "%C3%A4", "%2", ".%2E"];

fn name(random: &mut Random) -> String {
    (0..random.below(6)).map(|_| *random.pick(PIECES)).collect()
}

fn a_range_equals_that_of_a_map_from_both_ends((count, entries): (u64, u64)) {
    for seed in seeds(0..count) {
        let random = &mut Random::new(seed);
        let store = Store::in_memory();
        let table = store.table::<u64>(DIR).unwrap();
        let map = BTreeMap::from_iter((0..entries).map(|value| (name(random), value)));
        store
            .transact(|txn| map.iter().try_for_each(|(name, value)| txn.insert(&table, name, value)))
            .wait()
            .unwrap();
        for name in FOREIGN_NAMES.iter().chain(&["_hidden"]) {
            store.set(format!("{DIR}/{name}"), 1).unwrap();
        }

        let total = map.len() + FOREIGN_NAMES.len();
        let mut all = table.iter().unwrap();
        assert!(all.next().is_some() && all.next_back().is_some());
        assert_eq!((all.size_hint(), all.count()), ((total - 2, Some(total - 2)), total - 2));
        assert_eq!(table.iter().unwrap().filter(Result::is_err).count(), FOREIGN_NAMES.len(), "seed {seed}");
        assert!(table.iter().unwrap().flatten().eq(map.clone()), "seed {seed}");

        for _ in 0..30 {
            let names = [name(random), name(random)];
            let [start, end] = [&*names[0], &*names[1]]
                .map(|name| *random.pick(&[Bound::Included(name), Bound::Excluded(name), Bound::Unbounded]));
            let range = (start, end);
            let mut expected =
                map.iter().filter(|(name, _)| RangeBounds::<str>::contains(&range, name.as_str()));
            let mut found = table.range(range).unwrap().flatten();
            for _ in 0..30 {
                let (found, expected) = match random.one_in(2) {
                    true => (found.next(), expected.next()),
                    false => (found.next_back(), expected.next_back()),
                };
                let expected = expected.map(|(name, value)| (name.clone(), *value));
                assert_eq!(found, expected, "seed {seed}: {range:?}");
            }
        }
    }
}

quick_and_long!(a_range_equals_that_of_a_map_from_both_ends, (1, 2_000), (8, 20_000));

#[test]
fn skipped_entries_are_not_decoded() {
    let decoded = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&decoded);
    let read = move |node: &Node| {
        counted.fetch_add(1, Ordering::Relaxed);
        serde_json::from_slice::<u8>(node.value())
    };
    let table = Store::in_memory().table_with(DIR, read, serde_json::to_vec).unwrap();
    (0..10).for_each(|number| table.insert(&number.to_string(), &number).wait().unwrap());
    decoded.store(0, Ordering::Relaxed);

    let range = || table.range("2".."9").unwrap();
    assert_eq!(range().count(), 7);
    let values = [range().nth(3), range().nth_back(3), range().last()].map(|entry| entry.unwrap().unwrap().1);
    assert_eq!((values, decoded.load(Ordering::Relaxed)), ([5, 5, 8], 3));
}
