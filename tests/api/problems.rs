//! Problems of jobs and settings in a store's status, and the lines that the library prints.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use spinney::Store;
use spinney::locks::Schedule;

use crate::any_store;
use crate::support::jobs::{JobThread, LONG_TTL, YEARLY, completed_periods};
use crate::support::{in_own_process, wait_until};

fn wait_for_warning(store: &Store, start: &str) {
    wait_until(start, || store.status().warnings.iter().any(|warning| warning.starts_with(start)));
}

fn wait_until_all_is_well(store: &Store) {
    wait_until("the warning is gone", || store.status().warnings.is_empty());
}

#[test]
fn a_failure_of_a_job_is_listed_until_any_replica_completes_the_period() {
    let store = any_store();
    let failing = JobThread::start(&store, YEARLY, LONG_TTL, |_| Err("no database".into()));
    wait_for_warning(&store, "job /job has failed: no database");
    assert_eq!(store.status().problems, [""; 0], "the store itself is healthy");

    let working = JobThread::start(&store, YEARLY, LONG_TTL, |_| Ok(()));
    wait_until_all_is_well(&store);
    assert_eq!(completed_periods(&store).len(), 1);

    store.close();
    failing.join().unwrap();
    working.join().unwrap();
}

#[test]
fn the_problems_of_a_job_end_with_it() {
    let store = any_store();
    let job = JobThread::start(&store, YEARLY, LONG_TTL, |_| Err("no database".into()));
    wait_for_warning(&store, "job /job has failed");
    store.close();
    job.join().unwrap();
    assert_eq!(store.status().warnings, [""; 0]);
}

#[test]
fn a_job_that_the_store_refuses_is_listed_until_it_runs() {
    let store = Store::builder().tree_bytes(10_000).open().unwrap();
    store.set("/large", [0; 10_000]).unwrap();
    let job = JobThread::start(&store, YEARLY, LONG_TTL, |_| Ok(()));
    wait_for_warning(&store, "job /job is waiting: ");

    store.delete("/large").unwrap();
    wait_until_all_is_well(&store);
    store.close();
    job.join().unwrap();
}

#[test]
fn a_run_that_outlasts_its_period_is_listed_while_it_still_hangs() {
    let store = any_store();
    let (release, released) = mpsc::channel::<()>();
    let job = JobThread::start(&store, Schedule::every(Duration::from_millis(200)), LONG_TTL, move |_| {
        // This blocks only until the sender is dropped.
        let _ = released.recv();
        Ok(())
    });
    wait_for_warning(&store, "job /job takes longer than its period of 200ms");
    assert!(completed_periods(&store).is_empty() && !job.has_reported("longer"));

    drop(release);
    wait_until_all_is_well(&store);
    store.close();
    job.join().unwrap();
}

#[test]
fn a_refused_edit_of_settings_is_listed_until_it_is_corrected_or_they_are_dropped() {
    let store = any_store();
    store.set("/workers", 4).unwrap();
    let workers = store.settings::<u32>("/workers").start().wait().unwrap();

    store.set("/workers", "many").unwrap();
    wait_until("the edit is refused", || workers.problem().is_some());
    let expected = format!("an edit of the settings is not applied: {}", workers.problem().unwrap());
    assert_eq!(store.status().warnings, [expected]);
    store.set("/workers", 8).unwrap();
    wait_until_all_is_well(&store);

    store.set("/workers", "few").unwrap();
    wait_for_warning(&store, "an edit of the settings is not applied: /workers");
    drop(workers);
    wait_until_all_is_well(&store);
}

#[test]
fn a_handler_that_blocks_or_panics_delays_nothing_and_hears_of_dropped_lines() {
    if !in_own_process() {
        return;
    }
    let lines = Arc::new(Mutex::new(Vec::new()));
    let (release, released) = crossbeam_channel::bounded::<()>(0);
    let handled = Arc::clone(&lines);
    spinney::set_notice_handler(move |line| {
        handled.lock().unwrap().push(line.to_owned());
        let _ = released.recv();
        assert!(!line.starts_with("/web/first"), "the handler has a bug");
    });

    let store = Store::in_memory();
    let announce = |name: String| store.announce(format!("/web/{name}"), "", LONG_TTL).unwrap();
    let names = ["first".to_owned()].into_iter().chain((0..260).map(|number| number.to_string()));
    let registrations = Vec::from_iter(names.map(announce));
    store.txn().remove("/web", |web| web.recursive()).set("/web", "a file is in the way").commit().unwrap();
    // The call makes a registration check its key.
    drop(registrations[0].problem());
    wait_until("the handler blocks", || lines.lock().unwrap().len() == 1);
    registrations.iter().for_each(|registration| drop(registration.problem()));
    wait_until("all are refused", || store.status().warnings.len() == 261);
    drop(registrations);
    assert_eq!(store.status().warnings, [""; 0]);
    drop(store);

    drop(release);
    wait_until("the waiting lines are handled", || lines.lock().unwrap().len() == 258);
    let lines = lines.lock().unwrap();
    assert!(lines[..257].iter().all(|line| line.contains(" cannot be registered: ")), "{lines:?}");
    assert!(lines[257].starts_with("4 further lines were dropped"), "{}", lines[257]);
}

#[test]
fn a_job_prints_its_failures_unless_it_has_a_callback() {
    if !in_own_process() {
        return;
    }
    let (sender, lines) = crossbeam_channel::unbounded();
    spinney::set_notice_handler(move |line| sender.send(line.to_owned()).unwrap());

    let store = Store::in_memory();
    let job = || store.job("/job", YEARLY).unwrap().ttl(Duration::ZERO);
    job().ttl(Duration::from_millis(1)).on_error(|_| {}).run_blocking(|_| Ok(())).unwrap_err();
    job().run_blocking(|_| Ok(())).unwrap_err();

    let line = lines.recv_timeout(LONG_TTL).unwrap();
    assert!(line.starts_with("job /job cannot start: ") && line.contains("the TTL is 0ns"), "{line}");
}

/// The folder `cli` belongs to the `spinney` binary, which may write to stderr.
#[test]
fn the_library_writes_to_stderr_in_one_place() {
    let writes = |code: &str| ["eprint!", "eprintln!", "stderr()"].iter().any(|call| code.contains(call));
    let sources = crate::layers::sources().into_iter();
    let files = sources
        .filter(|(file, code)| !file.starts_with("cli") && writes(code))
        .map(|(file, _)| file.replace('\\', "/"));
    assert_eq!(files.collect::<Vec<_>>(), ["base/problem/notices.rs"]);
}

#[test]
fn a_status_can_be_logged_as_json_with_ids_as_text() {
    let store = Store::builder().tree_bytes(1).open().unwrap();
    store.set("/a", "1").unwrap();
    let status = store.status();
    let json = serde_json::to_value(&status).unwrap();
    assert_eq!(json["cluster"], status.cluster.to_string());
    assert!(json["problems"][0].as_str().unwrap().starts_with("the tree is full"), "{json}");
}
