//! What a use of the store costs its application, at one size and at ten times that size.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::shared::keys::{self, VALUE};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, in_warm_turns};
use crate::subject::{Durability, Queue, Store};
use crate::{Bench, Result, thresholds};

/// Long enough for a spare segment to be written, and for surplus threads to exit.
pub(super) const SETTLING: Duration = Duration::from_millis(1_500);

/// Number of flags in the directory of settings.
const FLAGS: usize = 500;

/// Number of waiters in the short queue.
const WAITERS: usize = 200;

pub(super) fn disk(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for writes in [1, 10, 10_000, 100_000] {
        let directory = bench.scratch.join(format!("writes-{writes}"));
        let store = Store::open(&directory, Durability::Process)?;
        super::fill(&store, writes)?;
        std::thread::sleep(SETTLING);
        table.add(
            format!("files of a store with {writes} keys"),
            Unit::Bytes,
            &Series::of([bytes_in(&directory)?]),
        );
    }

    let bytes = log_bytes_of_an_edit(&bench.scratch.join("flags"))?;
    table.add(format!("log for an edit of one of {FLAGS} flags"), Unit::Bytes, &Series::of([bytes]));

    let mut number = 0;
    let create_and_reopen = || {
        number += 1;
        let directory = bench.scratch.join(format!("new-{number}"));
        Ok([milliseconds_of_a_use(&directory)?, milliseconds_of_a_use(&directory)?])
    };
    let [[created, reopened]] = in_warm_turns(5 * bench.rounds, [Box::new(create_and_reopen)])?;
    table
        .add("create a store, set a key, and close it", Unit::Milliseconds, &created)
        .baseline("the same with that store again", &reopened)
        .threshold(thresholds::CREATE);
    Ok(())
}

pub(super) fn bytes_in(directory: &Path) -> Result<f64> {
    fs::read_dir(directory)?.map(|file| Ok(file?.metadata()?.len() as f64)).sum()
}

fn log_bytes_of_an_edit(directory: &Path) -> Result<f64> {
    let store = Store::open_without_snapshots(directory)?;
    let keys: Vec<_> = (0..FLAGS).map(|number| format!("/flags/feature_{number:03}")).collect();
    store.set_together(&keys, b"false")?;
    let _flags = store.flags("/flags")?;

    let mut used = [0.0; 2];
    for (key, used) in keys.iter().zip(&mut used) {
        store.set(key, b"true")?;
        // The store records its active settings in the background.
        std::thread::sleep(SETTLING);
        *used = used_bytes_in(directory)?;
    }
    Ok(used[1] - used[0])
}

/// Like [`bytes_in`], but without the zeros at the end of each file, which a segment has before it is full.
fn used_bytes_in(directory: &Path) -> Result<f64> {
    let mut used = 0;
    for file in fs::read_dir(directory)? {
        used += fs::read(file?.path())?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    }
    Ok(used as f64)
}

fn milliseconds_of_a_use(directory: &Path) -> Result<f64> {
    let start = Instant::now();
    Store::open(directory, Durability::Disk)?.set(&keys::key(0), &VALUE)?;
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

pub(super) fn threads(_: &Bench<'_>, table: &mut Table) -> Result<()> {
    add_threads(table, "async jobs", 500, Store::idle_jobs)?;
    add_threads(table, "directories of settings", 1_000, Store::idle_settings)?;
    add_threads(table, "subscriptions", 1_000, Store::idle_subscriptions)
}

/// Counts the threads of the process while `count` things exist that `start` creates, and with a tenth as many.
fn add_threads<T>(
    table: &mut Table,
    what: &str,
    count: usize,
    start: fn(&Store, usize) -> Result<T>,
) -> Result<()> {
    let threads_with = |count| -> Result<Series> {
        let store = Store::in_memory();
        let _idle = start(&store, count)?;
        std::thread::sleep(SETTLING);
        Ok(Series::of([fs::read_dir("/proc/self/task")?.count() as f64]))
    };
    let few = threads_with(count / 10)?;
    table
        .add(format!("threads with {count} idle {what}"), Unit::Count, &threads_with(count)?)
        .baseline("a tenth as many", &few)
        .threshold(thresholds::IDLE_THREADS);
    Ok(())
}

pub(super) fn queues(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let queues = [
        ("handing over a lock", Queue::Lock),
        ("handing over one of 4 permits", Queue::Semaphore),
        ("handing over a leadership, with an observer", Queue::Election),
        ("a replica's turn in the queue of a job", Queue::Job),
    ];
    for (what, queue) in queues {
        let turn = |waiters| Ok([Store::in_memory().handover(queue, waiters)?.as_nanos() as f64]);
        let [[short], [long]] = in_warm_turns(
            bench.slow_rounds(5),
            [Box::new(|| turn(WAITERS)), Box::new(|| turn(10 * WAITERS))],
        )?;
        table
            .add(format!("{what}, {} waiters", 10 * WAITERS), Unit::Nanoseconds, &long)
            .baseline("a tenth as many", &short)
            .threshold(thresholds::HANDOVER);
    }
    Ok(())
}
