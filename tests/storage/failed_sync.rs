//! A disk that fails an fsync. The affected writes return an unknown outcome, later writes are refused, reads
//! still work, and reopening recovers all acknowledged writes.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Random, quick_and_long, small_builder, wait_until};
use spinney::internals::open_on;
use spinney::internals::wal::{Disk as _, SimulatedDisk};
use spinney::{Builder, Durability, Error, Store};

fn open(disk: &SimulatedDisk, builder: Builder) -> Result<Store, Error> {
    disk.restart();
    let store = open_on(Arc::new(disk.clone()), builder)?;
    // Wait until no spare segment is being created, so that the next fsync is one of the log.
    let mut syncs = 0;
    wait_until("no more syncs", || {
        std::thread::sleep(Duration::from_millis(3));
        std::mem::replace(&mut syncs, disk.syncs()) == disk.syncs()
    });
    Ok(store)
}

/// Whether the store refused this write for good, without applying it.
fn is_refused(outcome: &Result<impl Sized, Error>) -> bool {
    match outcome {
        Err(error @ Error::Unavailable { may_have_applied: false, .. }) => !error.is_retryable(),
        _ => false,
    }
}

/// Checks that a store whose log has failed can be read, refuses writes, and reports the reason.
fn assert_failed(store: &Store) {
    assert!(is_refused(&store.set("/later", 1)));
    assert!(is_refused(&store.remove("/n/0").submit().wait()), "deletes are refused, too");
    assert!(store.get("/later").is_err(), "a refused write is not applied");
    assert_eq!(store.get("/n/0").unwrap().text(), Some("0"), "reads still work");
    assert!(store.watch("/n").recursive().since(1).start().unwrap().recv().is_ok(), "watches still work");
    let problems = store.status().problems;
    assert!(problems.iter().any(|what| what.contains("nothing can be written")), "{problems:?}");
    assert!(problems.iter().any(|what| what.contains("sync")), "{problems:?}");
    // The newest snapshot may have everything already. No further snapshot can be taken.
    match store.snapshot() {
        Ok(()) => assert!(store.status().log.is_some_and(|log| log.saved == log.applied)),
        refused => assert!(matches!(refused, Err(Error::NotSaved { .. })), "{refused:?}"),
    }
}

/// Checks that `/n/0` to `/n/count` are recovered after a crash or a power loss.
fn assert_recovers(disk: &SimulatedDisk, seed: u64, count: u64) {
    for image in [disk.power_loss(seed), disk.power_loss(!seed), disk.copy()] {
        let store = open(&image, small_builder()).unwrap();
        for n in 0..count {
            assert_eq!(store.get(format!("/n/{n}")).unwrap().parse(), Some(n), "seed {seed}");
        }
        assert!(store.status().problems.is_empty());
        store.set("/on", 1).unwrap();
    }
}

fn no_write_succeeds_after_a_failed_sync(seeds: u64) {
    let mut unknown = 0;
    for seed in 0..seeds {
        let disk = SimulatedDisk::new();
        let store = open(&disk, small_builder()).unwrap();
        let mut count = 0;
        store.set("/n/0", 0).unwrap();
        disk.fail_sync(seed % 20);
        // Large values, so that the failing fsync may be one of a new segment or a snapshot.
        let failed = (1..100).find_map(|n| {
            count = n;
            let txn = store.txn().set(format!("/n/{n}"), n).set("/large", vec![b'x'; 9000]);
            txn.commit().err()
        });
        let Some(error) = failed else { continue };
        let cause = match &error {
            // A segment that could not be created does not affect the log.
            Error::NoSpace { .. } => continue,
            Error::Unavailable { may_have_applied: true, cause } => {
                unknown += 1;
                cause
            }
            // The failing fsync was for a snapshot mark.
            Error::Unavailable { cause, .. } => cause,
            other => panic!("{other:?}"),
        };
        assert!(!error.is_retryable());
        assert!(cause.to_string().contains("sync"), "{error:?}");
        assert!(store.get(format!("/n/{count}")).is_err(), "a write with an unknown outcome is not visible");
        assert_failed(&store);
        drop(store);
        assert_recovers(&disk, seed, count);
    }
    assert!(unknown > 0);
}

quick_and_long!(no_write_succeeds_after_a_failed_sync, 10, 40);

fn all_submitted_writes_get_a_result(seeds: u64) {
    let mut failed = 0;
    for seed in 0..seeds {
        let mut random = Random::new(seed);
        let disk = SimulatedDisk::new();
        let store = open(&disk, small_builder()).unwrap();
        store.set("/n/0", 0).unwrap();
        disk.fail_sync(random.below(3));
        let writes: Vec<_> = (1..300).map(|n| store.put(format!("/n/{n}")).value(n).submit()).collect();
        let mut outcomes: Vec<_> = writes.into_iter().map(|write| write.wait()).collect();
        // The failing fsync may be one of a new segment. Some writes then fail for lack of space.
        let all = outcomes.len();
        outcomes.retain(|outcome| !matches!(outcome, Err(Error::NoSpace { .. })));
        if outcomes.len() < all {
            assert!(outcomes.iter().all(Result::is_ok), "seed {seed}: the log has not failed");
            wait_until("space for a write", || store.set("/n/1", 1).is_ok());
            continue;
        }
        let done = outcomes.iter().take_while(|outcome| outcome.is_ok()).count();
        let unknown = outcomes[done..]
            .iter()
            .take_while(|outcome| matches!(outcome, Err(Error::Unavailable { may_have_applied: true, .. })));
        let unknown = unknown.count();
        let other = outcomes[done + unknown..].iter().find(|outcome| !is_refused(outcome));
        assert!(other.is_none(), "seed {seed}: {done} done, {unknown} unknown, then {other:?}");
        if done < outcomes.len() {
            assert!(unknown > 0);
            assert_failed(&store);
            failed += 1;
        }
        drop(store);
        assert_recovers(&disk, seed, done as u64 + 1);
    }
    assert!(failed > 0);
}

