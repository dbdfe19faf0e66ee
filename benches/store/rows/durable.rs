//! Durable writes, and the number of bytes that they write to the device.

use std::collections::VecDeque;
use std::process::Command;
use std::time::Instant;

use parking_lot::Mutex;

use super::{IN_FLIGHT, setter};
use crate::baselines::{GroupCommit, Pipeline};
use crate::device::Device;
use crate::shared::keys::{self, Values};
use crate::shared::raw_log::{RECORD, RawLog};
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::in_warm_turns;
use crate::subject::{Durability, Pending, Store};
use crate::{Bench, Result, thresholds};

const KEYS: usize = 100_000;

/// Compares writes by 1, 2, 16 and 64 threads with one thread that writes to a file, and with group commit.
pub(super) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(KEYS);
    let raw = Mutex::new(RawLog::create(&bench.scratch.join("raw"))?);
    let group = GroupCommit::create(&bench.scratch.join("group"))?;
    let store = Store::open(&bench.scratch.join("store"), Durability::Disk)?;

    let raw = || Ok([per_second(&keys, 1, bench.slice, 1, || Ok(raw_set(&raw)))?]);
    let group = |threads| {
        let committer = || {
            let mut commit = group.committer();
            Ok(move |_: &str| {
                commit();
                Ok(())
            })
        };
        Ok([per_second(&keys, threads, bench.slice, 1, committer)?])
    };
    let store = |threads| Ok([per_second(&keys, threads, bench.slice, 1, || Ok(setter(&store)))?]);
    let [[raw], [group_2], [group_16], [group_64], [one], [two], [sixteen], [sixty_four]] = in_warm_turns(
        bench.rounds,
        [
            Box::new(raw),
            Box::new(|| group(2)),
            Box::new(|| group(16)),
            Box::new(|| group(64)),
            Box::new(|| store(1)),
            Box::new(|| store(2)),
            Box::new(|| store(16)),
            Box::new(|| store(64)),
        ],
    )?;

    let rows = [
        ("1 thread", one, "write and sync in a loop", raw, thresholds::DURABLE_SET_1),
        ("2 threads", two, "group commit", group_2, thresholds::DURABLE_SET_2),
        ("16 threads", sixteen, "group commit", group_16, thresholds::DURABLE_SET_16),
        ("64 threads", sixty_four, "group commit", group_64, thresholds::DURABLE_SET_64),
    ];
    for (threads, spinney, name, baseline, threshold) in rows {
        let title = format!("durable set, {threads}");
        table.add(title, Unit::PerSecond, &spinney).baseline(name, &baseline).threshold(threshold);
    }
    Ok(())
}

/// Measures one caller with many writes in progress.
pub(super) fn submits(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(KEYS);
    let mut pipeline = Pipeline::create(&bench.scratch.join("pipeline"))?;
    let store = Store::open(&bench.scratch.join("store"), Durability::Disk)?;

    let bare = || {
        let start = Instant::now();
        let mut count = 0;
        while start.elapsed() < bench.slice {
            for _ in 0..IN_FLIGHT {
                let number = pipeline.submit();
                pipeline.wait(number.saturating_sub(IN_FLIGHT as u64));
            }
            count += IN_FLIGHT;
        }
        Ok([count as f64 / start.elapsed().as_secs_f64()])
    };
    let submit = || {
        let mut values = Values::new();
        let mut in_flight = VecDeque::with_capacity(IN_FLIGHT);
        let start = Instant::now();
        let mut count = 0;
        let mut walk = keys.iter().cycle();
        while start.elapsed() < bench.slice {
            for key in walk.by_ref().take(IN_FLIGHT) {
                if in_flight.len() == IN_FLIGHT
                    && let Some(oldest) = in_flight.pop_front()
                {
                    Pending::wait(oldest)?;
                }
                in_flight.push_back(store.submit(key, &values.next()));
            }
            count += IN_FLIGHT;
        }
        in_flight.into_iter().try_for_each(Pending::wait)?;
        Ok([count as f64 / start.elapsed().as_secs_f64()])
    };
    let [[bare], [spinney]] = in_warm_turns(bench.rounds, [Box::new(bare), Box::new(submit)])?;
    table
        .add(format!("durable set, 1 thread with {IN_FLIGHT} writes in flight"), Unit::PerSecond, &spinney)
        .baseline("a pipelined log", &bare)
        .threshold(thresholds::SUBMIT);
    Ok(())
}

/// Measures how many bytes the device writes for one small write. That is a page, unless the page cache has
/// the log in large folios.
pub(super) fn device_bytes(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    const SETS: usize = 200;

    let keys = keys::shuffled(SETS);
    let Some(device) = Device::of(bench.scratch)? else {
        eprintln!("the kernel does not count what is written to {}", bench.scratch.display());
        return Ok(());
    };
    let raw = Mutex::new(RawLog::create(&bench.scratch.join("raw"))?);
    let store = Store::open(&bench.scratch.join("store"), Durability::Disk)?;
    let bytes_a_set = |set: &mut dyn FnMut(&str) -> Result<()>| -> Result<[f64; 1]> {
        // Other dirty pages must not be written back during the measurement.
        Command::new("sync").status()?;
        let before = device.bytes_written()?;
        keys.iter().try_for_each(|key| set(key))?;
        let written = device.bytes_written()? - before;
        Ok([written as f64 / SETS as f64])
    };
    let [[raw], [spinney]] = in_warm_turns(
        bench.rounds,
        [Box::new(|| bytes_a_set(&mut raw_set(&raw))), Box::new(|| bytes_a_set(&mut setter(&store)))],
    )?;
    table
        .add("bytes written to the device for a small set", Unit::Bytes, &spinney)
        .baseline("write and sync in a loop", &raw)
        .threshold(thresholds::DEVICE_BYTES);
    Ok(())
}

/// Returns a function that writes one record to the file and fsyncs it.
fn raw_set(log: &Mutex<RawLog>) -> impl FnMut(&str) -> Result<()> {
    |_| {
        let mut log = log.lock();
        log.write(&[1; RECORD])?;
        log.sync()
    }
}
