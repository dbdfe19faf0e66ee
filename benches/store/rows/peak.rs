//! The peak memory of opening a store or a mirror, beside that of the run that wrote its files. Each case is also
//! measured at ten times its size.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::child::run_in_child;
use crate::shared::keys;
use crate::shared::machine::Memory;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::in_turns;
use crate::subject::Store;
use crate::{Bench, Result, thresholds};

const SCALES: [usize; 2] = [1, 10];

/// A workload. It writes `keys` keys `rounds` times, and the scale multiplies the larger of the two numbers.
struct Case {
    name: &'static str,
    keys: usize,
    rounds: usize,
    value_bytes: usize,
    keys_per_transaction: usize,
    has_v3: bool,
    /// Whether the run writes as much again after its last snapshot, and ends without closing the store.
    crashes: bool,
}

const SMALL_VALUES: Case = Case {
    name: "small values",
    keys: 100_000,
    rounds: 2,
    value_bytes: 100,
    keys_per_transaction: 10,
    has_v3: false,
    crashes: false,
};
const LARGE_VALUES: Case =
    Case { name: "large values", keys: 1, rounds: 500, value_bytes: 100_000, ..SMALL_VALUES };
const TRANSACTIONS: Case = Case {
    name: "large transactions",
    keys: 30_000,
    value_bytes: 1_000,
    keys_per_transaction: 3_000,
    ..SMALL_VALUES
};
const CRASH: Case = Case { name: "a crash", crashes: true, ..LARGE_VALUES };
const V3_KEYS: Case = Case { name: "v3 keys", has_v3: true, ..SMALL_VALUES };

/// Children find their case here.
const CASES: [Case; 5] = [LARGE_VALUES, SMALL_VALUES, TRANSACTIONS, CRASH, V3_KEYS];

impl Case {
    /// Returns the case and the scale that the name of `directory` gives.
    fn of(directory: &Path) -> Result<(Self, usize)> {
        let name = directory.file_name().and_then(|name| name.to_str());
        let (name, scale) = name.and_then(|name| name.split_once(" x")).ok_or("no case is named")?;
        let case = CASES.into_iter().find(|case| case.name == name).ok_or("there is no such case")?;
        Ok((case, scale.parse()?))
    }

    fn write(&self, store: &Store, scale: usize) -> Result<()> {
        let (keys, rounds) = if self.keys > self.rounds {
            (scale * self.keys, self.rounds)
        } else {
            (self.keys, scale * self.rounds)
        };
        let value = vec![b'v'; self.value_bytes];
        for _ in 0..rounds {
            for first in (0..keys).step_by(self.keys_per_transaction) {
                let batch = first..keys.min(first + self.keys_per_transaction);
                store.set_together(&Vec::from_iter(batch.map(keys::key)), &value)?;
            }
        }
        Ok(())
    }
}

pub(super) fn stores(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    [LARGE_VALUES, SMALL_VALUES, TRANSACTIONS, CRASH]
        .iter()
        .try_for_each(|case| add_store(bench, table, case))
}

#[cfg(feature = "v3")]
pub(super) fn stores_with_v3(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    add_store(bench, table, &V3_KEYS)
}

fn add_store(bench: &Bench<'_>, table: &mut Table, case: &Case) -> Result<()> {
    for scale in SCALES {
        let name = format!("{} x{scale}", case.name);
        let directory = bench.scratch.join(&name);
        let measure = || {
            let [run] = run_in_child("peak-run", &directory)?;
            let [opening] = run_in_child("peak-open", &directory)?;
            let [restore] = run_in_child("peak-restore", &directory)?;
            std::fs::remove_dir_all(&directory)?;
            Ok([run, opening, restore])
        };
        // Rounds hardly differ, and each takes long.
        let [[run, opening, restore]] = in_turns(1, [Box::new(measure)])?;
        for (work, peak) in [("opening", &opening), ("a restore", &restore)] {
            table
                .add(format!("peak memory of {work}, {name}"), Unit::Bytes, peak)
                .baseline("the run", &run)
                .threshold(thresholds::PEAK_OF_OPENING);
        }
    }
    Ok(())
}

/// Task of a child: runs a case, with a snapshot and a backup.
pub(super) fn run(directory: &Path) -> Result<Vec<f64>> {
    let (case, scale) = Case::of(directory)?;
    peak_of(|| {
        let store = Store::with_scaled_histories(&directory.join("data"), scale)?;
        if case.has_v3 {
            #[cfg(feature = "v3")]
            store.enable_v3()?;
        }
        case.write(&store, scale)?;
        store.snapshot()?;
        store.backup(&directory.join("backup"))?;
        if case.crashes {
            case.write(&store, scale)?;
            std::mem::forget(store);
        }
        Ok(())
    })
}

/// Task of a child: opens the store of a run.
pub(super) fn open(directory: &Path) -> Result<Vec<f64>> {
    let (_, scale) = Case::of(directory)?;
    peak_of(|| Store::with_scaled_histories(&directory.join("data"), scale)?.get(&keys::key(0)))
}

/// Task of a child: restores the backup of a run.
pub(super) fn restore(directory: &Path) -> Result<Vec<f64>> {
    peak_of(|| Store::restore(&directory.join("backup"), &directory.join("restored")))
}

/// Compares the start of a mirror that has a cache with the run that wrote the cache.
#[cfg(all(feature = "connect", feature = "http"))]
pub(super) fn mirrors(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for scale in SCALES {
        let directory = bench.scratch.join(format!("mirror x{scale}"));
        std::fs::create_dir(&directory)?;
        let measure = || {
            let member = Store::in_memory();
            SMALL_VALUES.write(&member, scale)?;
            let server = member.serve(&directory.join("socket"))?;
            let [run] = run_in_child("peak-mirror", &directory)?;
            let [online] = run_in_child("peak-mirror", &directory)?;
            drop(server);
            let [offline] = run_in_child("peak-mirror", &directory)?;
            Ok([run, online, offline])
        };
        let [[run, online, offline]] = in_turns(1, [Box::new(measure)])?;
        for (source, peak) in [("a member", &online), ("the cache", &offline)] {
            table
                .add(
                    format!("peak memory of a mirror with a cache, from {source}, x{scale}"),
                    Unit::Bytes,
                    peak,
                )
                .baseline("its first run", &run)
                .threshold(thresholds::PEAK_OF_OPENING);
        }
    }
    Ok(())
}

/// Task of a child: starts a mirror, which writes its cache when it closes.
#[cfg(all(feature = "connect", feature = "http"))]
pub(super) fn mirror(directory: &Path) -> Result<Vec<f64>> {
    peak_of(|| Store::mirror(&directory.join("socket"), &directory.join("cache"))?.get(&keys::key(0)))
}

/// Returns the highest private memory of this process during `work`, in bytes. It is sampled, because the kernel's
/// own record of the peak includes the mapped log.
fn peak_of(work: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = 0;
            while !is_done.load(Ordering::Relaxed) {
                peak = peak.max(Memory::now().ok()?.own);
                thread::sleep(Duration::from_millis(1));
            }
            Some(peak)
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result?;
        let peak = sampler.join().ok().flatten().ok_or("the kernel does not report the memory")?;
        Ok(vec![peak as f64])
    })
}
