//! A typed table, beside redb and sled with the same JSON values.
//!
//! ```text
//!   cargo run --release -- table      under a minute
//! ```
//!
//! Each read decodes a random one of 100,000 structs. Each write encodes a new value for a random name, and is durable
//! when it returns. Only the table also verifies that the value reads back. The row `spinney, keys` does the same
//! work with plain `get` and `set`. With 64 threads, a table should reach at least 0.6 of that row.
//!
//! On Linux, sled's `flush` never flushes the device. So sled has two rows: `sled` adds an fsync of its file, for the
//! same durability as the others, and `sled, flush only` does not.

use std::fs::File;
use std::hint::black_box;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};
use spinney::{Store, Table};

use crate::Result;
use crate::shared::throughput::per_second;
use crate::shared::turns::{Turn, in_warm_turns};
use crate::shared::{keys, machine};

/// Argument that selects this benchmark.
pub const NAME: &str = "table";

const ENTRIES: usize = 100_000;
const ROUNDS: usize = 7;
const SLICE: Duration = Duration::from_millis(250);
const DIR: &str = "/routes";
const REDB_TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("routes");

/// The titles of the values that [`measure`] returns.
const TITLES: [&str; 3] = ["get, 1 thread", "durable insert, 1 thread", "durable insert, 64 threads"];

#[derive(PartialEq, Serialize, Deserialize)]
struct Route {
    host: String,
    port: u16,
    weight: u64,
}

impl Route {
    /// Returns a route that differs from all earlier ones, because sled skips a write that changes nothing.
    fn unique() -> Self {
        static WEIGHT: AtomicU64 = AtomicU64::new(0);
        Self { host: "web.example".to_owned(), port: 8080, weight: WEIGHT.fetch_add(1, Ordering::Relaxed) }
    }
}

/// A durable map from names to routes.
trait Routes: Sync {
    fn read(&self, name: &str) -> Result<Option<Route>>;
    fn write(&self, name: &str, route: &Route) -> Result<()>;
}

pub fn compare() -> Result<()> {
    let program = std::env::current_exe()?;
    let scratch = machine::scratch(program.parent().ok_or("the program lies in no directory")?)?;
    let names = &Vec::from_iter(keys::shuffled_numbers(ENTRIES).iter().map(|number| format!("r{number:06}")));

    let store = load_spinney(&scratch.path().join("spinney"), names)?;
    let table: Table<Route> =
        store.table_with(DIR, |node| serde_json::from_slice(node.value()), serde_json::to_vec)?;
    let redb = load_redb(&scratch.path().join("redb"), names)?;
    let sled = load_sled(&scratch.path().join("sled"), names)?;
    let contestants: [(&str, &dyn Routes); 5] = [
        ("spinney, keys", &store),
        ("spinney, table", &table),
        ("redb", &redb),
        ("sled", &sled),
        ("sled, flush only", &sled.database),
    ];

    let turns = contestants.map(|(_, routes)| Box::new(move || measure(routes, names)) as Turn<'_, 3>);
    let results = in_warm_turns(ROUNDS, turns)?;
    for (row, title) in TITLES.iter().enumerate() {
        println!("\n{title}");
        for ((name, _), rates) in contestants.iter().zip(&results) {
            let rates = &rates[row];
            let thousands = rates.median() / 1e3;
            let ratio = rates.with(&results[0][row], |rate, keys| rate / keys).median();
            println!("  {name:<18} {thousands:>8.1} k/s  {ratio:>5.2} x keys  spread {:.2}", rates.spread());
        }
    }
    Ok(())
}

/// Returns the calls per second for each of [`TITLES`].
fn measure(routes: &dyn Routes, names: &[String]) -> Result<[f64; 3]> {
    let read = |name: &str| -> Result<()> {
        black_box(routes.read(name)?.ok_or("an entry is missing")?);
        Ok(())
    };
    let write = |name: &str| routes.write(name, &Route::unique());
    Ok([
        per_second(names, 1, SLICE, 1_000, || Ok(read))?,
        per_second(names, 1, SLICE, 1, || Ok(write))?,
        per_second(names, 64, SLICE, 1, || Ok(write))?,
    ])
}

fn key(name: &str) -> String {
    [DIR, "/", name].concat()
}

fn load_spinney(path: &Path, names: &[String]) -> Result<Store> {
    let store = Store::open(path)?;
    for batch in names.chunks(1_000) {
        let mut transaction = store.txn();
        for name in batch {
            transaction = transaction.set(key(name), serde_json::to_vec(&Route::unique())?);
        }
        transaction.commit()?;
    }
    Ok(store)
}

impl Routes for Store {
    fn read(&self, name: &str) -> Result<Option<Route>> {
        Ok(Some(serde_json::from_slice(self.get(key(name))?.value())?))
    }

    fn write(&self, name: &str, route: &Route) -> Result<()> {
        self.set(key(name), serde_json::to_vec(route)?)?;
        Ok(())
    }
}

impl Routes for Table<Route> {
    fn read(&self, name: &str) -> Result<Option<Route>> {
        Ok(self.get(name)?)
    }

    fn write(&self, name: &str, route: &Route) -> Result<()> {
        Ok(self.insert(name, route).wait()?)
    }
}

fn load_redb(path: &Path, names: &[String]) -> Result<Database> {
    let database = Database::create(path)?;
    let transaction = database.begin_write()?;
    let mut table = transaction.open_table(REDB_TABLE)?;
    for name in names {
        table.insert(name.as_str(), serde_json::to_vec(&Route::unique())?.as_slice())?;
    }
    drop(table);
    transaction.commit()?;
    Ok(database)
}

impl Routes for Database {
    fn read(&self, name: &str) -> Result<Option<Route>> {
        // Only a new transaction sees the latest write.
        let table = self.begin_read()?.open_table(REDB_TABLE)?;
        Ok(table.get(name)?.map(|json| serde_json::from_slice(json.value())).transpose()?)
    }

    fn write(&self, name: &str, route: &Route) -> Result<()> {
        let json = serde_json::to_vec(route)?;
        let transaction = self.begin_write()?;
        transaction.open_table(REDB_TABLE)?.insert(name, json.as_slice())?;
        Ok(transaction.commit()?)
    }
}

/// sled, with an fsync after each flush.
struct DurableSled {
    database: sled::Db,
    file: File,
}

fn load_sled(path: &Path, names: &[String]) -> Result<DurableSled> {
    let database = sled::open(path)?;
    for name in names {
        database.insert(name, serde_json::to_vec(&Route::unique())?)?;
    }
    database.flush()?;
    Ok(DurableSled { database, file: File::open(path.join("db"))? })
}

impl Routes for DurableSled {
    fn read(&self, name: &str) -> Result<Option<Route>> {
        self.database.read(name)
    }

    fn write(&self, name: &str, route: &Route) -> Result<()> {
        self.database.write(name, route)?;
        Ok(self.file.sync_data()?)
    }
}

impl Routes for sled::Db {
    fn read(&self, name: &str) -> Result<Option<Route>> {
        Ok(self.get(name)?.map(|json| serde_json::from_slice(&json)).transpose()?)
    }

    fn write(&self, name: &str, route: &Route) -> Result<()> {
        self.insert(name, serde_json::to_vec(route)?)?;
        self.flush()?;
        Ok(())
    }
}
