//! Reads of files, by one and by two threads.
//!
//! Each contestant reads the value. In a map of shared values, increasing the reference count loads the value
//! into the CPU's cache. Getting a node does not.

use super::{MILLION, fill};
use crate::baselines::Map;
use crate::shared::keys;
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::in_warm_turns;
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

pub(super) fn gets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    gets_of(100_000, "100k", bench, table)?;
    gets_of(MILLION, "1M", bench, table)
}

fn gets_of(count: usize, label: &str, bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    const BATCH: usize = 64;

    let keys = keys::shuffled(count);
    let map = Map::filled(count);
    let store = Store::in_memory();
    fill(&store, count)?;
    let from_map = |threads| {
        let get = |key: &str| {
            std::hint::black_box(map.get(key).ok_or("a key is missing")?.first());
            Ok(())
        };
        Ok([per_second(&keys, threads, bench.slice, BATCH, || Ok(get))?])
    };
    let from_store =
        |threads| Ok([per_second(&keys, threads, bench.slice, BATCH, || Ok(|key: &str| store.get(key)))?]);
    let [[map_one], [map_two], [one], [two]] = in_warm_turns(
        bench.rounds,
        [
            Box::new(|| from_map(1)),
            Box::new(|| from_map(2)),
            Box::new(|| from_store(1)),
            Box::new(|| from_store(2)),
        ],
    )?;

    table
        .add(format!("get of {label} keys, 1 thread"), Unit::PerSecond, &one)
        .baseline("a locked map", &map_one)
        .threshold(thresholds::GET_1);
    let title = format!("get of {label} keys, 2 threads");
    table.add(&title, Unit::PerSecond, &two).baseline("a locked map", &map_two).threshold(thresholds::GET_2);
    table.add(&title, Unit::PerSecond, &two).baseline("1 thread", &one).threshold(thresholds::GET_2_BESIDE_1);
    Ok(())
}
