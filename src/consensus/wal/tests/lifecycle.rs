//! Normal use of a log, on a simulated disk.

use super::*;
use crate::test_sizes::quick_and_long;

fn entries_of(recovery: &Recovery, from: u64) -> Vec<u64> {
    let mut indexes = Vec::new();
    let receive = |entry: Entry| {
        indexes.push(entry.id.index.get());
        Ok::<(), ()>(())
    };
    recovery.replay(LogIndex::new(from), receive).unwrap();
    indexes
}

#[test]
fn a_log_must_be_created_before_it_is_opened() {
    let disk = SimulatedDisk::new();
    let recovery = scan(&disk).unwrap();
    assert_eq!(recovery.identity(), None);
    assert_eq!((recovery.first_index(), recovery.last()), (LogIndex::new(1), EntryId::default()));
    assert!(matches!(recovery.into_wal(CONFIG), Err(WalError::NoLog { .. })));
    drop(create(&disk));
    assert_eq!(scan(&disk).unwrap().identity(), Some(IDENTITY));
    let again = Wal::create(arc(&disk), CONFIG, IDENTITY, None);
    assert!(matches!(again, Err(WalError::LogExists { .. })));
}

/// Only an empty log can be discarded. A crash while discarding it leaves either an empty log or no log.
#[test]
fn only_an_empty_log_is_discarded() {
    let unused = SimulatedDisk::new();
    create(&unused).close().unwrap();
    for operations in 0.. {
        let disk = unused.copy();
        disk.stop_after(operations);
        let discarded = scan(&disk).and_then(Recovery::discard_empty);
        let has_ended = !disk.has_stopped();
        assert_eq!(discarded.is_ok(), has_ended);
        for found in [disk.copy(), disk.power_loss(operations)] {
            found.restart();
            let left = scan(&found).unwrap();
            assert!(left.is_empty() && (!has_ended || left.identity().is_none()));
            left.discard_empty().unwrap();
            drop(create(&found));
        }
        if has_ended {
            break;
        }
    }
    let with_position = |term, last| {
        let floor = LogPosition { term: Term::new(term), last };
        LogAppend {
            hard_state: Some(HardState { min_log_position: floor, ..HardState::default() }),
            ..LogAppend::default()
        }
    };
    let disk_with = |batch| {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        wal.append(&batch).unwrap();
        wal.close().unwrap();
        disk
    };
    // The log still counts as empty if its member has learned of term 1, but of no entries.
    scan(&disk_with(with_position(1, EntryId::default()))).unwrap().discard_empty().unwrap();
    for used in [with_position(1, id(1, 1)), with_position(2, EntryId::default()), append_of(1, 10)] {
        let disk = disk_with(used);
        assert!(matches!(scan(&disk).unwrap().discard_empty(), Err(WalError::LogExists { .. })));
        assert_eq!(scan(&disk).unwrap().identity(), Some(IDENTITY));
    }
}

#[test]
fn appended_entries_are_recovered() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let hard_state =
        Some(HardState { term: Term::new(3), vote: Some(MemberId::new(7)), ..HardState::default() });
    wal.append(&LogAppend { hard_state, ..LogAppend::default() }).unwrap();
    for index in 1..=100 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    assert_eq!((wal.last(), wal.first_index()), (id(1, 100), LogIndex::new(1)));
    assert!(wal.bytes() >= 4 * (16 << 10));
    drop(wal);
    let recovery = scan(&disk).unwrap();
    assert_eq!((recovery.hard_state(), recovery.snapshot_mark()), (hard_state, None));
    assert_eq!(recovery.last(), id(1, 100));
    for from in 0..=101 {
        assert_eq!(entries_of(&recovery, from), (from.max(1)..=100).collect::<Vec<_>>());
    }
    assert_eq!(recovery.torn_write(), None);
    let mut wal = recovery.into_wal(CONFIG).unwrap();
    assert_eq!(wal.last(), id(1, 100));
    wal.append(&append_of(101, 10)).unwrap();
}

#[test]
fn a_replay_stops_when_its_receiver_fails() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=3 {
        wal.append(&append_of(index, 1)).unwrap();
    }
    let refuse = |entry: Entry| if entry.id.index.get() < 2 { Ok(()) } else { Err("no") };
    let stopped = scan(&disk).unwrap().replay(LogIndex::new(1), refuse);
    assert!(matches!(stopped, Err(ReplayError::Receiver("no"))));
}

