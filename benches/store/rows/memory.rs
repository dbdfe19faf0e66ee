//! Memory of a million keys: the growth of a process.

use std::path::Path;

use super::{MILLION, fill};
use crate::baselines::Map;
use crate::child::run_in_child;
use crate::shared::machine::Memory;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, in_turns};
use crate::subject::{Durability, Store};
use crate::{Bench, Result, thresholds};

pub(super) fn a_key(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let mut fresh = 0;
    let store = || {
        fresh += 1;
        let directory = bench.scratch.join(format!("store-{fresh}"));
        let bytes = run_in_child("memory-store", &directory)?;
        std::fs::remove_dir_all(&directory)?;
        Ok(bytes)
    };
    // Rounds hardly differ, and each takes long.
    let rounds = bench.slow_rounds(3);
    let [[map_own, map_mapped], [own, mapped]] =
        in_turns(rounds, [Box::new(|| run_in_child("memory-map", bench.scratch)), Box::new(store)])?;
    let sum = |own: &Series, mapped| own.with(mapped, |own, mapped| own + mapped);
    table
        .add("memory per key, 1M keys", Unit::Bytes, &sum(&own, &mapped))
        .baseline("a hash map", &sum(&map_own, &map_mapped))
        .threshold(thresholds::MEMORY_PER_KEY);
    table
        .add("memory per key without mapped files, 1M keys", Unit::Bytes, &own)
        .baseline("a hash map", &map_own);
    Ok(())
}

/// Task of a child: fills a hash map.
pub(super) fn of_map(_: &Path) -> Result<Vec<f64>> {
    let before = Memory::now()?;
    let map = Map::filled(MILLION);
    let grown = bytes_a_key(&before)?;
    drop(map);
    Ok(grown)
}

/// Task of a child: fills a store on a disk.
pub(super) fn of_store(directory: &Path) -> Result<Vec<f64>> {
    let before = Memory::now()?;
    let store = Store::open(directory, Durability::Process)?;
    fill(&store, MILLION)?;
    bytes_a_key(&before)
}

/// Returns the private and the mapped memory for each key, in bytes.
fn bytes_a_key(before: &Memory) -> Result<Vec<f64>> {
    let grown = Memory::now()?.since(before);
    Ok([grown.own, grown.mapped].map(|bytes| bytes as f64 / MILLION as f64).to_vec())
}
