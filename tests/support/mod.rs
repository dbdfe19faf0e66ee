//! Helpers that the test binaries share.
//!
//! | to do this | use |
//! | --- | --- |
//! | run a cluster in this process, and kill, partition or slow down its members | `spinney::testing::Cluster`, through `cluster` |
//! | run a cluster of `spinney serve` processes | `tests/cli/processes/cluster.rs` |
//! | test how members open, each with its own options | `member_builders` |
//! | corrupt, throttle or reset connections, or disturb only one direction | `Cluster::links`, or `testing::internals::Proxy` |
//! | fill a disk, block its writes, or delay only its snapshots | `Cluster::disk`, or `testing::internals::FaultyDisk` |
//! | call etcd's v3 API | `v3_client`, or `v3` for a store without a server |
//! | play a transcript of the manual | `transcripts` |
//! | keep a server or another process running beside the test | `launcher` |
//! | run a command until it exits | `run` |
//! | run this test binary again | `this_program` |
#![allow(dead_code, reason = "each test binary uses some of it")]

pub(crate) mod addresses;
pub(crate) mod blocked_guard;
#[cfg(feature = "tls")]
pub(crate) mod certificates;
#[cfg(feature = "testing")]
pub(crate) mod cluster;
pub(crate) mod directories;
pub(crate) mod http_client;
pub(crate) mod jobs;
pub(crate) mod launcher;
#[cfg(feature = "cluster")]
pub(crate) mod member_builders;
pub(crate) mod recorded;
pub(crate) mod run;
pub(crate) mod scripts;
pub(crate) mod small_file_system;
pub(crate) mod this_program;
#[cfg(all(unix, feature = "http"))]
pub(crate) mod transcripts;
pub(crate) mod v3;
// It needs the client of hyper, which `ui` adds.
#[cfg(all(feature = "v3", feature = "ui"))]
pub(crate) mod v3_client;

#[allow(unused_macros, reason = "not every test binary has tests in two sizes")]
mod sizes;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spinney::error::WalError;
#[allow(unused_imports, reason = "not every test binary has seeded tests")]
pub(crate) use spinney::internals::Random;
use spinney::locks::Registration;
use spinney::{Builder, Change, Error, IntoValue, Key, Store};
use tempfile::TempDir;

use run::Run as _;
#[allow(unused_imports, reason = "as above")]
pub(crate) use sizes::quick_and_long;

/// Minimum size of a segment.
pub(crate) const SMALL_SEGMENT_BYTES: u32 = 64 << 10;

/// Index of a new store.
pub(crate) const NEW_STORE_INDEX: u64 = 3;

pub(crate) fn backup_of(store: &Store) -> Vec<u8> {
    let mut backup = Vec::new();
    store.backup(&mut backup).unwrap();
    backup
}

/// Announces `key`, and waits until the store has confirmed it.
pub(crate) fn register(
    store: &Store,
    key: impl AsRef<str>,
    value: impl IntoValue,
    ttl: Duration,
) -> Registration {
    let registration = store.announce(key, value, ttl).unwrap();
    wait_until(format!("{} is registered", registration.key()), || registration.problem().is_none());
    registration
}

