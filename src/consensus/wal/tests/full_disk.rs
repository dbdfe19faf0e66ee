//! Tests that the log refuses writes while the disk is full, and accepts them again once there is space.

use super::*;
use crate::test_sizes::quick_and_long;

const SEGMENT: u64 = 16 << 10;

/// Fills the log until an ordinary write is refused.
fn fill(wal: &mut Wal, jobs_run: bool) {
    for index in wal.last().index.get() + 1.. {
        let batch = append_of(index, 500);
        match wal.ensure_space(600, WriteClass::Ordinary) {
            Ok(()) => wal.append(&batch).unwrap(),
            Err(WalError::NoSpace { .. }) => return,
            Err(error) => panic!("{error}"),
        }
        if jobs_run && let Some(job) = wal.next_spare_job() {
            let _ = job.run();
        }
    }
}

#[test]
fn writes_that_free_space_succeed_on_a_full_disk() {
    for (segments, jobs_run) in (1..=5).flat_map(|segments| [(segments, true), (segments, false)]) {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        disk.set_capacity(Some(segments * SEGMENT + 100));
        fill(&mut wal, jobs_run);
        let full_at = wal.last().index.get();
        // Most of a segment is reserved for writes that free space, or half a segment if no background job
        // prepared a spare in time.
        let kept = if jobs_run { 18 } else { 9 };
        for index in full_at + 1..=full_at + kept {
            wal.ensure_space(600, WriteClass::Freeing).unwrap();
            wal.append(&append_of(index, 500)).unwrap();
            assert!(matches!(wal.ensure_space(600, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
        }
        // The failed attempts left no files.
        assert!(disk.names().unwrap().iter().all(|name| name.ends_with(".wal")));
        wal.sync().unwrap();
        let last = wal.last();
        assert_eq!(scan(&disk).unwrap().last(), last);
        disk.set_capacity(None);
        run_jobs(&mut wal);
        wal.ensure_space(600, WriteClass::Ordinary).unwrap();
        wal.append(&append_of(last.index.get() + 1, 500)).unwrap();
    }
}

#[test]
fn a_refused_append_changes_nothing() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    disk.set_capacity(Some(SEGMENT));
    let mut index = 1;
    let refused = loop {
        match wal.append(&append_of(index, 500)) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, WalError::NoSpace { .. }));
    assert_eq!(wal.last(), id(1, index - 1));
    assert!(matches!(wal.append(&append_of(index, 500)), Err(WalError::NoSpace { .. })));
    wal.sync().unwrap();
    assert_eq!(scan(&disk).unwrap().last(), id(1, index - 1));
    disk.set_capacity(None);
    run_jobs(&mut wal);
    wal.append(&append_of(index, 500)).unwrap();
}

#[test]
fn releasing_entries_frees_space_on_a_full_disk() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    disk.set_capacity(Some(4 * SEGMENT));
    for _ in 0..20 {
        fill(&mut wal, true);
        wal.ensure_space(100, WriteClass::Freeing).unwrap();
        release_all(&mut wal);
        run_jobs(&mut wal);
        wal.ensure_space(600, WriteClass::Ordinary).unwrap();
    }
    assert!(wal.last().index > LogIndex::new(500));
}

#[test]
fn a_job_may_run_late_or_never() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let job = wal.next_spare_job().unwrap();
    assert!(wal.next_spare_job().is_none(), "there is a job already");
    // The log needs a spare before the job runs, so it creates the spare itself.
    for index in 1..=60 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    job.run().unwrap();
    drop(wal.next_spare_job().unwrap());
    let job = wal.next_spare_job().unwrap();
    drop(wal);
    let before = disk.names().unwrap();
    job.run().unwrap();
    assert_eq!(disk.names().unwrap(), before, "a job changes nothing after the log was dropped");
    assert_eq!(scan(&disk).unwrap().last(), id(1, 60));
}

