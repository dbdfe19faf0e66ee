//! A durable queue with 64 workers, beside one in SQLite and one in Valkey.
//!
//! ```text
//!   cargo run --release -- queue      about a minute; less with `--rounds 1`
//! ```
//!
//! Each worker claims a task, and finishes it together with a result. Both steps are durable. The tasks are pushed
//! beforehand. SQLite is set up as in [`contestants`](crate::contestants): WAL mode, `synchronous=FULL`, and one
//! connection behind a mutex. In [Valkey](crate::valkey), a worker moves a task to a list of its own, and then removes it
//! from there in one transaction with the result. Such a claim has no TTL, and counts no attempts.
//!
//! | row | as a share of | required | aim |
//! | --- | --- | --- | --- |
//! | standalone | SQLite | 2 | 5 |
//! | standalone | Valkey | | 2 |
//! | among 100,000 tasks | among 1,000 | 0.8 | 1 |

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use parking_lot::Mutex;
use rusqlite::Connection;
use spinney::{Queue, Store, Table};

use crate::Result;
use crate::contestants::durable_sqlite;
use crate::members::Members;
use crate::report::times;
use crate::shared::machine;
use crate::shared::turns::{Turn, in_warm_turns};
use crate::valkey::Valkey;

/// Argument that selects this benchmark.
pub const NAME: &str = "queue";

const WORKERS: usize = 64;
const TASKS_PER_WORKER: usize = 32;
const TASK: &str = r#"{"shot":"harbour","frame":1024}"#;

trait Tasks: Sync {
    fn push(&self, count: usize) -> Result<()>;

    /// Claims a task, and finishes it with a result under the name `worker`.
    fn run_one(&self, worker: &str) -> Result<()>;
}

pub fn compare(rounds: usize) -> Result<()> {
    let program = std::env::current_exe()?;
    let scratch = machine::scratch(program.parent().ok_or("the program lies in no directory")?)?;
    let path = |name| scratch.path().join(name);
    let members = Members::start_empty(&path("members"), |builder| builder)?;
    let valkey = Valkey::start(&path("valkey"))?;
    let contestants: [(&str, usize, Option<&dyn Tasks>); 5] = [
        ("SQLite", 1_000, Some(&Sqlite::open(&path("sqlite"))?)),
        ("Valkey", 1_000, valkey.as_ref().map(|valkey| valkey as _)),
        ("spinney", 1_000, Some(&Spinney::new(Store::open(path("short"))?)?)),
        ("spinney", 100_000, Some(&Spinney::new(Store::open(path("long"))?)?)),
        ("spinney, 3 members", 1_000, Some(&Spinney::new(members.leader()?)?)),
    ];
    for (_, backlog, tasks) in contestants {
        tasks.map_or(Ok(()), |tasks| tasks.push(backlog))?;
    }

    let turns = contestants.map(|(_, _, tasks)| {
        Box::new(move || Ok([tasks.map_or(Ok(f64::NAN), finished_per_second)?])) as Turn<'_, 1>
    });
    let results = in_warm_turns(rounds, turns)?;
    let [[sqlite], [valkey], ..] = &results;
    println!("finished tasks with {WORKERS} workers");
    for ((name, backlog, tasks), [rate]) in contestants.iter().zip(&results) {
        if tasks.is_some() {
            let (thousands, spread) = (rate.median() / 1e3, rate.spread());
            let ratios = times(rate, sqlite, "x SQLite") + &times(rate, valkey, "x Valkey");
            println!("  {name:<20} among {backlog:>6} {thousands:>7.1} k/s  spread {spread:.2}{ratios}");
        }
    }
    Ok(())
}