/// Returns the changes of all edits at and below `key`, oldest first.
pub(crate) fn edited(store: &Store, key: &str) -> Vec<Arc<Change>> {
    store.edits(key).wait().unwrap().into_iter().flat_map(|edit| edit.changes).collect()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn key(path: &str) -> Key {
    Key::parse(path).unwrap()
}

/// Returns a builder with sizes so small that the store fills a segment and takes a snapshot every few dozen writes.
pub(crate) fn small_builder() -> Builder {
    with_small_sizes(Store::builder())
}

pub(crate) fn with_small_sizes(builder: Builder) -> Builder {
    let sizes = builder.segment_bytes(SMALL_SEGMENT_BYTES).log_bytes(u64::from(SMALL_SEGMENT_BYTES));
    sizes.key_bytes(256).value_bytes(32 << 10).transaction_bytes(40 << 10)
}

/// Whether this run includes the long tests.
pub(crate) fn is_long_run() -> bool {
    std::env::args().any(|argument| argument == "--include-ignored" || argument == "--ignored")
}

/// Size of a segment in the quick run. A value or a transaction may take up half of it.
///
/// Each restore and each member that receives a snapshot fills segments of the full size with zeros.
pub(crate) const QUICK_SEGMENT_BYTES: u32 = 512 << 10;

/// Sets the sizes of [`QUICK_SEGMENT_BYTES`] in the quick run. The long run keeps the defaults.
pub(crate) fn with_quick_sizes(builder: Builder) -> Builder {
    if is_long_run() {
        return builder;
    }
    let half = QUICK_SEGMENT_BYTES as usize / 2;
    builder.segment_bytes(QUICK_SEGMENT_BYTES).value_bytes(half).transaction_bytes(half)
}

/// Calls `open`, and retries for a while if the data directory is still locked. That happens when another test starts a
/// child process, because the child inherits the lock and holds it until it calls `exec`.
pub(crate) fn retry_while_locked<T>(open: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 0..200 {
        match open() {
            Err(Error::Log(WalError::InUse { .. })) => std::thread::sleep(Duration::from_millis(10)),
            opened => return opened,
        }
    }
    open()
}

/// Lets the test harness capture the notices of this process. Tests of settings cause thousands on purpose.
pub(crate) fn capture_notices() {
    spinney::set_notice_handler(|line| eprintln!("spinney: {line}"));
}

/// Like [`sizes::seeds`], and captures the notices of the seeded test.
pub(crate) fn seeds(default: Range<u64>) -> Range<u64> {
    capture_notices();
    sizes::seeds(default)
}

/// Runs `test` with each seed, on a few threads. For tests that wait most of the time.
pub(crate) fn run_seeds_in_parallel(seeds: Range<u64>, test: impl Fn(u64) + Sync) {
    const THREADS: u64 = 6;
    std::thread::scope(|scope| {
        for first in 0..THREADS {
            let (seeds, test) = (seeds.clone().skip(first as usize).step_by(THREADS as usize), &test);
            scope.spawn(move || seeds.for_each(test));
        }
    });
}

/// Raises the soft limit on open files, because 16 tests at a time need more than the 256 of macOS.
///
/// A test binary has no `main` of ours, so the helpers that hand out directories, addresses and processes call this.
/// The tests that build without the feature `testing` open few files.
pub(crate) fn raise_open_file_limit() {
    #[cfg(feature = "testing")]
    spinney::testing::internals::raise_open_file_limit();
}

/// Creates a directory in `TMPDIR`, which may be in memory.
pub(crate) fn directory() -> TempDir {
    raise_open_file_limit();
    tempfile::tempdir().unwrap()
}

/// Creates a directory on the disk of the build, for tests that need a real file system and the time of its fsyncs.
pub(crate) fn directory_on_disk() -> TempDir {
    raise_open_file_limit();
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Waits until `holds` returns true. The timeout only ends tests that would hang.
pub(crate) fn wait_until(what: impl std::fmt::Display, holds: impl FnMut() -> bool) {
    assert!(becomes_true(holds), "timed out waiting for: {what}");
}

/// Waits like [`wait_until`], but returns false after the timeout, so that the caller can print logs before it fails.
pub(crate) fn becomes_true(mut holds: impl FnMut() -> bool) -> bool {
    let started = now();
    while !holds() {
        if started.elapsed() > Duration::from_secs(60) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    true
}

/// Transfers the leadership to a member.
#[cfg(feature = "cluster")]
pub(crate) fn make_leader(store: &Store) {
    let cluster = store.cluster().unwrap();
    wait_until("the member leads", || {
        cluster.is_leader() || cluster.transfer(Some(cluster.member_id())).is_ok()
    });
}

#[allow(clippy::disallowed_methods, reason = "tests measure")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Variable that is set in a process which [`in_own_process`] has started.
const OWN_PROCESS_VARIABLE: &str = "SPINNEY_ALONE";

/// Variables for a process whose memory is measured. By default, glibc keeps the freed memory of each thread and of
/// large buffers, which varies by megabytes from run to run.
pub(crate) const MALLOC_VARIABLES: [(&str, &str); 3] =
    [("MALLOC_ARENA_MAX", "1"), ("MALLOC_MMAP_THRESHOLD_", "131072"), ("MALLOC_TRIM_THRESHOLD_", "131072")];

/// Runs the calling test again in a process of its own, so that it can count threads, files or memory. Returns true in
/// the new process. In the original process, it waits until the test has passed there, and returns false.
pub(crate) fn in_own_process() -> bool {
    if std::env::var_os(OWN_PROCESS_VARIABLE).is_some() {
        return true;
    }
    let thread = std::thread::current();
    let name = thread.name().expect("the thread of a test has its name");
    let mut child = this_program::command();
    child.args(["--exact", name, "--nocapture"]).args(is_long_run().then_some("--include-ignored"));
    let output = child.env(OWN_PROCESS_VARIABLE, name).envs(MALLOC_VARIABLES).run();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "no test is called {name}: {printed}");
    false
}

/// Returns the size of all files in a directory.
pub(crate) fn directory_bytes(directory: &Path) -> u64 {
    let entries = directory.read_dir().unwrap().filter_map(Result::ok);
    // The store may remove a file meanwhile.
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

/// Returns the number of threads of this process, including those that have not begun to run.
#[cfg(target_os = "linux")]
pub(crate) fn thread_count() -> usize {
    tasks().count()
}

/// Returns the ids and names of the threads that stores of this process have started.
///
/// A thread sets its own name when it begins to run, and is missing here until then. So wait for the threads that you
/// expect, and use [`thread_count`] for a number that you compare with a later one.
#[cfg(target_os = "linux")]
pub(crate) fn store_threads() -> Vec<(u32, String)> {
    let named = tasks().filter_map(|task| {
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
        Some((task.file_name().to_str()?.parse().ok()?, name.trim().to_owned()))
    });
    named.filter(|(_, name)| name.starts_with("spinney")).collect()
}

/// Lists the directories of this process's threads in `/proc`.
#[cfg(target_os = "linux")]
fn tasks() -> impl Iterator<Item = std::fs::DirEntry> {
    assert!(
        std::env::var_os(OWN_PROCESS_VARIABLE).is_some(),
        "other tests have threads, too: call `in_own_process` first"
    );
    Path::new("/proc/self/task").read_dir().unwrap().filter_map(Result::ok)
}
