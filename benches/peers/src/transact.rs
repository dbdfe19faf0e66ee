//! Durable transactions by 64 callers, beside redb, sled and SQLite with the same JSON values, and beside Valkey.
//!
//! ```text
//!   cargo run --release -- transact      about a minute; less with `--rounds 1`
//! ```
//!
//! A transaction adds one to a counter in each of two tables, or to one counter that all callers share. No call may
//! fail. As in [`table`](crate::table), sled's `flush` is followed by an fsync. SQLite is set up as in
//! [`contestants`](crate::contestants). [Valkey](crate::valkey) stores plain numbers, and adds to them in the server, so
//! no code of the caller runs between the read and the write.
//!
//! | row | as a share of | required | aim |
//! | --- | --- | --- | --- |
//! | two own entries, standalone | durable inserts | 0.6 | 0.8 |
//! | two own entries, three members | durable inserts | 0.35 | 0.5 |
//! | one shared entry | the same behind a mutex | 0.8 | 1 |
//! | one shared entry, standalone | Valkey | | 2 |

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redb::{Database, ReadableTable, TableDefinition};
use rusqlite::{Connection, OptionalExtension};
use serde::{Deserialize, Serialize};
use sled::Transactional;
use sled::transaction::ConflictableTransactionError;
use spinney::{Store, Table};

use crate::Result;
use crate::contestants::durable_sqlite;
use crate::members::Members;
use crate::report::times;
use crate::shared::machine;
use crate::shared::throughput::per_second;
use crate::shared::turns::{Turn, in_warm_turns};
use crate::valkey::Valkey;

/// Argument that selects this benchmark.
pub const NAME: &str = "transact";

const CALLERS: usize = 64;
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

pub fn compare(rounds: usize) -> Result<()> {
    let program = std::env::current_exe()?;
    let scratch = machine::scratch(program.parent().ok_or("the program lies in no directory")?)?;
    let path = |name| scratch.path().join(name);

    let members = Members::start_empty(&path("members"), |builder| builder)?;
    let valkey = Valkey::start(&path("valkey"))?;
    let contestants: [(&str, Option<&dyn Counters>); 6] = [
        ("spinney", Some(&Spinney::new(Store::open(path("spinney"))?)?)),
        ("spinney, 3 members", Some(&Spinney::new(members.leader()?)?)),
        ("redb", Some(&Database::create(path("redb"))?)),
        ("sled", Some(&Sled::new(sled::open(path("sled"))?, File::open(path("sled").join("db"))?)?)),
        ("SQLite", Some(&Sqlite::open(&path("sqlite"))?)),
        ("Valkey", valkey.as_ref().map(|valkey| valkey as _)),
    ];

    let turns = contestants
        .map(|(_, counters)| Box::new(move || counters.map_or(Ok([f64::NAN; 4]), measure)) as Turn<'_, 4>);
    let results = in_warm_turns(rounds, turns)?;
    let [.., valkey] = &results;
    for (row, title) in TITLES.iter().enumerate() {
        println!("\n{CALLERS} callers: {title}");
        for ((name, _), rates) in
            contestants.iter().zip(&results).filter(|((_, counters), _)| counters.is_some())
        {
            let rate = &rates[row];
            print!("  {name:<20} {:>7.1} k/s  spread {:.2}", rate.median() / 1e3, rate.spread());
            print!("{}", times(rate, &valkey[row], "x Valkey"));
            // Every second row follows its baseline.
            if row % 2 == 1 {
                print!("{}", times(rate, &rates[row - 1], "of the row above"));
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

struct Sqlite(Mutex<Connection>);

impl Sqlite {
    const GET: &str = "SELECT json FROM counters WHERE map = ?1 AND name = ?2";
    const SET: &str =
        "INSERT INTO counters VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET json = excluded.json";

    fn open(path: &Path) -> Result<Self> {
        let connection = durable_sqlite(path)?;
        connection.execute_batch(
            "CREATE TABLE counters (map TEXT, name TEXT, json BLOB, PRIMARY KEY (map, name)) WITHOUT ROWID",
        )?;
        Ok(Self(Mutex::new(connection)))
    }
}

impl Counters for Sqlite {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()> {
        let json = serde_json::to_vec(counter)?;
        self.0.lock().prepare_cached(Self::SET)?.execute((TABLES[0], name, json))?;
        Ok(())
    }

    fn increment(&self, name: &str, tables: usize) -> Result<()> {
        let mut connection = self.0.lock();
        let transaction = connection.transaction()?;
        for table in &TABLES[..tables] {
            let old: Option<Vec<u8>> = transaction
                .prepare_cached(Self::GET)?
                .query_row((table, name), |row| row.get(0))
                .optional()?;
            transaction.prepare_cached(Self::SET)?.execute((table, name, incremented(old.as_deref())?))?;
        }
        Ok(transaction.commit()?)
    }
}

impl Counters for Valkey {
    fn insert(&self, name: &str, counter: &Counter) -> Result<()> {
        self.call(&["HSET", TABLES[0], name, &counter.count.to_string()]).map(drop)
    }

    fn increment(&self, name: &str, tables: usize) -> Result<()> {
        let [first, second] = TABLES.map(|table| ["HINCRBY", table, name, "1"]);
        // A single command is atomic without a transaction.
        if tables == 1 { self.call(&first) } else { self.transact(&[&first, &second]) }.map(drop)
    }
}