fn finished_per_second(tasks: &dyn Tasks) -> Result<f64> {
    tasks.push(WORKERS * TASKS_PER_WORKER)?;
    let start = Instant::now();
    thread::scope(|scope| {
        let work = |worker: usize| (0..TASKS_PER_WORKER).try_for_each(|_| tasks.run_one(&worker.to_string()));
        let workers = Vec::from_iter((0..WORKERS).map(|worker| scope.spawn(move || work(worker))));
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| "a worker panicked")?)
    })?;
    Ok((WORKERS * TASKS_PER_WORKER) as f64 / start.elapsed().as_secs_f64())
}

struct Spinney {
    store: Store,
    queue: Queue<String>,
    results: Table<u64>,
}

impl Spinney {
    fn new(store: Store) -> Result<Self> {
        Ok(Self { queue: store.queue("/render")?, results: store.table("/results")?, store })
    }
}

impl Tasks for Spinney {
    fn push(&self, count: usize) -> Result<()> {
        for batch in vec![TASK.to_owned(); count].chunks(1_000) {
            self.store
                .transact(|txn| batch.iter().try_for_each(|task| txn.push(&self.queue, task)))
                .wait()?;
        }
        Ok(())
    }

    fn run_one(&self, worker: &str) -> Result<()> {
        let claim = self.queue.claim().wait()?;
        let finish = self.store.transact(|txn| {
            txn.finish(&claim)?;
            txn.insert(&self.results, worker, &claim.lock().token().get())
        });
        Ok(finish.wait()?)
    }
}

struct Sqlite(Mutex<Connection>);

impl Sqlite {
    fn open(path: &Path) -> Result<Self> {
        let connection = durable_sqlite(path)?;
        connection.execute_batch(
            "CREATE TABLE tasks (id INTEGER PRIMARY KEY, task TEXT, attempts INTEGER DEFAULT 0, claimed_until INTEGER DEFAULT 0);
             CREATE TABLE results (worker TEXT PRIMARY KEY, task INTEGER) WITHOUT ROWID;",
        )?;
        Ok(Self(Mutex::new(connection)))
    }
}

impl Tasks for Sqlite {
    fn push(&self, count: usize) -> Result<()> {
        let mut connection = self.0.lock();
        let transaction = connection.transaction()?;
        for _ in 0..count {
            transaction.prepare_cached("INSERT INTO tasks (task) VALUES (?1)")?.execute([TASK])?;
        }
        Ok(transaction.commit()?)
    }

    fn run_one(&self, worker: &str) -> Result<()> {
        const CLAIM: &str = "UPDATE tasks SET attempts = attempts + 1, claimed_until = unixepoch() + 10
            WHERE id = (SELECT id FROM tasks WHERE claimed_until < unixepoch() ORDER BY id LIMIT 1) RETURNING id, attempts, task";
        let (id, attempts, _task): (i64, i64, String) =
            self.0.lock().prepare_cached(CLAIM)?.query_row([], |row| row.try_into())?;

        let mut connection = self.0.lock();
        let transaction = connection.transaction()?;
        transaction
            .prepare_cached("DELETE FROM tasks WHERE id = ?1 AND attempts = ?2")?
            .execute((id, attempts))?;
        transaction
            .prepare_cached("INSERT OR REPLACE INTO results VALUES (?1, ?2)")?
            .execute((worker, id))?;
        Ok(transaction.commit()?)
    }
}

impl Tasks for Valkey {
    fn push(&self, count: usize) -> Result<()> {
        self.call(&[vec!["RPUSH", "ready"], vec![TASK; count]].concat()).map(drop)
    }

    fn run_one(&self, worker: &str) -> Result<()> {
        static RESULT: AtomicU64 = AtomicU64::new(0);
        let claimed = format!("claimed:{worker}");
        let task = self.call(&["LMOVE", "ready", &claimed, "LEFT", "RIGHT"])?;

        let result = RESULT.fetch_add(1, Ordering::Relaxed).to_string();
        let responses =
            self.transact(&[&["LREM", &claimed, "1", &task], &["HSET", "results", worker, &result]])?;
        if responses.starts_with("1 ") { Ok(()) } else { Err("Valkey has lost a claimed task".into()) }
    }
}
