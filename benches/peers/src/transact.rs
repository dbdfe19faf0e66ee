//! Durable transactions by 64 callers, beside redb and sled with the same JSON values.
//!
//! ```text
//!   cargo run --release -- transact      about a minute
//! ```
//!
//! A transaction adds one to a counter in each of two tables, or to one counter that all callers share. No call may
//! fail. As in [`table`](crate::table), sled's `flush` is followed by an fsync.
//!
//! | row | as a share of | required | aim |
//! | --- | --- | --- | --- |
//! | two own entries, standalone | durable inserts | 0.6 | 0.8 |
//! | two own entries, three members | durable inserts | 0.35 | 0.5 |
//! | one shared entry | the same behind a mutex | 0.8 | 1 |

use std::fs::File;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redb::{Database, ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};
use sled::Transactional;
use sled::transaction::ConflictableTransactionError;
use spinney::{Store, Table};

use crate::Result;
use crate::members::Members;
use crate::shared::machine;
use crate::shared::throughput::per_second;
use crate::shared::turns::{Turn, in_warm_turns};

/// Argument that selects this benchmark.
pub const NAME: &str = "transact";

const CALLERS: usize = 64;
const ROUNDS: usize = 7;
const SLICE: Duration = Duration::from_millis(300);
const TABLES: [&str; 2] = ["accounts", "totals"];
const SHARED: &str = "shared";

/// The titles of the values that [`measure`] returns.
const TITLES: [&str; 4] =
    ["durable inserts", "two entries of its own", "one shared entry, behind a mutex", "one shared entry"];

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Counter {
    count: u64,
}

/// Two durable maps from names to counters.
trait Counters: Sync {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()>;

    /// Atomically adds one to the counter `name` in each of the first `tables`.
    fn increment(&self, name: &str, tables: usize) -> Result<()>;
}

pub fn compare() -> Result<()> {
    let program = std::env::current_exe()?;
    let scratch = machine::scratch(program.parent().ok_or("the program lies in no directory")?)?;
    let path = |name| scratch.path().join(name);

    let members = Members::start_empty(&path("members"), |builder| builder)?;
    let contestants: [(&str, &dyn Counters); 4] = [
        ("spinney", &Spinney::new(Store::open(path("spinney"))?)?),
        ("spinney, 3 members", &Spinney::new(members.leader()?)?),
        ("redb", &Database::create(path("redb"))?),
        ("sled", &Sled::new(sled::open(path("sled"))?, File::open(path("sled").join("db"))?)?),
    ];

    let turns = contestants.map(|(_, counters)| Box::new(move || measure(counters)) as Turn<'_, 4>);
    let results = in_warm_turns(ROUNDS, turns)?;
    for (row, title) in TITLES.iter().enumerate() {
        println!("\n{CALLERS} callers: {title}");
        for ((name, _), rates) in contestants.iter().zip(&results) {
            print!("  {name:<20} {:>7.1} k/s  spread {:.2}", rates[row].median() / 1e3, rates[row].spread());
            // Every second row follows its baseline.
            if row % 2 == 1 {
                print!(
                    "  {:.2} of the row above",
                    rates[row].with(&rates[row - 1], |rate, base| rate / base).median()
                );
            }
            println!();
        }
    }
    Ok(())
}

/// Returns the calls per second for each of [`TITLES`].
fn measure(counters: &dyn Counters) -> Result<[f64; 4]> {
    // sled skips a write that changes nothing.
    static UNIQUE: AtomicU64 = AtomicU64::new(0);
    let mutex = Mutex::new(());
    Ok([
        rate(&|name| counters.insert(name, &Counter { count: UNIQUE.fetch_add(1, Ordering::Relaxed) }))?,
        rate(&|name| counters.increment(name, 2))?,
        rate(&|_| {
            let _guard = mutex.lock();
            counters.increment(SHARED, 1)
        })?,
        rate(&|_| counters.increment(SHARED, 1))?,
    ])
}

/// Lets all callers repeat `call`, each with a name of its own.
fn rate(call: &(dyn Fn(&str) -> Result<()> + Sync)) -> Result<f64> {
    let callers = AtomicUsize::new(0);
    per_second(&[String::new()], CALLERS, SLICE, 1, || {
        let name = callers.fetch_add(1, Ordering::Relaxed).to_string();
        Ok(move |_: &str| call(&name))
    })
}

/// Returns the JSON of the counter that follows `old`.
fn incremented(old: Option<&[u8]>) -> serde_json::Result<Vec<u8>> {
    let counter: Counter = old.map(serde_json::from_slice).transpose()?.unwrap_or_default();
    serde_json::to_vec(&Counter { count: counter.count + 1 })
}

struct Spinney {
    store: Store,
    tables: [Table<Counter>; 2],
}

impl Spinney {
    fn new(store: Store) -> Result<Self> {
        let open =
            |dir| store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec);
        Ok(Self { tables: [open(TABLES[0])?, open(TABLES[1])?], store })
    }
}

impl Counters for Spinney {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()> {
        Ok(self.tables[0].insert(name, counter).wait()?)
    }

    fn increment(&self, name: &str, tables: usize) -> Result<()> {
        let add = |counter: &mut Option<Counter>| counter.get_or_insert_default().count += 1;
        let transaction = self
            .store
            .transact(|txn| self.tables[..tables].iter().try_for_each(|table| txn.update(table, name, add)));
        Ok(transaction.wait()?)
    }
}

fn redb_table(name: &str) -> TableDefinition<'_, &'static str, &'static [u8]> {
    TableDefinition::new(name)
}

impl Counters for Database {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()> {
        let json = serde_json::to_vec(counter)?;
        let transaction = self.begin_write()?;
        transaction.open_table(redb_table(TABLES[0]))?.insert(name, json.as_slice())?;
        Ok(transaction.commit()?)
    }

    fn increment(&self, name: &str, tables: usize) -> Result<()> {
        let transaction = self.begin_write()?;
        for table in &TABLES[..tables] {
            let mut table = transaction.open_table(redb_table(table))?;
            let json = incremented(table.get(name)?.as_ref().map(|json| json.value()))?;
            table.insert(name, json.as_slice())?;
        }
        Ok(transaction.commit()?)
    }
}

struct Sled {
    database: sled::Db,
    trees: [sled::Tree; 2],
    file: File,
}

impl Sled {
    fn new(database: sled::Db, file: File) -> Result<Self> {
        Ok(Self { trees: [database.open_tree(TABLES[0])?, database.open_tree(TABLES[1])?], database, file })
    }

    fn sync(&self) -> Result<()> {
        self.database.flush()?;
        Ok(self.file.sync_data()?)
    }
}

impl Counters for Sled {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()> {
        self.trees[0].insert(name, serde_json::to_vec(counter)?)?;
        self.sync()
    }

    fn increment(&self, name: &str, tables: usize) -> Result<()> {
        self.trees[..tables].transaction(|trees| {
            for tree in trees {
                let json =
                    incremented(tree.get(name)?.as_deref()).map_err(ConflictableTransactionError::Abort)?;
                tree.insert(name, json)?;
            }
            Ok(())
        })?;
        self.sync()
    }
}
