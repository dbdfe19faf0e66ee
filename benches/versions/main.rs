//! The same reads and writes with two versions of the library. `benches/versions/run` builds this program with each.
//!
//! Each version has a process of its own, so neither changes the other's heap. They take short turns, and a row has
//! new processes several times, because the layout of memory alone is worth some percent. This file uses only what
//! version 0.2 has, except with its feature `v3`.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::error::Error;
use std::hint::black_box;
use std::io::{self, BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use spinney::{Durability, Store};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Pairs of processes for each row, and the turns of each process.
const PAIRS: usize = 5;
const TURNS: usize = 21;
const TURN: Duration = Duration::from_millis(20);

/// Name, number of keys, log and call of each row.
const ROWS: [(&str, usize, Option<Durability>, Call); 7] = [
    ("set, in memory, 1,000 keys", 1_000, None, Call::Set),
    ("set, in memory", 100_000, None, Call::Set),
    ("set, log without a sync", 100_000, Some(Durability::Process), Call::Set),
    ("set, durable, 1,000 keys", 1_000, Some(Durability::Disk), Call::Set),
    ("set with a TTL, in memory", 100_000, None, Call::SetWithTtl),
    ("set with a TTL, log without a sync", 100_000, Some(Durability::Process), Call::SetWithTtl),
    ("get", 100_000, None, Call::Get),
];

#[derive(Clone, Copy)]
enum Call {
    Set,
    SetWithTtl,
    Get,
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--beside", earlier, scratch] => compare(Path::new(earlier), Path::new(scratch)),
        ["--row", row, directory] => work(row.parse()?, Path::new(directory)),
        _ => {
            println!("nothing is measured except by benches/versions/run");
            Ok(())
        }
    }
}

fn compare(earlier: &Path, scratch: &Path) -> Result<()> {
    println!(
        "| nanoseconds per call, 100,000 keys | earlier | this | ratio (quartiles) |\n| --- | --- | --- | --- |"
    );
    for (row, (name, ..)) in ROWS.iter().enumerate() {
        let mut times = Vec::new();
        for _ in 0..PAIRS {
            let mut pair = [
                Worker::start(earlier, row, &scratch.join("a"))?,
                Worker::start(&std::env::current_exe()?, row, &scratch.join("b"))?,
            ];
            for turn in 0..TURNS {
                let mut time = [0.0; 2];
                for side in [turn % 2, 1 - turn % 2] {
                    time[side] = pair[side].turn()?;
                }
                times.push(time);
            }
            pair.into_iter().try_for_each(Worker::stop)?;
        }
        let [_, before, _] = quartiles(times.iter().map(|time| time[0]));
        let [_, now, _] = quartiles(times.iter().map(|time| time[1]));
        let [low, ratio, high] = quartiles(times.iter().map(|time| time[1] / time[0]));
        println!("| {name} | {before:.0} | {now:.0} | {ratio:.2} ({low:.2} to {high:.2}) |");
    }
    Ok(())
}

fn quartiles(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| sorted[sorted.len() * quarter / 4])
}

/// A process that runs [`work`].
struct Worker {
    process: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// Returns when the process has filled its store.
    fn start(program: &Path, row: usize, directory: &Path) -> Result<Self> {
        let mut command = Command::new(program);
        command.args(["--row", &row.to_string()]).arg(directory).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let answers = BufReader::new(process.stdout.take().ok_or("no output")?).lines();
        let mut worker = Self { process, answers };
        worker.turn()?;
        Ok(worker)
    }

    fn turn(&mut self) -> Result<f64> {
        writeln!(self.process.stdin.as_ref().ok_or("no input")?)?;
        Ok(self.answers.next().ok_or("a worker has failed")??.parse()?)
    }

    fn stop(mut self) -> Result<()> {
        Ok(self.process.wait().map(drop)?)
    }
}

/// Takes a turn for each line of input, and prints the nanoseconds per call.
fn work(row: usize, directory: &Path) -> Result<()> {
    let (_, count, log, call) = ROWS[row];
    let store = match log {
        Some(durability) => Store::builder().dir(directory).durability(durability).open()?,
        None => Store::in_memory(),
    };
    #[cfg(feature = "v3")]
    if std::env::var_os("V3").is_some() {
        store.enable_v3()?;
    }
    let shuffled = (0..count).map(|number| number * 7_919 % count);
    let keys: Vec<String> =
        shuffled.map(|number| format!("/dir{:03}/key{number:06}", number % 100)).collect();
    let (mut keys, value) = (keys.iter().cycle(), &[7_u8; 100][..]);
    let mut run = |call: Call, calls: usize| {
        keys.by_ref().take(calls).try_for_each(|key| match call {
            Call::Set => store.set(key, value).map(drop),
            Call::SetWithTtl => store.put(key).value(value).ttl(Duration::from_secs(3_600)).send().map(drop),
            Call::Get => store.get(key).map(|node| drop(black_box(node))),
        })
    };
    // All histories are full before the first turn, except that of v3 if each write needs a sync.
    let is_v3_filled = std::env::var_os("V3").is_some() && log != Some(Durability::Disk);
    let writes = count.max(if is_v3_filled { 110_000 } else { 11_000 });
    run(if matches!(call, Call::Get) { Call::Set } else { call }, writes)?;
    for _ in io::stdin().lines() {
        let (start, mut calls) = (Instant::now(), 0);
        while start.elapsed() < TURN {
            run(call, 50)?;
            calls += 50;
        }
        println!("{}", start.elapsed().as_nanos() / calls);
    }
    drop(store);
    Ok(log.map_or(Ok(()), |_| std::fs::remove_dir_all(directory))?)
}