#[test]
fn overwritten_entries_are_not_replayed() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let mut model = Model::default();
    let mut append = |model: &mut Model, batch: &LogAppend| {
        wal.append(batch).unwrap();
        model.apply(batch);
    };
    for index in 1..=60 {
        append(&mut model, &append_of(index, 700));
    }
    for (from, term) in [(40, 2), (20, 3), (35, 4), (35, 5)] {
        let entries = (from..from + 20).map(|index| entry(term, index, &[0; 200])).collect();
        append(
            &mut model,
            &LogAppend { truncate_from: Some(LogIndex::new(from)), entries, ..LogAppend::default() },
        );
    }
    assert_eq!(model.last, id(5, 54));
    assert_eq!(Model::of(&scan(&disk).unwrap()), model);
    assert_eq!(entries_of(&scan(&disk).unwrap(), 30), (30..=54).collect::<Vec<_>>());
    // A snapshot from a peer replaces all entries.
    append(
        &mut model,
        &LogAppend {
            truncate_from: Some(LogIndex::new(50)),
            snapshot: Some(id(6, 80)),
            ..LogAppend::default()
        },
    );
    append(&mut model, &LogAppend { entries: vec![entry(6, 81, b"x")], ..LogAppend::default() });
    let recovery = scan(&disk).unwrap();
    assert_eq!(Model::of(&recovery), model);
    assert_eq!((recovery.first_index(), recovery.last()), (LogIndex::new(81), id(6, 81)));
    assert_eq!(recovery.snapshot_mark(), Some(id(6, 80)));
}

#[test]
fn a_log_can_start_after_a_snapshot() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(arc(&disk), CONFIG, IDENTITY, Some(id(4, 1000))).unwrap();
    assert_eq!((wal.first_index(), wal.last()), (LogIndex::new(1001), id(4, 1000)));
    wal.append(&LogAppend { entries: vec![entry(5, 1001, b"x")], ..LogAppend::default() }).unwrap();
    let recovery = scan(&disk).unwrap();
    assert_eq!((recovery.first_index(), recovery.last()), (LogIndex::new(1001), id(5, 1001)));
    assert_eq!(recovery.snapshot_mark(), Some(id(4, 1000)));
}

#[test]
fn released_segments_are_recycled() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let hard_state = Some(HardState { term: Term::new(1), vote: None, ..HardState::default() });
    wal.append(&LogAppend { hard_state, ..LogAppend::default() }).unwrap();
    let mut most = 0;
    for index in 1..=2_000 {
        wal.append(&append_of(index, 300)).unwrap();
        if index % 50 == 0 {
            release_all(&mut wal);
        }
        run_jobs(&mut wal);
        most = most.max(disk.names().unwrap().len());
    }
    assert!(most <= 5, "{most} segments");
    assert!(wal.first_index() > LogIndex::new(1_800));
    let first_index = wal.first_index();
    drop(wal);
    let recovery = scan(&disk).unwrap();
    assert_eq!(recovery.first_index(), first_index);
    assert_eq!((recovery.last(), recovery.hard_state()), (id(1, 2_000), hard_state));
    assert_eq!(entries_of(&recovery, 0), (first_index.get()..=2_000).collect::<Vec<_>>());
}

#[test]
fn closing_removes_the_released_segments_that_no_job_has_reached() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=100 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    wal.append(&mark(id(1, 90))).unwrap();
    wal.sync().unwrap();
    run_jobs(&mut wal);
    wal.release(LogIndex::new(90));
    let late_job = wal.next_spare_job().unwrap();
    wal.close().unwrap();

    let names = disk.names().unwrap();
    late_job.run().unwrap();
    assert_eq!(disk.names().unwrap(), names, "closing has cancelled the job");

    let recovery = scan(&disk.power_loss(1)).unwrap();
    let first = recovery.first_index().get();
    assert!((60..=91).contains(&first), "the log begins at {first}");
    assert_eq!(entries_of(&recovery, 0), (first..=100).collect::<Vec<_>>());
}

#[test]
fn segments_are_kept_until_the_snapshot_mark_is_durable() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=100 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    run_jobs(&mut wal);
    wal.sync().unwrap();
    wal.release(LogIndex::new(100));
    assert!(wal.next_spare_job().is_none(), "there is no snapshot mark");
    wal.append(&mark(id(1, 90))).unwrap();
    wal.release(LogIndex::new(100));
    assert!(wal.next_spare_job().is_none(), "the mark is not durable");
    wal.sync().unwrap();
    run_jobs(&mut wal);
    assert!((60..=90).contains(&wal.first_index().get()), "entries after the mark are kept");
    wal.append(&mark(id(1, 100))).unwrap();
    wal.sync().unwrap();
    wal.release(LogIndex::new(100));
    run_jobs(&mut wal);
    assert_eq!(wal.bytes(), 16 << 10);
}

