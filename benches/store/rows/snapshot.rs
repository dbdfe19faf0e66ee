//! Latency of writes while a snapshot of a million keys is written.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{MILLION, fill};
use crate::shared::keys::{self, Values};
use crate::shared::raw_log::{RECORD, RawLog};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Turn, in_turns};
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

pub(super) fn pauses(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let mut raw = RawLog::create(&bench.scratch.join("raw"))?;
    let store = Store::open_without_snapshots(&bench.scratch.join("store"))?;
    fill(&store, MILLION)?;
    let keys = keys::shuffled(100_000);
    let mut walk = keys.iter().cycle();
    let mut values = Values::new();

    let bare: Turn<'_, 3> = Box::new(|| {
        let set = || {
            raw.write(&[1; RECORD])?;
            raw.sync()
        };
        longest_sets(set, || write_file(&bench.scratch.join("file")))
    });
    let spinney: Turn<'_, 3> = Box::new(|| {
        let set = || walk.next().map_or(Ok(()), |key| store.set(key, &values.next()));
        longest_sets(set, || store.snapshot())
    });
    let [[_, bare, _], [without, during, took]] = in_turns(bench.slow_rounds(5), [bare, spinney])?;

    let title = "longest set during a snapshot of 1M keys";
    // If a snapshot blocked writers until its end, this ratio would be 1.
    table
        .add(title, Unit::Milliseconds, &during)
        .baseline("the whole snapshot", &took)
        .threshold(thresholds::PAUSE_IN_SNAPSHOT);
    // A single slow fsync decides this baseline, so it varies too much for a threshold.
    table.add(title, Unit::Milliseconds, &during).baseline("without a snapshot", &without);
    table
        .add(title, Unit::Milliseconds, &during)
        .baseline("a log while a large file is written", &bare)
        .threshold(thresholds::SET_BESIDE_LARGE_FILE);
    Ok(())
}

/// Returns three times in milliseconds: the longest write without `burden`, the longest write while `burden` runs,
/// and the duration of `burden`. Both kinds of writes are measured for that duration.
fn longest_sets(
    mut set: impl FnMut() -> Result<()>,
    burden: impl FnOnce() -> Result<()> + Send,
) -> Result<[f64; 3]> {
    let is_done = AtomicBool::new(false);
    let start = Instant::now();
    let during = thread::scope(|scope| {
        let burden = scope.spawn(|| {
            let outcome = burden();
            is_done.store(true, Ordering::Release);
            outcome
        });
        let longest = longest_while(&mut set, || !is_done.load(Ordering::Acquire));
        burden.join().map_err(|_| "the burden panicked")??;
        longest
    })?;
    let span = start.elapsed();
    let start = Instant::now();
    let without = longest_while(&mut set, || start.elapsed() < span)?;
    Ok([without, during, span].map(|time| time.as_secs_f64() * 1e3))
}

fn longest_while(set: &mut impl FnMut() -> Result<()>, goes_on: impl Fn() -> bool) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    while goes_on() {
        let start = Instant::now();
        set()?;
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}

/// Writes and fsyncs a file of about the size of the snapshot, without a rate limit.
fn write_file(path: &Path) -> Result<()> {
    let chunk = vec![1; 1 << 20];
    let mut file = File::create(path)?;
    for _ in 0..MILLION * RECORD / chunk.len() {
        file.write_all(&chunk)?;
    }
    Ok(file.sync_all()?)
}
