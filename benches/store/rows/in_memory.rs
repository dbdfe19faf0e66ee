//! Writes to a store in memory.

use std::time::Duration;

use super::{fill, setter};
use crate::keys::{self, Values};
use crate::limits::TwoMaps;
use crate::slice::per_second;
use crate::subject::Store;
use crate::table::{Reach, Row, Table, Unit};
use crate::turns::in_turns;
use crate::{Bench, Result};

const KEYS: usize = 100_000;

/// Compares one thread that sets keys with one that does the same to the maps of the standard library.
pub(super) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(KEYS);
    let maps = TwoMaps::filled(KEYS);
    let store = Store::in_memory();
    fill(&store, KEYS)?;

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
    // These writes are no edits, so the edit log does not keep them.
    let (expiring, ttl) = (Store::in_memory(), Duration::from_secs(3_600));
    keys.iter().try_for_each(|key| expiring.set_with_ttl(key, &keys::VALUE, ttl))?;
    let set_with_ttl = || {
        let (mut values, expiring) = (Values::new(), &expiring);
        Ok(move |key: &str| expiring.set_with_ttl(key, &values.next(), ttl))
    };
    let sets_with_ttl = || Ok([per_second(&keys, 1, bench.slice, 64, set_with_ttl)?]);
    let [[replaces], [sets], [sets_with_ttl]] =
        in_turns(bench.rounds, [Box::new(replaces), Box::new(sets), Box::new(sets_with_ttl)])?;
    table.add(Row {
        what: "set in memory of 100k keys, 1 thread; two maps and a list".into(),
        unit: Unit::PerSecond,
        spinney: sets,
        limit: Some(replaces.clone()),
        reach: Reach::AtLeast(1e6 / 1.2),
    });
    table.add(Row {
        what: "set with a TTL in memory of 100k keys, 1 thread; two maps and a list".into(),
        unit: Unit::PerSecond,
        spinney: sets_with_ttl,
        limit: Some(replaces),
        reach: Reach::ToCompare,
    });
    Ok(())
}
