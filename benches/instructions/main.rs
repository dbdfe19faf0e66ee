//! Counts the instructions of single operations, with `valgrind --tool=callgrind`.
//!
//! Unlike a time, a count hardly depends on the machine's load, so it shows gains of one percent. It leaves out the
//! kernel and cache misses, so confirm a large change with the other benchmarks.
//!
//! `benches/compare COMMIT instructions` prints the counts beside those of an earlier commit, and
//! `cargo bench --features v3 --bench instructions` prints them alone. Each group leaves its profile in
//! `target/tmp/callgrind.GROUP`, for `callgrind_annotate`.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod entries;
#[cfg(feature = "cluster")]
#[allow(dead_code, reason = "shared with benches/cluster")]
#[path = "../cluster/members.rs"]
mod members;
#[path = "../shared/mod.rs"]
mod shared;
mod store;
mod tables;
#[cfg(feature = "v3")]
mod v3;

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use shared::Result;
use shared::harness::{Bench, Effort, Group, Suite};
use shared::table::{Table, Unit};
use shared::turns::Series;
use tables::Format::{Fields, Json};

/// Argument that starts this program as the child that runs a workload.
const FLAG: &str = "--workload";

/// Prepares its work in a directory, runs it inside [`counted`], and returns the number of operations.
type Workload = fn(&Path) -> Result<usize>;

/// The name of each group, the title of its row, and its work.
const WORKLOADS: &[(&str, &str, Workload)] = &[
    ("count-get", "get", store::gets),
    ("count-set-memory", "set in memory", store::sets_in_memory),
    ("count-set-process", "set with Durability::Process", store::sets_without_sync),
    ("count-event", "a watch event, with 100 watchers", store::events),
    ("count-entries-idle", "set in memory, beside 10,000 idle subscriptions", entries::unrelated_sets),
    ("count-entries-few", "a set and its batch, among 100 entries", entries::changes::<100>),
    ("count-entries-many", "a set and its batch, among 10,000 entries", entries::changes::<10_000>),
    #[cfg(feature = "cluster")]
    ("count-replicated", "a replicated write, on three members together", store::replicated_writes),
    #[cfg(all(feature = "connect", feature = "http"))]
    ("count-mirror", "a mirror's get", store::gets_on_mirror),
    #[cfg(feature = "v3")]
    ("count-v3-range", "v3 range, 64 connections", v3::ranges),
    #[cfg(feature = "v3")]
    ("count-v3-put", "v3 put, 64 connections", v3::puts),
    #[cfg(feature = "v3")]
    ("count-v3-event", "v3 event, with 100 watchers", v3::events),
    ("table-json-get-1k", "table of 1,000, JSON: get", |_| tables::gets(Json, 1_000)),
    ("table-json-get-100k", "table of 100,000, JSON: get", |_| tables::gets(Json, 100_000)),
    ("table-json-insert-1k", "table of 1,000, JSON: insert", |_| tables::inserts(Json, 1_000)),
    ("table-json-insert-100k", "table of 100,000, JSON: insert", |_| tables::inserts(Json, 100_000)),
    ("table-json-update-1k", "table of 1,000, JSON: update", |_| tables::updates(Json, 1_000)),
    ("table-json-update-100k", "table of 100,000, JSON: update", |_| tables::updates(Json, 100_000)),
    ("table-json-page-1k", "table of 1,000, JSON: 50 entries", |_| tables::pages(Json, 1_000)),
    ("table-json-page-100k", "table of 100,000, JSON: 50 entries", |_| tables::pages(Json, 100_000)),
    ("table-fields-get-1k", "table of 1,000, fields: get", |_| tables::gets(Fields, 1_000)),
    ("table-fields-get-100k", "table of 100,000, fields: get", |_| tables::gets(Fields, 100_000)),
    ("table-fields-insert-1k", "table of 1,000, fields: insert", |_| tables::inserts(Fields, 1_000)),
    ("table-fields-insert-100k", "table of 100,000, fields: insert", |_| tables::inserts(Fields, 100_000)),
    ("table-fields-update-1k", "table of 1,000, fields: update", |_| tables::updates(Fields, 1_000)),
    ("table-fields-update-100k", "table of 100,000, fields: update", |_| tables::updates(Fields, 100_000)),
];

const GROUPS: &[(&str, Group)] = &{
    let mut groups = [("", count as Group); WORKLOADS.len()];
    let mut next = 0;
    while next < groups.len() {
        groups[next].0 = WORKLOADS[next].0;
        next += 1;
    }
    groups
};

fn main() -> ExitCode {
    let once = Effort { rounds: 1, slice: Duration::ZERO };
    Suite { groups: GROUPS, children: &[(FLAG, run_workload)], full: once, quick: once }.main()
}

fn find(group: &str) -> Result<(&'static str, Workload)> {
    let found = WORKLOADS.iter().find(|(name, ..)| *name == group);
    let &(_, title, workload) = found.ok_or_else(|| format!("there is no workload {group}"))?;
    Ok((title, workload))
}

/// Runs the workload of the current group under callgrind, and adds its instructions per operation to `table`.
fn count(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let profile = bench.scratch.join("profile");
    let child = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--fair-sched=yes", "--dump-before=instructions::end_part"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe()?)
        .args([FLAG, bench.group])
        .arg(bench.scratch.join("data"))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot start valgrind: {error}"))?;
    if !child.status.success() {
        return Err("the workload has failed".into());
    }
    let operations: f64 = String::from_utf8(child.stdout)?.trim().parse()?;

    // The first part of the profile is the preparation.
    let part = fs::read_to_string(profile.with_extension("2"))?;
    let total = part.lines().find_map(|line| line.strip_prefix("totals: "));
    let total: f64 = total.ok_or("the profile has no total")?.trim().parse()?;
    fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("callgrind.{}", bench.group)), part)?;

    table.add(find(bench.group)?.0, Unit::Count, &Series::of([total / operations]));
    Ok(())
}

fn run_workload(arguments: &[String]) -> Result<()> {
    let [group, directory] = arguments else {
        return Err("a workload wants its group and a directory".into());
    };
    let (_, workload) = find(group)?;
    println!("{}", workload(Path::new(directory))?);
    Ok(())
}

/// Counts the instructions of all threads while `work` runs.
fn counted(work: impl FnOnce() -> Result<()>) -> Result<()> {
    end_part();
    work()?;
    end_part();
    Ok(())
}

/// Callgrind ends a part of its profile whenever this function is called.
#[inline(never)]
fn end_part() {
    black_box(
        "a body of its own, so that the compiler neither drops this function nor merges it with another",
    );
}
