//! Writes to a store in memory.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{fill, setter, ttl_setter};
use crate::baselines::TwoMaps;
use crate::shared::keys::{self, VALUE, Values};
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::throughput::{longest_insert, per_second};
use crate::shared::turns::{in_turns, in_warm_turns};
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

/// Compares one thread that sets keys with one that does the same to the maps of the standard library.
pub(super) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    sets_of(1_000, "1,000", thresholds::SET_IN_MEMORY_FEW_KEYS, bench, table)?;
    sets_of(100_000, "100k", thresholds::SET_IN_MEMORY_MANY_KEYS, bench, table)
}

fn sets_of(
    count: usize,
    label: &str,
    threshold: Threshold,
    bench: &Bench<'_>,
    table: &mut Table,
) -> Result<()> {
    let keys = keys::shuffled(count);
    let maps = TwoMaps::filled(count);
    let store = Store::in_memory();
    fill(&store, count)?;

    let replace = || {
        let mut values = Values::new();
        let maps = &maps;
        Ok(move |key: &str| {
            let change = maps.set(key, &values.next());
            change.is_replacement().then_some(()).ok_or_else(|| "a key is missing".into())
        })
    };
    let replaces = || Ok([per_second(&keys, 1, bench.slice, 64, replace)?]);
    let sets = || Ok([per_second(&keys, 1, bench.slice, 64, || Ok(setter(&store)))?]);
    let expiring = Store::in_memory();
    keys.iter().map(String::as_str).try_for_each(ttl_setter(&expiring))?;
    let sets_with_ttl = || Ok([per_second(&keys, 1, bench.slice, 64, || Ok(ttl_setter(&expiring)))?]);
    let [[replaces], [sets], [sets_with_ttl]] =
        in_warm_turns(bench.rounds, [Box::new(replaces), Box::new(sets), Box::new(sets_with_ttl)])?;

    table
        .add(format!("set in memory, {label} keys"), Unit::PerSecond, &sets)
        .baseline("two maps and a list", &replaces)
        .threshold(threshold);
    table
        .add(format!("set with a TTL in memory, {label} keys"), Unit::PerSecond, &sets_with_ttl)
        .baseline("two maps and a list", &replaces);
    Ok(())
}

/// Measures the pause in which a growing store rehashes its keys.
pub(super) fn rehash(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let map = || {
        let mut map = HashMap::new();
        longest_insert(|key| {
            map.insert(key, VALUE.to_vec());
            Ok(())
        })
    };
    let store = || {
        let store = Store::in_memory();
        longest_insert(|key| store.set(&key, &VALUE))
    };
    let [[map], [store]] = in_turns(bench.slow_rounds(5), [Box::new(map), Box::new(store)])?;
    table
        .add("longest set while a store grows to 1M keys", Unit::Milliseconds, &store)
        .baseline("a hash map", &map);
    Ok(())
}

/// Measures a writer beside threads that read without a pause.
pub(super) fn sets_beside_readers(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(1_000);
    let store = Store::in_memory();
    fill(&store, keys.len())?;

    let sets = |readers| {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..readers {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        store.get(&keys[0]).expect("the key exists");
                    }
                });
            }
            let rate = per_second(&keys, 1, bench.slice, 1, || Ok(setter(&store)));
            is_done.store(true, Ordering::Relaxed);
            Ok([rate?])
        })
    };
    let [[alone], [one], [four]] =
        in_warm_turns(bench.rounds, [Box::new(|| sets(0)), Box::new(|| sets(1)), Box::new(|| sets(4))])?;
    for (who, rate) in [("1 reader", one), ("4 readers", four)] {
        table
            .add(format!("set in memory beside {who}"), Unit::PerSecond, &rate)
            .baseline("no reader", &alone);
    }
    Ok(())
}

/// Measures how much the revisions of the v3 API slow down an ordinary write.
#[cfg(feature = "v3")]
pub(super) fn sets_with_v3(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(100_000);
    let with_v3 = Store::with_v3()?;
    let without = Store::in_memory();
    for store in [&with_v3, &without] {
        // The second pass fills the history, so that each measured write also has to drop an old revision.
        fill(store, keys.len())?;
        fill(store, keys.len())?;
    }

    let sets = |store| Ok([per_second(&keys, 1, bench.slice, 64, || Ok(setter(store)))?]);
    let [[with_v3], [without]] =
        in_warm_turns(bench.rounds, [Box::new(|| sets(&with_v3)), Box::new(|| sets(&without))])?;
    table
        .add("set in memory with v3 enabled, 100k keys", Unit::PerSecond, &with_v3)
        .baseline("without v3", &without);
    Ok(())
}