#[test]
fn the_first_segment_may_overwrite_released_entries() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let mut append = |batch: LogAppend| {
        wal.append(&batch).unwrap();
        wal.last().index.get()
    };
    let mut index = 0;
    while disk.names().unwrap().len() < 3 {
        index = append(append_of(index + 1, 500));
    }
    // Append records to the third segment that overwrite the last entries of the second segment.
    let from = index - 4;
    append(LogAppend { truncate_from: Some(LogIndex::new(from)), ..LogAppend::default() });
    for index in from..from + 40 {
        append(LogAppend { entries: vec![entry(2, index, &[0; 400])], ..LogAppend::default() });
    }
    let last = wal.last();
    wal.append(&mark(last)).unwrap();
    wal.sync().unwrap();
    wal.release(last.index);
    let mut first_indexes = Vec::new();
    while let Some(job) = wal.next_spare_job() {
        job.run().unwrap();
        let recovery = scan(&disk).unwrap();
        assert_eq!((recovery.last(), recovery.snapshot_mark()), (last, Some(last)));
        let first_index = recovery.first_index().get();
        assert_eq!(entries_of(&recovery, 0), (first_index..=last.index.get()).collect::<Vec<_>>());
        first_indexes.push(first_index);
    }
    assert!(first_indexes.is_sorted());
    assert!(first_indexes.contains(&from), "the third segment was the first one at some point");
}

/// A partitioned leader has appended many small entries, and its successor replaces them with a few large
/// ones.
#[test]
fn truncated_entries_keep_no_segment() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=500 {
        wal.append(&append_of(index, 10)).unwrap();
    }
    wal.append(&LogAppend { truncate_from: Some(LogIndex::new(11)), ..LogAppend::default() }).unwrap();
    for index in 11..=30 {
        wal.append(&LogAppend { entries: vec![entry(2, index, &[0; 5000])], ..LogAppend::default() })
            .unwrap();
    }
    wal.append(&mark(id(2, 25))).unwrap();
    wal.sync().unwrap();

    wal.release(LogIndex::new(25));
    while let Some(job) = wal.next_spare_job() {
        job.run().unwrap();
        assert_eq!(entries_of(&scan(&disk).unwrap(), 26), (26..=30).collect::<Vec<_>>());
    }
    assert!(wal.first_index() > LogIndex::new(20), "{}", wal.first_index());
}

#[test]
fn reopening_a_closed_log_changes_no_byte() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    wal.append(&append_of(1, 10)).unwrap();
    wal.close().unwrap();
    let content = disk.content("0000000000000001.wal");
    for _ in 0..1_000 {
        reopen(&disk).close().unwrap();
    }
    assert!(disk.content("0000000000000001.wal") == content);
    assert_eq!(disk.names().unwrap().len(), 1);
}

/// Flips a bit in the last record that contains data. `before_close` is the content of the segment before the
/// end marker was appended, and is used to locate that record.
fn corrupt_last_record(disk: &SimulatedDisk, before_close: &[u8]) {
    let last = before_close.iter().rposition(|byte| *byte != 0).unwrap();
    disk.flip_bit(disk.names().unwrap().last().unwrap(), last * 8);
}

fn an_end_marker_protects_a_last_record_of_any_length(step: usize) {
    // With 42 bytes, one more record would fit into a segment, but no end marker after it.
    for bytes in (16..1_000).step_by(step).chain([42]) {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        for index in 1.. {
            let before = disk.copy();
            wal.append(&append_of(index, bytes)).unwrap();
            let full = disk.names().unwrap().len() > 1;
            if full || index % 7 == 0 {
                let content = before.content("0000000000000001.wal");
                // Reopening a log that was not closed, then closing it, adds the end marker.
                reopen(&before).close().unwrap();
                corrupt_last_record(&before, &content);
                let corrupt = scan(&before);
                assert!(matches!(corrupt, Err(WalError::Damaged { .. })), "{bytes} bytes, record {index}");
            }
            if full {
                break;
            }
        }
    }
}

quick_and_long!(an_end_marker_protects_a_last_record_of_any_length, 131, 13);

