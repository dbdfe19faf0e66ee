//! Benchmark of three members. Spinney is compared with a store that uses the Raft core of raft-rs, and with
//! a log that is replicated over TCP and fsynced by a quorum, without Raft.
//!
//! ```text
//!   cargo run --release -- cluster                    a minute
//!   cargo run --release -- cluster --quick            some seconds, less exact
//!   cargo run --release -- cluster --callers 1,64     with other numbers of callers
//!   cargo run --release -- cluster --dir /mnt/disk    on another disk than the one of the build directory
//! ```
//!
//! All members run in this process, connect over loopback, and use one disk. All contestants write the same
//! small records durably: a caller waits until the leader has applied its write. In each round, each
//! contestant runs for a short time while the others are idle, and the order rotates.
//!
//! The table has medians over the rounds; `ratio` is Spinney's rate divided by the contestant's, round by
//! round. `rounds` is the spread of the rounds. `cpu` and `switches` are the CPU time and the context switches
//! of the whole machine per write, so no other program should run.
//!
//! [`raft_rs`] describes the store around raft-rs, and why the comparison is fair. `with tree` is raft-rs with
//! Spinney's tree as its state.

mod raft_rs;

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use spinney::Store;

use crate::Result;
use crate::bare::Bare;
use crate::members::{self, Members};
use crate::shared::machine;
use crate::shared::throughput::per_second;
use crate::shared::turns::{Series, in_warm_turns};
use crate::usage::Usage;
use raft_rs::{Group, State};

/// Argument that selects this benchmark.
pub const NAME: &str = "cluster";

/// Options of the command line.
struct Options {
    callers: Vec<usize>,
    rounds: usize,
    slice: Duration,
    directory: Option<PathBuf>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self {
            callers: vec![1, 16, 64, 256],
            rounds: 9,
            slice: Duration::from_millis(500),
            directory: None,
        };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--quick" => (options.rounds, options.slice) = (3, Duration::from_millis(200)),
                "--callers" => {
                    let numbers = arguments.next().ok_or("--callers wants numbers")?.split(',');
                    options.callers = numbers.map(str::parse).collect::<std::result::Result<_, _>>()?;
                }
                "--rounds" => options.rounds = arguments.next().ok_or("--rounds wants a number")?.parse()?,
                "--dir" => options.directory = Some(arguments.next().ok_or("--dir wants a path")?.into()),
                other => return Err(format!("{other} is not known").into()),
            }
        }
        Ok(options)
    }
}

/// Runs the benchmark with these arguments, and prints the table.
pub fn compare(arguments: &[String]) -> Result<()> {
    let options = Options::parse(arguments)?;
    let program = std::env::current_exe()?;
    let parent =
        options.directory.as_deref().or(program.parent()).ok_or("the program lies in no directory")?;
    let scratch = machine::scratch(parent)?;
    let keys = members::keys();
    let bare = Bare::start(scratch.path())?;
    let spinney = Members::start(scratch.path())?;
    let group = |name: &str, state| {
        let directory = scratch.path().join(name);
        fs::create_dir(&directory)?;
        Group::start(&directory, &keys, state)
    };
    let raft_rs = group("map", || State::Map(HashMap::new()))?;
    let with_tree = group("tree", || State::Tree(Store::in_memory()))?;
    println!("{HEAD}");
    for &callers in &options.callers {
        let spinney = || {
            let leader = spinney.leader()?;
            measure(|| {
                per_second(&keys, callers, options.slice, 1, || Ok(|key: &str| members::set(&leader, key)))
            })
        };
        let set_in =
            |group: &Group| measure(|| per_second(&keys, callers, options.slice, 1, || group.setter()));
        let bare = || {
            let commit = || {
                let mut commit = bare.committer();
                Ok(move |_: &str| {
                    commit();
                    Ok(())
                })
            };
            measure(|| per_second(&keys, callers, options.slice, 1, commit))
        };
        let measured = in_warm_turns(
            options.rounds,
            [
                Box::new(spinney),
                Box::new(|| set_in(&raft_rs)),
                Box::new(|| set_in(&with_tree)),
                Box::new(bare),
            ],
        )?;
        print_rows(callers, &measured);
    }
    raft_rs.close()?;
    with_tree.close()
}

/// Returns the result of `run`, and the CPU time in microseconds and the context switches for each unit of it.
fn measure(run: impl FnOnce() -> Result<f64>) -> Result<[f64; 3]> {
    let (began, before) = (Instant::now(), Usage::now()?);
    let per_second = run()?;
    let each = Usage::now()?.each_since(before, per_second * began.elapsed().as_secs_f64());
    Ok([per_second, (each.user_ns + each.kernel_ns) / 1e3, each.switches])
}

const HEAD: &str = "callers  contestant  a second  ratio  cpu us  switches  rounds";

/// Names of the contestants, in the order of their results.
const NAMES: [&str; 4] = ["spinney", "raft-rs", "with tree", "bare"];

fn print_rows(callers: usize, measured: &[[Series; 3]; 4]) {
    let [[spinney, ..], ..] = measured;
    for (name, [rate, cpu, switches]) in NAMES.into_iter().zip(measured) {
        println!(
            "{callers:>7}  {name:<10}  {:>8.0}  {:>5.2}  {:>6.1}  {:>8.1}  {:>4.1} x",
            rate.median(),
            spinney.with(rate, |spinney, other| spinney / other).median(),
            cpu.median(),
            switches.median(),
            rate.spread(),
        );
    }
}
