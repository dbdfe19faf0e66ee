//! Replacing a log by one with another identity. An interruption leaves one of the two logs complete.

use super::*;

const REPLACEMENT: Identity = Identity { cluster: ClusterId::new(0xc2), member: IDENTITY.member };

fn hard_state() -> HardState {
    HardState { term: Term::new(7), vote: None, ..HardState::default() }
}

/// Builds a log of several segments with spares. If `torn` is set, it ends with an incomplete write.
/// Otherwise it was closed cleanly.
fn old_log(torn: bool) -> (SimulatedDisk, Model) {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let mut model = Model::default();
    for index in 1..=60 {
        let batch = append_of(index, 900);
        wal.append(&batch).unwrap();
        model.apply(&batch);
        run_jobs(&mut wal);
    }
    wal.sync().unwrap();
    if torn {
        wal.append(&append_of(61, 400)).unwrap();
        drop(wal);
        let last = disk.names().unwrap().into_iter().rfind(|name| end_of(&disk, name) > 4096).unwrap();
        let end = end_of(&disk, &last);
        disk.overwrite(&last, end - 40, &[0xff; 8]);
    } else {
        wal.close().unwrap();
    }
    (disk, model)
}

/// Returns the offset of the last non-zero byte after a segment's header, or 0 if there is none.
fn end_of(disk: &SimulatedDisk, name: &str) -> usize {
    let content = disk.content(name);
    // Spares contain only a header.
    content.iter().skip(4096).rposition(|byte| *byte != 0).map_or(0, |at| 4096 + at)
}

fn replace(disk: &SimulatedDisk, snapshot: EntryId) -> Result<Wal, WalError> {
    scan(disk)?.replace_log(WalConfig { salt_seed: 3, ..CONFIG }, REPLACEMENT, hard_state(), snapshot)
}

#[test]
fn the_new_log_follows_its_snapshot_and_the_old_one_is_removed() {
    for torn in [false, true] {
        let (disk, model) = old_log(torn);
        let snapshot = id(7, model.last.index.get() + 1);
        let mut wal = replace(&disk, snapshot).unwrap();
        assert_eq!(disk.names().unwrap().len(), 1, "{:?}", disk.names());
        let batch =
            LogAppend { entries: vec![entry(7, snapshot.index.get() + 1, b"new")], ..LogAppend::default() };
        wal.append(&batch).unwrap();
        run_jobs(&mut wal);
        wal.close().unwrap();

        let recovery = scan(&disk).unwrap();
        let found = Model::of(&recovery);
        assert_eq!(recovery.identity(), Some(REPLACEMENT));
        assert_eq!((found.hard_state, found.snapshot), (Some(hard_state()), Some(snapshot)));
        assert_eq!(found.entries.into_values().collect::<Vec<_>>(), batch.entries);
        let mut wal = reopen(&disk);
        for n in 1..=60 {
            wal.append(&append_of_term_7(snapshot.index.get() + 1 + n)).unwrap();
        }
        wal.close().unwrap();
        assert_eq!(scan(&disk).unwrap().last(), id(7, snapshot.index.get() + 61));
    }
}

fn append_of_term_7(index: u64) -> LogAppend {
    LogAppend { entries: vec![entry(7, index, &[7; 900])], ..LogAppend::default() }
}

#[test]
fn an_interruption_leaves_one_complete_log() {
    for torn in [false, true] {
        let (disk, model) = old_log(torn);
        let snapshot = id(7, model.last.index.get() + 1);
        let mut found_new = 0;
        for operations in 0.. {
            let stopping = disk.copy();
            stopping.stop_after(operations);
            let done = replace(&stopping, snapshot).is_ok();
            assert_eq!(done, !stopping.has_stopped());
            for seed in 0..4 {
                let found = if seed == 0 { stopping.copy() } else { stopping.power_loss(seed) };
                found.restart();
                let recovery = scan(&found).unwrap();
                let is_new = recovery.identity() == Some(REPLACEMENT);
                assert!(is_new || !done, "a completed replacement is permanent");
                if is_new {
                    found_new += 1;
                    let found = Model::of(&recovery);
                    assert_eq!((found.last, found.entries.len()), (snapshot, 0), "after {operations}");
                } else {
                    assert_eq!(Model::of(&recovery), model, "after {operations}");
                }
                // The log can be used, and opening it removes the old segments.
                let mut wal = recovery.into_wal(CONFIG).unwrap();
                let next = wal.last().index.get() + 1;
                wal.append(&LogAppend { entries: vec![entry(9, next, b"x")], ..LogAppend::default() })
                    .unwrap();
                wal.close().unwrap();
                let recovery = scan(&found).unwrap();
                assert_eq!(recovery.last(), id(9, next));
                assert!(!is_new || found.names().unwrap().len() == 1, "{:?}", found.names());
            }
            if done {
                break;
            }
        }
        assert!(found_new > 8, "{found_new}");
    }
}

/// Creates a log with another identity.
fn create_with(identity: Identity) -> SimulatedDisk {
    let other = SimulatedDisk::new();
    drop(Wal::create(arc(&other), CONFIG, identity, None).unwrap());
    other
}

#[test]
fn segments_of_other_members_are_refused() {
    let (disk, model) = old_log(false);
    let later = disk.copy();
    drop(replace(&later, id(7, model.last.index.get() + 1)).unwrap());
    let name = later.names().unwrap().pop().unwrap();
    let put = |content: &[u8]| {
        let disk = disk.copy();
        // Remove the spare segments, so that the new file directly follows the old log.
        for spare in disk.names().unwrap().into_iter().filter(|other| *other >= name) {
            disk.remove(&spare).unwrap();
        }
        disk.create(&name).unwrap().write_all(content).unwrap();
        disk
    };
    let replacement = later.content(&name);
    assert_eq!(scan(&put(&replacement)).unwrap().identity(), Some(REPLACEMENT));

    // The first segment of a replacement log gets its name only after its opening record is durable. So an
    // invalid opening record must be reported as corruption.
    let disk = put(&replacement);
    disk.flip_bit(&name, 4100 * 8);
    assert!(matches!(scan(&disk), Err(WalError::Damaged { offset: 4096, .. })));

    // A segment of another member does not replace the log, nor does a segment from the middle of a log.
    let mut header = replacement;
    let foreign = create_with(Identity { member: MemberId::new(0xb), ..REPLACEMENT });
    let foreign = foreign.content(&foreign.names().unwrap()[0]);
    header[..RECORDS_START].copy_from_slice(&renamed(&foreign, &name)[..RECORDS_START]);
    assert!(matches!(scan(&put(&header)), Err(WalError::OtherLog { .. })));
}

const RECORDS_START: usize = 4096;

/// Returns the segment with a header that matches the file name `name`.
fn renamed(segment: &[u8], name: &str) -> Vec<u8> {
    let mut segment = segment.to_vec();
    let sequence = u64::from_str_radix(name.strip_suffix(".wal").unwrap(), 16).unwrap();
    for copy in [0, 512] {
        segment[copy + 48..copy + 56].copy_from_slice(&sequence.to_le_bytes());
        let crc = crc32fast::hash(&segment[copy + 16..copy + 64]);
        segment[copy + 12..copy + 16].copy_from_slice(&crc.to_le_bytes());
    }
    segment
}