#[test]
fn a_reopened_log_gets_a_new_end_marker() {
    let disk = SimulatedDisk::new();
    create(&disk).close().unwrap();
    let mut wal = reopen(&disk);
    wal.append(&append_of(1, 100)).unwrap();
    let content = disk.content("0000000000000001.wal");
    wal.close().unwrap();
    corrupt_last_record(&disk, &content);
    assert!(matches!(scan(&disk), Err(WalError::Damaged { .. })));
}

#[test]
fn a_crashed_log_gets_an_end_marker_when_it_is_opened() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    wal.append(&append_of(1, 100)).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let content = disk.content("0000000000000001.wal");
    drop(reopen(&disk));
    corrupt_last_record(&disk, &content);
    assert!(matches!(scan(&disk), Err(WalError::Damaged { .. })));
}

#[test]
fn log_types_are_send() {
    fn assert_send<T: Send>() {}
    assert_send::<Wal>();
    assert_send::<Recovery>();
    assert_send::<Syncer>();
    assert_send::<SpareJob>();
}

#[test]
fn the_largest_payload_fits_and_a_larger_one_is_refused() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let overhead = crate::base::model::codec::encode(&append_of(1, 10_000)).len() - 10_000;
    let limit = wal.payload_bytes_max();
    for index in 1..=3 {
        wal.append(&append_of(index, limit - overhead)).unwrap();
    }
    let result = wal.append(&append_of(4, limit - overhead + 1));
    assert!(
        matches!(result, Err(WalError::TooLarge { bytes, limit: max }) if bytes == limit + 1 && max == limit)
    );
    assert!(matches!(wal.ensure_space(limit + 1, WriteClass::Freeing), Err(WalError::TooLarge { .. })));
    wal.ensure_space(limit, WriteClass::Ordinary).unwrap();
    wal.append(&append_of(4, 1)).unwrap();
    assert_eq!(scan(&disk).unwrap().last(), id(1, 4));
}

#[test]
#[should_panic(expected = "an entry does not follow the one before")]
fn a_gap_is_not_written() {
    let disk = SimulatedDisk::new();
    let _ = create(&disk).append(&append_of(2, 1));
}

#[test]
fn a_sync_on_another_thread_advances_the_watermark() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=60 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    let syncer = wal.syncer();
    std::thread::scope(|scope| scope.spawn(|| syncer.run()).join().unwrap()).unwrap();
    for seed in 0..20 {
        assert_eq!(scan(&disk.power_loss(seed)).unwrap().last(), id(1, 60));
    }
    let syncs = disk.syncs();
    wal.sync().unwrap();
    assert_eq!(disk.syncs(), syncs, "there was nothing left to sync");
    wal.append(&append_of(61, 1)).unwrap();
    let recovery = scan(&disk).unwrap();
    assert_eq!(recovery.last(), id(1, 61));
}

#[test]
fn a_failed_sync_poisons_the_log() {
    for other_thread in [false, true] {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        wal.append(&append_of(1, 10)).unwrap();
        disk.fail_sync(0);
        let failed = if other_thread { wal.syncer().run() } else { wal.sync() };
        assert!(matches!(failed, Err(WalError::Io { action: "sync", .. })));
        assert!(matches!(wal.append(&append_of(2, 10)), Err(WalError::Poisoned)));
        assert!(matches!(wal.sync(), Err(WalError::Poisoned)));
        assert!(matches!(wal.syncer().run(), Err(WalError::Poisoned)));
        assert!(matches!(wal.ensure_space(10, WriteClass::Freeing), Err(WalError::Poisoned)));
        assert!(matches!(wal.close(), Err(WalError::Poisoned)));
        // Recovery must write the records again: the operating system treats them as written, but they are
        // lost.
        drop(reopen(&disk));
        assert_eq!(scan(&disk.power_loss(1)).unwrap().last(), id(1, 1));
    }
}

#[test]
fn a_change_of_options_takes_effect_with_the_next_segment() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    for index in 1..=40 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    run_jobs(&mut wal);
    drop(wal);
    let larger = WalConfig { segment_bytes: 64 << 10, salt_seed: 2 };
    let mut wal = scan(&disk).unwrap().into_wal(larger).unwrap();
    for index in 41..=200 {
        wal.append(&append_of(index, 500)).unwrap();
    }
    wal.append(&append_of(201, 40_000)).unwrap();
    release_all(&mut wal);
    run_jobs(&mut wal);
    drop(wal);
    assert_eq!(scan(&disk).unwrap().last(), id(1, 201));
    assert_eq!(reopen(&disk).last(), id(1, 201));
}
