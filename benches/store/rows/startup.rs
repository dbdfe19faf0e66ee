//! Opening a store whose keys were written many times.

use std::fs;
use std::path::Path;
use std::time::Instant;

use super::footprint::bytes_in;
use crate::baselines::Map;
use crate::child::run_in_child;
use crate::shared::keys;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::in_turns;
use crate::subject::{Durability, Store};
use crate::{Bench, Result, thresholds};

const KEYS: usize = 100;

pub(super) fn after_many_writes(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let unused = bench.scratch.join("unused");
    drop(write(&unused, KEYS)?);

    for writes in [10_000, 100_000, 300_000, 1_000_000] {
        let closed = bench.scratch.join(format!("closed-{writes}"));
        let killed = bench.scratch.join(format!("killed-{writes}"));
        let store = write(&closed, writes)?;
        // The files of an idle store are what `kill -9` would leave.
        std::thread::sleep(super::footprint::SETTLING);
        copy(&closed, &killed)?;
        drop(store);

        // Each round opens a copy, because an earlier start may have taken a snapshot.
        let open_copy = |directory: &Path| {
            let opened = bench.scratch.join("opened");
            copy(directory, &opened)?;
            let [milliseconds] = run_in_child("open-small", &opened)?;
            fs::remove_dir_all(&opened)?;
            Ok([milliseconds, bytes_in(directory)?])
        };
        let [[baseline, _], [after_close, bytes], [after_kill, _]] = in_turns(
            bench.rounds,
            [
                Box::new(|| open_copy(&unused)),
                Box::new(|| open_copy(&closed)),
                Box::new(|| open_copy(&killed)),
            ],
        )?;
        table
            .add(format!("open {KEYS} keys after {writes} writes"), Unit::Milliseconds, &after_close)
            .baseline("after 100 writes", &baseline)
            .threshold(thresholds::OPEN_USED);
        table
            .add(
                format!("open {KEYS} keys after {writes} writes and a kill"),
                Unit::Milliseconds,
                &after_kill,
            )
            .baseline("after 100 writes", &baseline);
        table.add(format!("files of {KEYS} keys after {writes} writes"), Unit::Bytes, &bytes);
    }
    Ok(())
}

/// Measures a store of 100,000 keys. Each round adds writes, so that the rounds find the log at different lengths.
pub(super) fn rewritten(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    const ROUNDS: usize = 7;
    const WRITES_PER_ROUND: usize = 120_000;

    let keys = keys::shuffled(100_000);
    let list = bench.scratch.join("keys");
    fs::write(&list, keys.join("\n"))?;
    let rewrite = |store: &Store| {
        let mut set = super::setter(store);
        keys.iter().cycle().take(WRITES_PER_ROUND).try_for_each(|key| set(key))
    };

    let closed = bench.scratch.join("closed");
    let close_and_open = || {
        let store = Store::open(&closed, Durability::Process)?;
        rewrite(&store)?;
        let began = Instant::now();
        drop(store);
        let closing = began.elapsed().as_secs_f64() * 1e3;
        let [opening] = run_in_child("open-small", &closed)?;
        Ok([opening, closing])
    };

    let running = bench.scratch.join("running");
    let store = Store::open(&running, Durability::Process)?;
    let kill_and_open = || {
        rewrite(&store)?;
        // A snapshot may have begun with the last write, and must finish before the files are copied.
        std::thread::sleep(std::time::Duration::from_secs(1));
        let killed = bench.scratch.join("killed");
        copy(&running, &killed)?;
        let [opening] = run_in_child("open-small", &killed)?;
        fs::remove_dir_all(&killed)?;
        Ok([opening, f64::NAN])
    };

    let read = || run_in_child("read-into-map", &list).map(|[reading]| [reading, f64::NAN]);
    let [[map, _], [after_close, closing], [after_kill, _]] =
        in_turns(ROUNDS, [Box::new(read), Box::new(close_and_open), Box::new(kill_and_open)])?;
    table
        .add("open 100,000 rewritten keys", Unit::Milliseconds, &after_close)
        .baseline("reading a file into a map", &map)
        .threshold(thresholds::OPEN_REWRITTEN);
    table
        .add("open 100,000 rewritten keys after a kill", Unit::Milliseconds, &after_kill)
        .baseline("reading a file into a map", &map)
        .threshold(thresholds::OPEN_REWRITTEN_KILLED);
    table.add("close 100,000 rewritten keys", Unit::Milliseconds, &closing);
    Ok(())
}

/// Task of a child: builds a map from a file that has a key in each line.
pub(super) fn read_into_map(file: &Path) -> Result<Vec<f64>> {
    let start = Instant::now();
    let _map = std::hint::black_box(Map::of(fs::read_to_string(file)?.lines().map(str::to_owned)));
    Ok(vec![start.elapsed().as_secs_f64() * 1e3])
}

fn write(directory: &Path, writes: usize) -> Result<Store> {
    let store = Store::open(directory, Durability::Process)?;
    let mut set = super::setter(&store);
    for number in 0..writes {
        set(&keys::key(number % KEYS))?;
    }
    drop(set);
    Ok(store)
}

/// Copies a data directory and fsyncs the copy, so that its first start does not pay for that.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let name = file?.file_name();
        fs::write(to.join(&name), fs::read(from.join(&name))?)?;
        fs::File::open(to.join(&name))?.sync_all()?;
    }
    Ok(fs::File::open(to)?.sync_all()?)
}

/// Task of a child: opens the store, and reads a key.
pub(super) fn open(directory: &Path) -> Result<Vec<f64>> {
    let start = Instant::now();
    let store = Store::open(directory, Durability::Disk)?;
    store.get(&keys::key(0))?;
    Ok(vec![start.elapsed().as_secs_f64() * 1e3])
}
