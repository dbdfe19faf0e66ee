//! Settings as a Rust value, and guards of their directory.

use std::time::Instant;

use crate::baselines::Swap;
use crate::shared::keys::Values;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Turn, in_warm_turns};
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

/// Number of reads per turn.
const LOADS: usize = 1_000_000;

/// Number of keys in the guarded directory.
const KEYS: usize = 100;

/// Number of keys that the transactions of a turn write together.
const WRITES: usize = 50_000;

pub(super) fn loads(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let (store, swap) = (Store::in_memory(), Swap::new(7));
    store.set("/number", b"7")?;
    let settings = store.settings("/number")?;
    let [[baseline], [spinney]] = in_warm_turns(
        bench.rounds,
        [
            Box::new(|| Ok(nanoseconds_a_load(|| swap.load()))),
            Box::new(|| Ok(nanoseconds_a_load(|| settings.load()))),
        ],
    )?;
    table
        .add("load of settings", Unit::Nanoseconds, &spinney)
        .baseline("an `ArcSwap`", &baseline)
        .threshold(thresholds::SETTINGS_LOAD);
    Ok(())
}

fn nanoseconds_a_load(load: impl Fn() -> u64) -> [f64; 1] {
    let start = Instant::now();
    for _ in 0..LOADS {
        std::hint::black_box(load());
    }
    [start.elapsed().as_nanos() as f64 / LOADS as f64]
}

pub(super) fn guards(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("/app/{number:03}")).collect();
    let (guarded, free) = (Store::in_memory(), Store::in_memory());
    for store in [&guarded, &free] {
        store.set_together(&keys, &Values::new().next())?;
    }
    let _guard = guarded.guard("/app")?;
    let turn = |store, count| -> Turn<'_, 1> {
        let (keys, mut values, transactions) = (&keys, Values::new(), WRITES / count);
        Box::new(move || {
            let start = Instant::now();
            for first in (0..KEYS).step_by(count).cycle().take(transactions) {
                Store::set_together(store, &keys[first..first + count], &values.next())?;
            }
            Ok([start.elapsed().as_nanos() as f64 / transactions as f64])
        })
    };
    let [[one], [one_free], [all], [all_free]] = in_warm_turns(
        bench.rounds,
        [turn(&guarded, 1), turn(&free, 1), turn(&guarded, KEYS), turn(&free, KEYS)],
    )?;
    for (count, spinney, baseline) in [(1, one, one_free), (KEYS, all, all_free)] {
        table
            .add(format!("guarded transaction, {count} of {KEYS} keys"), Unit::Nanoseconds, &spinney)
            .baseline("without the guard", &baseline)
            .threshold(thresholds::GUARDED_TRANSACTION);
    }
    Ok(())
}
