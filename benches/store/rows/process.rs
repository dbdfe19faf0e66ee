//! Writes with `Durability::Process`. They survive a process crash, but not a power failure.

use parking_lot::Mutex;

use super::{setter, ttl_setter};
use crate::shared::keys;
use crate::shared::raw_log::{RECORD, RawLog};
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::in_warm_turns;
use crate::subject::{Durability, Store};
use crate::{Bench, Result, thresholds};

/// Compares one thread that writes keys with one that writes records to a file.
pub(super) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(100_000);
    let raw = Mutex::new(RawLog::create(&bench.scratch.join("raw"))?);
    let store = Store::open(&bench.scratch.join("store"), Durability::Process)?;
    let expiring = Store::open(&bench.scratch.join("expiring"), Durability::Process)?;

    let write = || {
        let write = |_: &str| raw.lock().write(&[1; RECORD]);
        Ok([per_second(&keys, 1, bench.slice, 16, || Ok(write))?])
    };
    let set = || Ok([per_second(&keys, 1, bench.slice, 16, || Ok(setter(&store)))?]);
    let set_with_ttl = || Ok([per_second(&keys, 1, bench.slice, 16, || Ok(ttl_setter(&expiring)))?]);
    let [[write], [set], [set_with_ttl]] =
        in_warm_turns(bench.rounds, [Box::new(write), Box::new(set), Box::new(set_with_ttl)])?;

    table
        .add("set with Durability::Process", Unit::PerSecond, &set)
        .baseline("a write without a sync", &write)
        .threshold(thresholds::SET_WITHOUT_SYNC);
    table
        .add("set with a TTL and Durability::Process", Unit::PerSecond, &set_with_ttl)
        .baseline("a write without a sync", &write);
    Ok(())
}