quick_and_long!(all_submitted_writes_get_a_result, 10, 60);

#[test]
fn a_write_that_the_log_refuses_is_not_applied_without_fsync() {
    let disk = SimulatedDisk::new();
    let store = open(&disk, small_builder().durability(Durability::Process)).unwrap();
    wait_until("a spare segment", || {
        disk.names().unwrap().iter().filter(|name| name.ends_with(".wal")).count() >= 2
    });
    store.set("/kept", 1).unwrap();

    disk.fail_write(0);
    assert!(store.set("/lost", 2).is_err());
    assert!(store.get("/lost").is_err());
    drop(store);

    let store = open(&disk, small_builder()).unwrap();
    assert_eq!(store.get("/kept").unwrap().text(), Some("1"));
}

#[test]
fn a_failed_background_sync_stops_writes() {
    for seed in 0..3 {
        let disk = SimulatedDisk::new();
        let store = open(&disk, small_builder().durability(Durability::Process)).unwrap();
        // The spare segment gets its name after its fsyncs, so they cannot take the failure that is meant for
        // the log.
        wait_until("a spare segment", || {
            disk.names().unwrap().iter().filter(|name| name.ends_with(".wal")).count() >= 2
        });
        let before = disk.syncs();
        store.set("/n/0", 0).unwrap();
        wait_until("the background sync", || disk.syncs() > before);
        disk.fail_sync(0);
        let mut count = 1;
        wait_until("a failed background sync", || {
            let outcome = store.set(format!("/n/{count}"), count);
            match outcome {
                Ok(_) => count += 1,
                // The write came between the failed fsync and its report.
                Err(Error::Unavailable { may_have_applied: true, .. }) => {}
                refused => assert!(is_refused(&refused), "{refused:?}"),
            }
            !store.status().problems.is_empty()
        });
        assert_failed(&store);
        drop(store);
        // With this durability, acknowledged writes survive a crash, but not a power loss.
        let store = open(&disk.copy(), small_builder()).unwrap();
        assert!((0..count).all(|n| store.get(format!("/n/{n}")).is_ok()), "seed {seed}");
        drop(open(&disk.power_loss(seed), small_builder()).unwrap());
    }
}

#[test]
fn a_failed_sync_of_a_snapshot_is_harmless_unless_the_log_fails() {
    let (mut harmless, mut fatal) = (0, 0);
    // Which file the nth fsync is for depends on the threads, so one round may miss a case.
    for failing in (0..8).cycle().take(400) {
        if failing == 0 && harmless > 0 && fatal > 0 {
            break;
        }
        let disk = SimulatedDisk::new();
        let store = open(&disk, small_builder()).unwrap();
        store.set("/n/0", 0).unwrap();
        disk.fail_sync(failing);
        let saved = store.snapshot();
        match &saved {
            Ok(()) => continue,
            Err(Error::NotSaved { why }) => assert!(why.contains("sync"), "{why}"),
            Err(other) => panic!("{other:?}"),
        }
        let problems = store.status().problems;
        assert!(problems.iter().any(|what| what.contains("the last snapshot failed")), "{problems:?}");
        match store.set("/n/1", 1) {
            Ok(_) => {
                harmless += 1;
                store.snapshot().unwrap();
                assert!(store.status().problems.is_empty(), "the problem is solved by the next snapshot");
            }
            refused => {
                // The log's own fsync failed, but it contained no write of a caller.
                fatal += 1;
                assert!(is_refused(&refused), "{refused:?}");
                assert_failed(&store);
            }
        }
        drop(store);
        assert_recovers(&disk, failing, 1);
    }
    assert!(harmless > 0 && fatal > 0, "{harmless} {fatal}");
}

#[test]
fn nothing_expires_after_a_failed_sync() {
    let disk = SimulatedDisk::new();
    let store = open(&disk, small_builder()).unwrap();
    store.put("/n/0").value(0).ttl(Duration::from_millis(1500)).send().unwrap();
    wait_until("a failed write", || {
        disk.fail_sync(0);
        matches!(store.set("/x", 1), Err(Error::Unavailable { .. }))
    });
    let deadline = store.get("/n/0").unwrap().deadline().unwrap();
    wait_until("the deadline", || store.now() > deadline);
    std::thread::sleep(Duration::from_millis(100));
    assert_failed(&store);
    drop(store);
    let store = open(&disk, small_builder()).unwrap();
    wait_until("expiry after opening", || store.get("/n/0").is_err());
}