#[test]
fn a_refused_write_does_not_cancel_the_next_attempt_to_create_a_spare() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    disk.set_capacity(Some(2 * SEGMENT));
    fill(&mut wal, true);
    let attempt_after_refusal = |wal: &mut Wal| {
        let job = wal.next_spare_job().unwrap();
        assert!(matches!(wal.ensure_space(600, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
        job.run()
    };
    // The job must really run and return its error, because the caller backs off between jobs only after an
    // error.
    assert!(matches!(attempt_after_refusal(&mut wal), Err(WalError::NoSpace { .. })));
    disk.set_capacity(None);
    attempt_after_refusal(&mut wal).unwrap();
    wal.ensure_space(600, WriteClass::Ordinary).unwrap();
}

#[test]
fn the_log_waits_for_a_running_job() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for round in 0..50_u64 {
        let job = wal.next_spare_job();
        std::thread::scope(|scope| {
            if let Some(job) = job {
                scope.spawn(move || job.run().unwrap());
            }
            for index in 1..=25 {
                wal.append(&append_of(round * 25 + index, 500)).unwrap();
            }
        });
    }
    assert_eq!(scan(&disk).unwrap().last(), id(1, 50 * 25));
}

fn segments_are_removed_in_order_despite_failures(syncs: u64) {
    for failing in 0..syncs {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        for index in 1..=150 {
            wal.append(&append_of(index, 500)).unwrap();
        }
        release_all(&mut wal);
        let mut failures = 0;
        // More attempts than segments: a failure must not prevent later removals.
        for _ in 0..10 {
            disk.fail_sync(failing);
            while let Some(job) = wal.next_spare_job() {
                let failed = job.run().is_err();
                failures += usize::from(failed);
                for seed in 0..10 {
                    let after_power_loss = disk.power_loss(seed);
                    assert_eq!(
                        scan(&after_power_loss).unwrap().last(),
                        id(1, 150),
                        "sync {failing}, {failures} failures"
                    );
                }
                if failed {
                    break;
                }
            }
        }
        assert!(failures > 0, "sync {failing}");
        disk.restart();
        run_jobs(&mut wal);
        assert!(disk.names().unwrap().len() <= 3, "sync {failing}: {:?}", disk.names());
        assert_eq!(wal.bytes(), SEGMENT);
    }
}

quick_and_long!(segments_are_removed_in_order_despite_failures, 1, 5);

/// On a copy-on-write disk, every page that is written needs space, even in existing segments.
#[test]
fn a_full_copy_on_write_disk_refuses_writes_until_it_has_space() {
    for spare in [false, true] {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        if spare {
            wal.next_spare_job().unwrap().run().unwrap();
        }
        wal.append(&append_of(1, 500)).unwrap();
        wal.sync().unwrap();
        disk.set_copies_on_write(true);
        disk.set_capacity(Some(disk.bytes()));
        assert!(matches!(wal.ensure_space(600, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
        assert_eq!(wal.last(), id(1, 1));
        // A write that frees space may use the space of the spare.
        assert_eq!(wal.ensure_space(600, WriteClass::Freeing).is_ok(), spare);
        assert_eq!(wal.append(&append_of(2, 500)).is_ok(), spare);
        wal.sync().unwrap();
        let last = if spare { 2 } else { 1 };
        assert_eq!(scan(&disk).unwrap().last(), id(1, last));
        disk.set_capacity(None);
        for _ in 0..20 {
            run_jobs(&mut wal);
        }
        wal.ensure_space(600, WriteClass::Ordinary).unwrap();
        wal.append(&append_of(last + 1, 500)).unwrap();
        wal.sync().unwrap();
        assert_eq!(scan(&disk.durable()).unwrap().last(), id(1, last + 1));
    }
}

/// Recovery rewrites the records that may not be durable. If the disk is too full for that, the log still
/// opens, and the rewrite is postponed until the next append.
#[test]
fn a_log_on_a_full_copy_on_write_disk_can_be_opened() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=60 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    drop(wal);
    let disk = disk.copy();
    disk.set_copies_on_write(true);
    disk.set_capacity(Some(disk.bytes()));
    let mut wal = reopen(&disk);
    assert_eq!(wal.last(), id(1, 60));
    assert_eq!(wal.entries(LogIndex::new(59), LogIndex::new(60), 10_000).unwrap().len(), 2);
    assert!(matches!(wal.ensure_space(600, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
    assert!(matches!(wal.append(&append_of(61, 500)), Err(WalError::NoSpace { .. })));
    disk.set_capacity(None);
    run_jobs(&mut wal);
    wal.ensure_space(600, WriteClass::Ordinary).unwrap();
    wal.append(&append_of(61, 500)).unwrap();
    wal.sync().unwrap();
    assert_eq!(scan(&disk.durable()).unwrap().last(), id(1, 61));
}

/// A record that was written only in part is not in the log, and the next record removes its remains.
#[test]
fn a_partly_written_record_leaves_no_bytes() {
    for (failing, bytes) in (0..6).flat_map(|failing| [(failing, 100), (failing, 9_000)]) {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        wal.append(&append_of(1, 500)).unwrap();
        disk.fail_write(failing);
        let is_written = wal.append(&append_of(2, bytes)).is_ok();
        assert_eq!(scan(&disk).unwrap().last(), id(1, 1 + u64::from(is_written)));
        let next = wal.last().index.get() + 1;
        disk.fail_write(1_000);
        wal.append(&append_of(next, 10)).unwrap();
        let content = disk.content("0000000000000001.wal");
        let end = content.iter().rposition(|byte| *byte != 0).unwrap();
        assert!(is_written || end < 4096 + 1000, "write {failing} of {bytes} bytes: {end}");
        wal.sync().unwrap();
        assert_eq!(scan(&disk.durable()).unwrap().last(), id(1, next));
    }
}
