//! The guest's part of the scenario `power_cuts`, which `host/power_cuts.rs` explains.

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use spinney_machine::{Moment, Report, Store};

use crate::client::Client;
use crate::deploy::{self, CONTROL, SERVERS, STANDALONE};
use crate::freezer::{Freezer, set_frozen};
use crate::host::report;
use crate::unit::{Unit, check_state, systemctl};
use crate::wait::{PATIENCE, wait_until};

const DIRECTORY: &str = "/written";

/// With these limits, a store needs a new segment or a snapshot after seconds instead of many minutes.
const SMALL_LOG: [(&str, &str); 4] =
    [("LOG_BYTES", "512K"), ("SEGMENT_BYTES", "256K"), ("VALUE_BYTES", "32K"), ("TRANSACTION_BYTES", "32K")];

/// The sizes of the values, in turn. The larger ones span several pages of the log.
const VALUE_BYTES: [usize; 4] = [20, 300, 2_000, 10_000];

/// Several writers let a store put several writes into one fsync.
const WRITERS_PER_STORE: usize = 3;

/// A writer pauses after each write, so that the fastest store does not starve the others of the only CPU.
const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// Each running store acknowledges at least this many writes in a boot, before a cut is aimed.
const WRITES_BEFORE_CUT_MIN: usize = 200;

pub fn write_until_cut(moment: Option<Moment>) -> Result<()> {
    // Without periodic writeback, data that a store has not fsynced stays in the page cache until the cut.
    fs::write("/proc/sys/vm/dirty_writeback_centisecs", "0")?;

    if moment == Some(Moment::FirstStart) {
        return freeze_first_start();
    }
    read_stores()?;
    start_writing(&Store::ALL)?;
    if let Some(moment) = moment {
        wait_until_frozen(aim_at(moment)?)?;
        freeze_control()?;
    }
    Ok(())
}

/// Reports the files that the last cut has left, starts the stores, and reports their content.
pub fn read_stores() -> Result<()> {
    let all_units = Store::ALL.map(units).concat();
    for unit in &all_units {
        report(&Report::Leftovers { unit: unit.name.to_owned(), files: unit.files()? });
    }

    systemctl(&["start"], &all_units)?;
    for store in Store::ALL {
        for &unit in units(store) {
            let values =
                wait_until(&format!("{} serves reads", unit.name), || Client::new(unit).list(DIRECTORY))?;
            let checksums = values.into_iter().map(|(key, value)| (key, checksum(&value))).collect();
            report(&Report::Content { store, unit: unit.name.to_owned(), checksums });
        }
    }
    check_state(&all_units, "active")
}

fn units(store: Store) -> &'static [Unit] {
    match store {
        Store::Cluster => &SERVERS,
        Store::Standalone => &[STANDALONE],
        Store::Control => &[CONTROL],
    }
}

/// Installs the units, and freezes the durable stores while they start. Only the control gets writes.
fn freeze_first_start() -> Result<()> {
    install()?;
    systemctl(&["start"], &[CONTROL])?;
    start_writing(&[Store::Control])?;

    let freezers = aim_at(Moment::FirstStart)?;
    systemctl(&["start", "--no-block"], &Store::DURABLE.map(units).concat())?;
    wait_until_frozen(freezers)?;
    freeze_control()
}

/// Freezes the control right after a write. It fsyncs ten times a second, so a later cut might lose nothing.
fn freeze_control() -> Result<()> {
    let key = format!("{}last", key_prefix()?);
    let value = "the last write before the cut";
    wait_until("the control accepts a write", || Client::new(CONTROL).set(&key, value))?;
    set_frozen(&[CONTROL], true)?;
    report(&Report::Acknowledged { store: Store::Control, key, checksum: checksum(value) });
    Ok(())
}

/// Installs the units without enabling them, so that later boots can look at the files before any store does.
fn install() -> Result<()> {
    let variables = |prefix| SMALL_LOG.map(|(name, value)| format!("{prefix}{name}={value}\n")).concat();
    deploy::servers("", &variables("Environment=ETCD_"))?;
    deploy::standalone(STANDALONE, &variables("SPINNEY_STORE_"))?;

    deploy::standalone(CONTROL, &(variables("SPINNEY_STORE_") + "SPINNEY_STORE_DURABILITY=process\n"))?;
    deploy::reload()?;

    // The units themselves must survive the cut.
    rustix::fs::sync();
    Ok(())
}

/// Starts the writers, and returns once each store has acknowledged [`WRITES_BEFORE_CUT_MIN`] writes.
fn start_writing(stores: &[Store]) -> Result<()> {
    let mut counters = Vec::new();
    for &store in stores {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        for (writer, &unit) in units(store).iter().cycle().take(WRITERS_PER_STORE).enumerate() {
            let prefix = format!("{}{writer}-", key_prefix()?);
            let acknowledged = Arc::clone(&acknowledged);
            thread::spawn(move || write_keys(store, unit, &prefix, &acknowledged));
        }
        counters.push((store, acknowledged));
    }

    for (store, acknowledged) in counters {
        wait_until(&format!("{store} has acknowledged {WRITES_BEFORE_CUT_MIN} writes"), || {
            let count = acknowledged.load(Ordering::Relaxed);
            ensure!(count >= WRITES_BEFORE_CUT_MIN, "it has acknowledged {count}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Writes new keys through `unit`, and reports the acknowledged ones. A failed write may or may not be stored.
fn write_keys(store: Store, unit: Unit, prefix: &str, acknowledged: &AtomicUsize) {
    let client = Client::new(unit);

    // The cut comes after at most two steps: the first writes, and the wait for the moment.
    let deadline = Instant::now() + 2 * PATIENCE;
    for (number, bytes) in VALUE_BYTES.into_iter().cycle().enumerate() {
        if Instant::now() > deadline {
            return;
        }
        let key = format!("{prefix}{number}");
        let value: String = key.chars().rev().cycle().take(bytes).collect();
        if client.set(&key, &value).is_ok() {
            report(&Report::Acknowledged { store, key, checksum: checksum(&value) });
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        thread::sleep(WRITE_PAUSE);
    }
}

/// Returns a prefix that the keys of no other boot have.
fn key_prefix() -> Result<String> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(format!("{DIRECTORY}/{}-", &boot_id[..8]))
}

fn checksum(value: &str) -> u32 {
    crc32fast::hash(value.as_bytes())
}

/// Starts a thread for each durable store, which freezes it at `moment`. Returns once all threads are watching.
fn aim_at(moment: Moment) -> Result<Vec<JoinHandle<Result<()>>>> {
    let mut freezers = Vec::new();
    for store in Store::DURABLE {
        let (armed, wait_until_armed) = mpsc::channel();
        freezers.push(thread::spawn(move || {
            let freezer = Freezer::arm(units(store))?;
            armed.send(())?;
            let (unit, files) = freezer.freeze_at(moment)?;

            // The kernel could write the unfinished file back at any time, and then recovery has to deal with it.
            let name = moment.unfinished_file(&files).expect("the unit is at that moment");
            File::open(unit.data_directory().join(name))?.sync_all()?;
            report(&Report::Frozen { store, unit: unit.name.to_owned(), files });
            Ok(())
        }));

        // If the thread has failed instead, `wait_until_frozen` returns its error.
        let _ = wait_until_armed.recv();
    }
    Ok(freezers)
}

fn wait_until_frozen(freezers: Vec<JoinHandle<Result<()>>>) -> Result<()> {
    freezers.into_iter().try_for_each(|freezer| freezer.join().expect("no freezer panics"))
}
