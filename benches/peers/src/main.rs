//! Compares Spinney with other embedded stores. All do the same work, in turns.
//!
//! ```text
//!   cargo run --release                         100,000 keys, some minutes
//!   cargo run --release -- --quick              under a minute, less exact
//!   cargo run --release -- --keys 1000000       with a million keys
//!   cargo run --release -- redb spinney         only these, and the baseline `raw`
//!   cargo run --release -- --dir /mnt/disk      on another disk than the one of the build directory
//!   cargo run --release -- watch                subscriptions, compared with sled: see [`watch`]
//!   cargo run --release -- settings             a config file, compared with figment: see [`settings`]
//!   cargo run --release -- table                a typed table, compared with redb and sled: see [`table`]
//!   cargo run --release -- transact             transactions, also compared with SQLite and Valkey: see [`transact`]
//!   cargo run --release -- queue                a queue with 64 workers, compared with SQLite and Valkey: see [`queue`]
//! ```
//!
//! Keys are `/svc/NNNN/MMMM`, and values have 64 bytes. Each write is a transaction of its own, on a random
//! key that exists. In each round, each contestant runs each row for a short time, in a process of its own
//! ([`child`]). The order rotates, so that other load on the machine affects all alike.
//!
//! The table has the median, the minimum and the maximum of the rounds. If these differ much, other programs
//! were active, and the benchmark should run again. It also has the medians of the ratios of each round: to
//! `raw`, which is a file and a hash map, and to `spinney`.
//!
//! The files in `contestants/` describe the options of each contestant, and why they are fair. RocksDB needs
//! `--features rocksdb` and libclang. Its C++ code takes many minutes to build, unless the system has the
//! library, as Debian has in `librocksdb-dev`:
//!
//! ```text
//!   ROCKSDB_LIB_DIR=/usr/lib/x86_64-linux-gnu ROCKSDB_INCLUDE_DIR=/usr/include cargo run --release --features rocksdb
//! ```

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod child;
mod contestants;
#[allow(dead_code, reason = "shared with benches/cluster")]
#[path = "../../cluster/members.rs"]
mod members;
mod queue;
mod report;
mod settings;
#[allow(dead_code, reason = "each benchmark takes what it needs")]
#[path = "../../shared"]
mod shared {
    pub(crate) mod keys;
    pub(crate) mod machine;
    pub(crate) mod raw_log;
    pub(crate) mod throughput;
    pub(crate) mod turns;
    pub(crate) mod wake_up;
}
mod table;
mod transact;
mod valkey;
mod watch;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use child::Task;
use contestants::Kind;
use report::Results;
use shared::machine;

/// Any error of a contestant ends the benchmark with its message.
type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Options of the command line.
struct Options {
    keys: usize,
    rounds: usize,
    slice_ms: u64,
    directory: Option<PathBuf>,
    contestants: Vec<Kind>,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.first().map(String::as_str) {
        Some(child::FLAG) => child::run(&arguments[1..]),
        Some(watch::NAME) => watch::compare(),
        Some(settings::NAME) => settings::compare(),
        Some(queue::NAME) => rounds(&arguments[1..]).and_then(queue::compare),
        Some(table::NAME) => table::compare(),
        Some(transact::NAME) => rounds(&arguments[1..]).and_then(transact::compare),
        _ => Options::parse(&arguments).and_then(|options| compare(&options)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the number of rounds from the arguments of `queue` or `transact`.
fn rounds(arguments: &[String]) -> Result<usize> {
    match arguments {
        [] => Ok(7),
        [flag, number]
            if flag == "--rounds"
                && let Ok(rounds @ 1..) = number.parse() =>
        {
            Ok(rounds)
        }
        _ => Err("the only option of this benchmark is --rounds N, with a number above 0".into()),
    }
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options =
            Self { keys: 100_000, rounds: 9, slice_ms: 400, directory: None, contestants: Vec::new() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--quick" => (options.rounds, options.slice_ms) = (3, 150),
                "--keys" => options.keys = arguments.next().ok_or("--keys wants a number")?.parse()?,
                "--rounds" => options.rounds = arguments.next().ok_or("--rounds wants a number")?.parse()?,
                "--dir" => options.directory = Some(arguments.next().ok_or("--dir wants a path")?.into()),
                name => options.contestants.push(name.parse()?),
            }
        }
        if options.contestants.is_empty() {
            options.contestants = Kind::all().to_vec();
        }
        if !options.contestants.contains(&Kind::Raw) {
            options.contestants.insert(0, Kind::Raw);
        }
        Ok(options)
    }
}

/// Loads all contestants once, runs the rounds, and prints the table.
fn compare(options: &Options) -> Result<()> {
    // The directory is in the build directory, because `/tmp` is in memory on many machines.
    let program = std::env::current_exe()?;
    let parent =
        options.directory.as_deref().or(program.parent()).ok_or("the program lies in no directory")?;
    let scratch = machine::scratch(parent)?;
    let directory = |kind: Kind, purpose: &str| scratch.path().join(format!("{}-{purpose}", kind.name()));
    let mut results = Results::default();
    for &kind in &options.contestants {
        eprintln!("loading {} with {} keys", kind.name(), options.keys);
        for purpose in ["read", "write"] {
            child::ask(Task::Load, kind, &directory(kind, purpose), options.keys, 0)?;
        }
    }
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        let mut order = options.contestants.clone();
        order.rotate_left(round % options.contestants.len());
        for task in [Task::Durable, Task::Unsynced, Task::Read] {
            for &kind in &order {
                let purpose = if task == Task::Read { "read" } else { "write" };
                // Dirty pages of one contestant must not be written back during the turn of the next.
                Command::new("sync").status()?;
                let rows = child::ask(task, kind, &directory(kind, purpose), options.keys, options.slice_ms)?;
                for (row, value) in rows {
                    results.add(row, kind, value);
                }
            }
        }
    }
    let sizes = options.contestants.iter().map(|&kind| (kind, disk_bytes(&directory(kind, "read"))));
    for (kind, bytes) in sizes.collect::<BTreeMap<_, _>>() {
        results.add(report::Row::DiskBytes, kind, bytes? as f64 / options.keys as f64);
    }
    println!("{} keys, {} rounds", options.keys, options.rounds);
    print!("{results}");
    Ok(())
}

/// Returns the disk usage of all files below `directory` in bytes, without holes.
fn disk_bytes(directory: &Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;

    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        bytes += if metadata.is_dir() { disk_bytes(&path)? } else { metadata.blocks() * 512 };
    }
    Ok(bytes)
}
