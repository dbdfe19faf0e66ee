//! A process that forks while a store is open: writes in the fork fail, and the parent loses no data.
#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use spinney::{Error, Store};

use crate::support::run::Run as _;
use crate::support::this_program;
use crate::support::{directory_on_disk, small_builder, wait_until};

/// Preloaded library that makes `getppid` fork, so that a program without `unsafe` code can fork.
const FORKING: &str = "#include <unistd.h>\npid_t getppid(void) { return fork(); }\n";

/// Environment variable with the directory for the test's child process.
const PATH: &str = "FORK_PATH";

/// Calls the store in the fork. Each result says whether the call returned the right error, within a second.
#[allow(clippy::disallowed_methods, reason = "measures whether the fork blocks on a lock")]
fn check_calls(store: Store, pending: bool) -> Vec<String> {
    let is_forked = |result: Result<(), Error>| matches!(result, Err(Error::Forked));
    let started = Instant::now();
    let mut checks = vec![
        ("set", is_forked(store.set("/fork", "x".repeat(5_000)).map(drop))),
        ("submit", is_forked(store.put("/fork").submit().wait().map(drop))),
        ("delete", is_forked(store.delete("/before").map(drop))),
        ("transaction", is_forked(store.txn().set("/fork", "x").commit().map(drop))),
        ("snapshot", is_forked(store.snapshot())),
        ("backup", is_forked(store.backup(Vec::new()).map(drop))),
    ];
    if !pending {
        checks.push(("get", store.get("/before").is_ok()));
    }
    drop(store);
    checks.push(("time", started.elapsed() < Duration::from_secs(1)));
    checks.iter().map(|(what, is_right)| format!("{what} {is_right}")).collect()
}

/// Child process: opens stores, forks, and continues to write.
#[test]
fn child() {
    let Ok(path) = std::env::var(PATH) else { return };
    let path = Path::new(&path);
    let [on_disk, in_memory] =
        [small_builder().dir(path.join("data")), Store::builder()].map(|it| it.open().unwrap());
    for store in [&on_disk, &in_memory] {
        store.set("/before", 1).unwrap();
    }
    let watch = on_disk.watch("/").recursive().start().unwrap();
    let subscription = on_disk.watch("/").recursive().start().unwrap().on_event(|_| {}).unwrap();
    // Another thread writes during the fork, so that it holds locks.
    let writer = on_disk.clone();
    let writing = std::thread::spawn(move || (0..200).for_each(|n| drop(writer.set("/busy", n).unwrap())));
    std::thread::sleep(Duration::from_millis(20));
    if std::os::unix::process::parent_id() == 0 {
        drop((watch, subscription));
        let results = [check_calls(on_disk, true), check_calls(in_memory, false)].concat();
        fs::write(path.join("results.new"), results.join("\n")).unwrap();
        fs::rename(path.join("results.new"), path.join("results")).unwrap();
        std::process::exit(0);
    }
    for n in 0..20 {
        on_disk.set(format!("/parent/{n}"), n).unwrap();
    }
    wait_until("the fork's checks", || path.join("results").exists());
    assert!(matches!(Store::open(path.join("data")), Err(Error::Log(_))), "the parent still holds the lock");
    writing.join().unwrap();
    on_disk.set("/after", 1).unwrap();
}

#[test]
fn a_fork_cannot_write_and_does_not_harm_its_parent() {
    let directory = directory_on_disk();
    let child = this_program::command_with_preloaded(FORKING, directory.path())
        .args(["--exact", "fork::child"])
        .env(PATH, directory.path())
        .run();
    assert!(child.status.success(), "{}", String::from_utf8_lossy(&child.stdout));
    let results = fs::read_to_string(directory.path().join("results")).unwrap();
    assert!(results.lines().all(|line| line.ends_with("true")), "{results}");
    let store = Store::open(directory.path().join("data")).unwrap();
    assert_eq!(store.get("/parent").unwrap().children().count(), 20);
    assert!(store.get("/after").is_ok() && store.get("/fork").is_err());
}
