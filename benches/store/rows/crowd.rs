//! Latency of reads while many keys are removed at once: by expiry, or with their directory.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{MILLION, fill};
use crate::shared::keys::{self, VALUE};
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::turns::{Series, Turn, in_turns};
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

/// Number of keys that expire at the same time. Several such times make a million keys.
const CROWD: usize = MILLION / 4;

/// The key that is read.
const KEPT: &str = "/kept";

/// Duration of the measurement without other load.
const CALM: Duration = Duration::from_secs(2);

pub(super) fn expiries(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let store = Store::for_large_transactions()?;
    store.set(KEPT, &VALUE)?;
    let turn: Turn<'_, 3> = Box::new(|| {
        for first in (0..MILLION).step_by(CROWD) {
            let keys = (first..first + CROWD).map(keys::key);
            store.set_all_with_ttl(keys, &VALUE, Duration::from_secs(15))?;
        }
        let without = longest_get(&store, |since| since < CALM)?;
        while store.timers() == MILLION {
            thread::sleep(Duration::from_millis(1));
        }
        let start = Instant::now();
        let during = longest_get(&store, |_| store.timers() > 0)?;
        Ok([without, during, start.elapsed().as_secs_f64() * 1e3])
    });
    let [measured] = in_turns(bench.slow_rounds(3), [turn])?;
    add(table, "1M keys expire at once", thresholds::PAUSE_IN_EXPIRY, measured);
    Ok(())
}

pub(super) fn deletion(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let store = Store::in_memory();
    store.set(KEPT, &VALUE)?;
    let turn: Turn<'_, 3> = Box::new(|| {
        fill(&store, MILLION)?;
        let without = longest_get(&store, |since| since < CALM)?;
        let is_done = AtomicBool::new(false);
        let (during, took) = thread::scope(|scope| -> Result<_> {
            let deletes = scope.spawn(|| {
                let start = Instant::now();
                let outcome = store.delete_all("/svc");
                is_done.store(true, Ordering::Release);
                outcome.map(|()| start.elapsed())
            });
            let during = longest_get(&store, |_| !is_done.load(Ordering::Acquire))?;
            Ok((during, deletes.join().map_err(|_| "the delete panicked")??))
        })?;
        Ok([without, during, took.as_secs_f64() * 1e3])
    });
    let [measured] = in_turns(bench.slow_rounds(3), [turn])?;
    add(table, "1M keys are deleted at once", thresholds::PAUSE_IN_DELETION, measured);
    Ok(())
}

fn add(table: &mut Table, removal: &str, threshold: Threshold, [without, during, took]: [Series; 3]) {
    let title = format!("longest get while {removal}");
    // If the removal locked readers out until its end, this ratio would be 1.
    table.add(&title, Unit::Milliseconds, &during).baseline("the whole removal", &took).threshold(threshold);
    // The longest read of an idle store depends on the scheduler alone, and varies too much for a threshold.
    table.add(&title, Unit::Milliseconds, &during).baseline("an idle store", &without);
    table.add(format!("{removal}: the whole removal"), Unit::Milliseconds, &took);
}

/// Returns the duration of the longest read in milliseconds.
fn longest_get(store: &Store, goes_on: impl Fn(Duration) -> bool) -> Result<f64> {
    let (begin, mut longest) = (Instant::now(), Duration::ZERO);
    // The check is rare, because it may itself wait for the writer.
    while goes_on(begin.elapsed()) {
        for _ in 0..10_000 {
            let start = Instant::now();
            store.get(KEPT)?;
            longest = longest.max(start.elapsed());
        }
    }
    Ok(longest.as_secs_f64() * 1e3)
}
