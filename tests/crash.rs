//! Kills real processes with `kill -9` while they write to real files, a hundred times. After reopening, the
//! directory must contain every acknowledged write, and nothing that cannot have been written.

#[path = "support/sizes.rs"]
mod test_sizes;
#[path = "support/this_program.rs"]
mod this_program;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::Barrier;
use std::time::Duration;

use test_sizes::quick_and_long;

use spinney::error::WalError;
use spinney::{Durability, Error, Pending, Store};

const CHILD: &str = "SPINNEY_CRASH_CHILD";
const WRITERS: usize = 3;

fn open(path: &Path) -> Store {
    // Small, so that segments rotate and snapshots are taken every few hundred writes.
    let builder = Store::builder().dir(path).segment_bytes(64 << 10).log_bytes(128 << 10).history(50);
    let builder = builder.key_bytes(256).value_bytes(4096).transaction_bytes(16 << 10);
    // The kernel keeps what a killed process has written: `Process` promises the same here.
    let process = std::env::var(CHILD).is_ok_and(|mode| mode == "process");
    builder.durability(if process { Durability::Process } else { Durability::Disk }).open().expect("it opens")
}

/// Child process: prints `writer number index` for each acknowledged write, until it is killed.
#[test]
fn child() {
    let Ok(path) = std::env::var("SPINNEY_CRASH_PATH") else { return };
    let store = open(Path::new(&path));
    println!("open {} .", store.index());
    // Otherwise the first writer could reach the kill before the others have begun.
    let start = Barrier::new(WRITERS);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (store, start) = (&store, &start);
            scope.spawn(move || {
                start.wait();
                let key = format!("/writer/{writer}");
                let last = store.get(&key).ok().and_then(|node| node.parse()).unwrap_or(0u64);
                let padding = "x".repeat(writer * 400);
                let write = |n: u64| {
                    let txn =
                        store.txn().set(&key, n).set(format!("{key}-{}", n % 7), format!("{n} {padding}"));
                    txn.put(format!("{key}-ttl"), |put| put.value(n).ttl(Duration::from_millis(n % 9)))
                        .submit()
                };
                let mut under_way: std::collections::VecDeque<(u64, Pending<_>)> =
                    (last + 1..last + 4).map(|n| (n, write(n))).collect();
                for n in last + 4..u64::MAX {
                    under_way.push_back((n, write(n)));
                    let (n, pending) = under_way.pop_front().expect("there are four");
                    let index = pending.wait().expect("it is written")[0].index();
                    let line = format!("ack {writer} {n} {index} .\n");
                    std::io::stdout().write_all(line.as_bytes()).expect("the parent reads");
                }
            });
        }
    });
}

/// What one child acknowledged before it was killed.
#[derive(Default)]
struct ChildReport {
    opened_at: Option<u64>,
    /// For each writer, its newest number and the index of that write.
    acknowledged: BTreeMap<usize, (u64, u64)>,
}

/// Runs a child, and kills it when it has acknowledged `lines` writes, while it is busy with others.
fn run_child(path: &Path, mode: &str, lines: u64) -> ChildReport {
    let mut child = this_program::command()
        .args(["--exact", "child", "--nocapture"])
        .env("SPINNEY_CRASH_PATH", path)
        .env(CHILD, mode)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut output = BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let mut report = ChildReport::default();
    let acknowledged = output.by_ref().filter(|line| report.parse_line(line)).take(lines as usize).count();
    child.kill().expect("it can be killed");
    for line in output {
        report.parse_line(&line);
    }
    child.wait().expect("it ends");
    assert_eq!(acknowledged as u64, lines, "the child has ended before it was killed");
    report
}

impl ChildReport {
    /// Parses a line of the child's output. Returns whether the line was an acknowledgement.
    fn parse_line(&mut self, line: &str) -> bool {
        // The child's test harness prints a prefix on the first line.
        let Some(at) = line.find("open ").or_else(|| line.find("ack ")) else { return false };
        let words: Vec<&str> = line[at..].split(' ').collect();
        let number = |at: usize| words.get(at).and_then(|word| word.parse::<u64>().ok());
        match (words[0], words.last(), number(1), number(2), number(3)) {
            ("open", Some(&"."), Some(index), ..) => self.opened_at = Some(index),
            ("ack", Some(&"."), Some(writer), Some(n), Some(index)) => {
                self.acknowledged.insert(writer as usize, (n, index));
                return true;
            }
            // The kill has truncated the line.
            _ => {}
        }
        false
    }
}

/// Runs a child and kills it, again and again in one directory.
fn kill(rounds: u64, mode: &str) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("there is room");
    let mut index = 0;
    for round in 0..rounds {
        let report = run_child(directory.path(), mode, round * 37 % 101);
        match Store::verify(directory.path()) {
            // The child was killed before it created the log.
            Err(Error::Log(WalError::NoLog { .. })) if report.opened_at.is_none() && index == 0 => {}
            verified => drop(verified.expect("what a kill leaves is whole")),
        }
        let store = open(directory.path());
        assert!(report.opened_at.is_none_or(|at| at >= index), "round {round}: the index went back");
        index = store.index().get();
        for (writer, &(n, at)) in &report.acknowledged {
            let node = store.get(format!("/writer/{writer}")).expect("what was acknowledged is there");
            let last: u64 = node.parse().expect("it is a number");
            assert!(last >= n, "round {round}: writer {writer} lost {n}, the last is {last}");
            assert!(
                last <= n + 4,
                "round {round}: writer {writer} had {n}, four more were under way, not {last}"
            );
            assert!(node.modified().get() >= at && index >= at, "round {round}: an index came twice");
            for n in last.saturating_sub(6).max(1)..=last {
                let detail =
                    store.get(format!("/writer/{writer}-{}", n % 7)).expect("a transaction is whole");
                assert!(detail.text().is_some_and(|text| text.starts_with(&format!("{n} "))), "{detail:?}");
            }
        }
        drop(store);
    }
}

fn every_acknowledged_write_survives_kill_9(rounds: u64) {
    kill(rounds, "disk");
}

quick_and_long!(every_acknowledged_write_survives_kill_9, 5, 100);

fn with_process_durability_too(rounds: u64) {
    kill(rounds, "process");
}

quick_and_long!(with_process_durability_too, 3, 25);
