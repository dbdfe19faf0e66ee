//! Opening a store with a million keys, from a snapshot and from the log.

use std::path::Path;
use std::time::Instant;

use super::{MILLION, fill};
use crate::baselines::Map;
use crate::child::run_in_child;
use crate::shared::keys;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::in_turns;
use crate::subject::{Durability, Store};
use crate::{Bench, Result, thresholds};

pub(super) fn a_million(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let with_snapshot = bench.scratch.join("with-snapshot");
    let log_alone = bench.scratch.join("log-alone");
    run_in_child::<0>("fill-with-snapshot", &with_snapshot)?;
    run_in_child::<0>("fill-without-snapshot", &log_alone)?;

    let [[map], [snapshot], [log]] = in_turns(
        bench.slow_rounds(5),
        [
            Box::new(|| run_in_child("build-map", bench.scratch)),
            Box::new(|| run_in_child("open", &with_snapshot)),
            Box::new(|| run_in_child("open-without-snapshot", &log_alone)),
        ],
    )?;
    table
        .add("open 1M keys from a snapshot", Unit::Milliseconds, &snapshot)
        .baseline("building a hash map", &map)
        .threshold(thresholds::OPEN_SNAPSHOT);
    table
        .add("open 1M keys from the log alone", Unit::Milliseconds, &log)
        .baseline("building a hash map", &map)
        .threshold(thresholds::OPEN_LOG);
    Ok(())
}

/// Task of a child: builds the baseline. Like the store, it has to get all its memory from the kernel first.
pub(super) fn build_map(_: &Path) -> Result<Vec<f64>> {
    let start = Instant::now();
    let _map = std::hint::black_box(Map::filled(MILLION));
    Ok(vec![start.elapsed().as_secs_f64() * 1e3])
}

/// Task of a child: creates a directory with a snapshot of all keys.
pub(super) fn fill_with_snapshot(directory: &Path) -> Result<Vec<f64>> {
    let store = Store::open(directory, Durability::Process)?;
    fill(&store, MILLION)?;
    store.snapshot()?;
    Ok(Vec::new())
}

/// Task of a child: creates a directory with all keys in the log.
pub(super) fn fill_without_snapshot(directory: &Path) -> Result<Vec<f64>> {
    fill(&Store::open_without_snapshots(directory)?, MILLION)?;
    Ok(Vec::new())
}

/// Task of a child: opens the store with a snapshot.
pub(super) fn open(directory: &Path) -> Result<Vec<f64>> {
    time_to_first_get(|| Store::open(directory, Durability::Disk))
}

/// Task of a child: opens the store without a snapshot. Opening must not write one.
pub(super) fn open_without_snapshot(directory: &Path) -> Result<Vec<f64>> {
    time_to_first_get(|| Store::open_without_snapshots(directory))
}

fn time_to_first_get(open: impl FnOnce() -> Result<Store>) -> Result<Vec<f64>> {
    let start = Instant::now();
    let store = open()?;
    store.get(&keys::key(MILLION - 1))?;
    Ok(vec![start.elapsed().as_secs_f64() * 1e3])
}
