//! Rows of one thread that waits for no fsync, each beside a floor of its own.

use std::collections::HashMap;
use std::hint::black_box;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spinney::{Durability, Store};

use crate::Result;
use crate::shared::harness::Effort;
use crate::shared::keys::{self, VALUE};
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::throughput::{longest_insert, per_second};
use crate::shared::turns::{Series, Turn, in_turns, in_warm_turns};

/// Measures a row, and adds it to the table under the given name.
pub(crate) type Row = fn(&str, Effort, &mut Table) -> Result<()>;

/// The rows, by their names on the command line.
pub(crate) const ROWS: [(&str, Row); 5] = [
    ("tight-readers", |name, effort, table| beside_readers(name, effort, table, Duration::ZERO, 0.3)),
    ("working-readers", |name, effort, table| beside_readers(name, effort, table, READER_WORK, 0.65)),
    ("no-fsync", without_fsync),
    ("tables", tables),
    ("longest-set", longest_set),
];

const KEYS: usize = 50_000;

/// The time that a working reader spends between two reads.
const READER_WORK: Duration = Duration::from_micros(20);

const LONGEST_SET_MAX_MS: f64 = 10.0;

#[derive(PartialEq, Serialize, Deserialize)]
struct Tenant {
    name: String,
    quota: u64,
    active: bool,
}

/// Returns a turn in which one thread repeats `call` with each of the `keys`.
fn turn<'a>(
    keys: &'a [String],
    effort: Effort,
    call: impl Fn(&str) -> Result<()> + Sync + 'a,
) -> Turn<'a, 1> {
    Box::new(move || Ok([per_second(keys, 1, effort.slice, 1, || Ok(&call))?]))
}

fn set(store: &Store, key: &str) -> Result<()> {
    Ok(store.set(key, VALUE).map(drop)?)
}

fn filled(store: Store, keys: &[String]) -> Result<Store> {
    keys.iter().try_for_each(|key| set(&store, key))?;
    Ok(store)
}

/// Sets beside two readers for each core. In the floor, these threads read another store.
fn beside_readers(name: &str, effort: Effort, table: &mut Table, work: Duration, least: f64) -> Result<()> {
    let keys = keys::shuffled(KEYS);
    let (store, other) = (filled(Store::in_memory(), &keys)?, filled(Store::in_memory(), &keys)?);
    let readers = 2 * thread::available_parallelism()?.get();

    let sets_beside = |read_store: &Store| {
        let is_done = AtomicBool::new(false);
        let read = || {
            for key in keys.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                black_box(read_store.get(key).expect("the key exists"));
                if !work.is_zero() {
                    let start = Instant::now();
                    while start.elapsed() < work {}
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..readers {
                scope.spawn(read);
            }
            let rate = turn(&keys, effort, |key| set(&store, key))();
            is_done.store(true, Ordering::Relaxed);
            rate
        })
    };
    let [[sets], [floor]] =
        in_warm_turns(effort.rounds, [Box::new(|| sets_beside(&store)), Box::new(|| sets_beside(&other))])?;
    table
        .add(format!("{name}: sets"), Unit::PerSecond, &sets)
        .baseline("readers of another store", &floor)
        .threshold(Threshold::AtLeast(least));
    Ok(())
}

fn without_fsync(name: &str, effort: Effort, table: &mut Table) -> Result<()> {
    let (keys, directory) = (keys::shuffled(KEYS), tempfile::tempdir()?);
    let store =
        filled(Store::builder().durability(Durability::Process).dir(directory.path()).open()?, &keys)?;
    let bare = parking_lot::Mutex::new((tempfile::tempfile()?, HashMap::new()));
    let bare_set = |key: &str| {
        let (file, map) = &mut *bare.lock();
        file.write_all(&[key.as_bytes(), &VALUE].concat())?;
        map.insert(key.to_owned(), VALUE.to_vec());
        Ok(())
    };

    let [[sets], [floor]] = in_warm_turns(
        effort.rounds,
        [turn(&keys, effort, |key| set(&store, key)), turn(&keys, effort, bare_set)],
    )?;
    table
        .add(format!("{name}: sets"), Unit::PerSecond, &sets)
        .baseline("a file and a map", &floor)
        .threshold(Threshold::AtLeast(0.25));
    Ok(())
}

/// Tables in memory, beside raw keys with JSON.
fn tables(name: &str, effort: Effort, table: &mut Table) -> Result<()> {
    let keys = keys::shuffled(KEYS);
    let names = Vec::from_iter(keys::shuffled_numbers(KEYS).iter().map(|number| format!("t{number}")));
    let (store, raw) = (Store::in_memory(), Store::in_memory());
    let fields = store.table::<Tenant>("/fields")?;
    let json = store.table_with("/json", |node| serde_json::from_slice(node.value()), serde_json::to_vec)?;

    let tenant = |name: &str| Tenant { name: name.to_owned(), quota: 1, active: true };
    let raise = |tenant: &mut Option<Tenant>| tenant.as_mut().expect("the entry exists").quota += 1;
    let insert = |name: &str| Ok(fields.insert(name, &tenant(name)).wait()?);
    let insert_json = |name: &str| Ok(json.insert(name, &tenant(name)).wait()?);
    let set_raw = |key: &str| Ok(raw.set(key, serde_json::to_vec(&tenant(key))?).map(drop)?);
    let get_raw = |key: &str| {
        black_box(serde_json::from_slice::<Tenant>(raw.get(key)?.value())?);
        Ok(())
    };
    for (name, key) in names.iter().zip(&keys) {
        insert(name).and(insert_json(name)).and(set_raw(key))?;
    }

    let turns = [
        turn(&names, effort, insert),
        turn(&names, effort, insert_json),
        turn(&names, effort, |name| Ok(json.update(name, raise).wait()?)),
        turn(&names, effort, |name| Ok(black_box(fields.get(name)).map(drop)?)),
        turn(&keys, effort, set_raw),
        turn(&keys, effort, get_raw),
    ];
    let [[inserts], [json_inserts], [json_updates], [gets], [raw_sets], [raw_gets]] =
        in_warm_turns(effort.rounds, turns)?;
    for (title, rate, floor_title, floor, least) in [
        ("inserts", &inserts, "encode, set", &raw_sets, 0.12),
        ("inserts of JSON", &json_inserts, "encode, set", &raw_sets, 0.35),
        ("updates of JSON", &json_updates, "encode, set", &raw_sets, 0.25),
        ("gets", &gets, "get, decode", &raw_gets, 0.22),
    ] {
        table
            .add(format!("{name}: {title}"), Unit::PerSecond, rate)
            .baseline(floor_title, floor)
            .threshold(Threshold::AtLeast(least));
    }
    Ok(())
}

/// The longest set while a store grows to a million keys. The best round counts, because the machine has pauses of its own.
fn longest_set(name: &str, effort: Effort, table: &mut Table) -> Result<()> {
    let grow = || {
        let store = Store::in_memory();
        longest_insert(|key| set(&store, &key))
    };
    let [[longest]] = in_turns(effort.rounds, [Box::new(grow)])?;
    table
        .add(name, Unit::Milliseconds, &longest.best())
        .baseline("the limit", &Series::of([LONGEST_SET_MAX_MS]))
        .threshold(Threshold::AtMost(1.0));
    Ok(())
}
