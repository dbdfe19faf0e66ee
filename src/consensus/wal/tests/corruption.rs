//! Truncates logs and flips their bits at every offset. Recovery must return either all acknowledged data or
//! an error.

use super::*;
use crate::test_sizes::quick_and_long;

/// A test log of several segments, with the state that is expected after each of its appends.
struct CorruptionCase {
    disk: SimulatedDisk,
    models: Vec<Model>,
    acknowledged: usize,
    /// Offset in the last segment up to which the records are fsynced.
    synced_end: usize,
}

/// Returns the end of a segment's content. The payload of its last records must not end with zeros.
fn end_of(content: &[u8]) -> usize {
    let last = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    // The encoding ends with the missing snapshot mark, which is a zero.
    (last + 2).next_multiple_of(8)
}

/// Builds a log whose last `unsynced` appends are not fsynced.
fn build(records: usize, unsynced: usize) -> (CorruptionCase, Wal) {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    let mut models = vec![Model::default()];
    let mut random = Random::new(7);
    let mut synced_end = 0;
    for number in 1..=records {
        let last = wal.last().index.get();
        let bytes = random.below(1_200) as usize;
        let mut batch = append_of(last + 1, bytes);
        if number % 9 == 0 {
            batch.hard_state =
                Some(HardState { term: Term::new(number as u64), vote: None, ..HardState::default() });
        }
        if number % 10 == 0 {
            batch.truncate_from = Some(LogIndex::new(last - 1));
            batch.entries = vec![entry(1, last - 1, b"again"), entry(1, last, &vec![9; bytes])];
        }
        wal.append(&batch).unwrap();
        if number <= records - unsynced {
            wal.sync().unwrap();
            synced_end = end_of(&disk.content(disk.names().unwrap().last().unwrap()));
        }
        let mut model = models[number - 1].clone();
        model.apply(&batch);
        models.push(model);
    }
    (CorruptionCase { disk, models, acknowledged: records - unsynced, synced_end }, wal)
}

impl CorruptionCase {
    /// Recovers the log from `disk`. Returns true if recovery reports corruption. Otherwise asserts that at
    /// least the first `sure` appends were recovered, and returns false.
    fn check(&self, disk: &SimulatedDisk, sure: usize, what: &str) -> bool {
        match scan(disk) {
            Ok(recovery) => {
                let found = Model::of(&recovery);
                assert!(self.models[sure..].contains(&found), "{what}: found {:?}", found.last);
                false
            }
            Err(WalError::Damaged { .. }) => true,
            Err(error) => panic!("{what}: {error}"),
        }
    }

    fn segments(&self) -> Vec<String> {
        self.disk.names().unwrap()
    }
}

/// Offsets at which to flip bits: all bytes of headers and records, and some of the rest.
fn offsets(content: &[u8]) -> impl Iterator<Item = usize> {
    let end = content.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 16;
    (0..end.min(content.len()))
        .filter(|at| *at < 80 || (512..592).contains(at) || *at >= 4096 || at % 97 == 0)
}

fn a_flipped_bit_in_a_closed_log_loses_no_entry(step: usize) {
    let (case, wal) = build(60, 0);
    wal.close().unwrap();
    assert!(case.segments().len() >= 3);
    let mut refused = 0;
    for name in case.segments() {
        for at in offsets(&case.disk.content(&name)).step_by(step) {
            case.disk.flip_bit(&name, at * 8 + at % 8);
            let corrupt = case.check(&case.disk, case.models.len() - 1, &format!("{name} at {at}"));
            assert!(!(corrupt && at < 4096), "{name} at {at}: one good header copy is enough");
            refused += usize::from(corrupt);
            case.disk.flip_bit(&name, at * 8 + at % 8);
        }
    }
    assert!(refused > 10_000 / step, "{refused}");
}

quick_and_long!(a_flipped_bit_in_a_closed_log_loses_no_entry, 101, 1);

fn a_flipped_bit_in_an_open_log_loses_only_its_end(step: usize) {
    let (case, _wal) = build(60, 3);
    for name in case.segments() {
        for at in offsets(&case.disk.content(&name)).step_by(step) {
            case.disk.flip_bit(&name, at * 8 + at % 8);
            case.check(&case.disk, case.acknowledged - 1, &format!("{name} at {at}"));
            case.disk.flip_bit(&name, at * 8 + at % 8);
        }
    }
}

quick_and_long!(a_flipped_bit_in_an_open_log_loses_only_its_end, 151, 3);

fn a_torn_write_is_cut_at_any_byte(step: usize) {
    let (case, _wal) = build(60, 3);
    let name = case.segments().pop().unwrap();
    let content = case.disk.content(&name);
    let end = end_of(&content);
    assert!(end - case.synced_end > 500);
    for cut in (case.synced_end..end).step_by(step) {
        let disk = case.disk.copy();
        disk.overwrite(&name, cut, &vec![0; end - cut]);
        assert!(
            !case.check(&disk, case.acknowledged, &format!("cut at {cut}")),
            "a torn write is not corruption"
        );
        if cut % 5 > 0 {
            continue;
        }
        // New records after the cut are kept, and nothing that was behind the cut reappears.
        let recovery = scan(&disk).unwrap();
        let mut model = Model::of(&recovery);
        let mut wal = recovery.into_wal(CONFIG).unwrap();
        let batch = append_of(wal.last().index.get() + 1, cut % 700);
        wal.append(&batch).unwrap();
        model.apply(&batch);
        assert_eq!(Model::of(&scan(&disk).unwrap()), model, "cut at {cut}");
    }
}

quick_and_long!(a_torn_write_is_cut_at_any_byte, 23, 1);

#[test]
fn a_hole_before_durable_records_is_corruption() {
    let (case, _wal) = build(60, 0);
    for name in case.segments() {
        let content = case.disk.content(&name);
        let last = name == *case.segments().last().unwrap();
        let end = content.iter().rposition(|byte| *byte != 0).unwrap();
        for hole in (4096..end.saturating_sub(3_000)).step_by(64) {
            let disk = case.disk.copy();
            disk.overwrite(&name, hole, &[0; 512]);
            assert!(
                case.check(&disk, case.acknowledged, &format!("hole at {hole}")),
                "{name}: hole at {hole}"
            );
            if last {
                continue;
            }
            // A log that ends at the hole is corrupt, too.
            disk.overwrite(&name, hole, &vec![0; content.len() - hole]);
            assert!(case.check(&disk, case.acknowledged, &format!("cut at {hole}")), "{name}: cut at {hole}");
        }
    }
}

#[test]
fn an_old_record_does_not_reappear_behind_a_shorter_one() {
    let disk = SimulatedDisk::new();
    let mut wal = create(&disk);
    wal.append(&append_of(1, 100)).unwrap();
    wal.sync().unwrap();
    wal.append(&append_of(2, 100)).unwrap();
    wal.append(&append_of(3, 100)).unwrap();
    wal.append(&append_of(4, 100)).unwrap();
    drop(wal);
    // The second record is torn; the third and fourth are valid.
    let content = disk.content("0000000000000001.wal");
    let second = content.windows(50).position(|bytes| *bytes == [2; 50]).unwrap();
    disk.overwrite("0000000000000001.wal", second, &[0; 8]);
    let mut wal = reopen(&disk);
    assert_eq!(wal.last(), id(1, 1));
    // The new record ends exactly where the third one started. No byte of the third may remain.
    wal.append(&append_of(2, 68)).unwrap();
    drop(wal);
    assert_eq!(scan(&disk).unwrap().last(), id(1, 2));
    let content = disk.content("0000000000000001.wal");
    for old in 3..=4 {
        assert!(!content.windows(20).any(|bytes| *bytes == [old; 20]), "record {old} is still there");
    }
}

#[test]
fn corruption_is_reported_with_file_and_offset() {
    let (case, wal) = build(60, 0);
    wal.close().unwrap();
    let content = case.disk.content("0000000000000002.wal");
    let payload =
        content.windows(40).position(|bytes| bytes[0] != 0 && bytes.iter().all(|byte| *byte == bytes[0]));
    let place = payload.unwrap();
    case.disk.flip_bit("0000000000000002.wal", place * 8);
    let before: Vec<_> = case.segments().iter().map(|name| case.disk.content(name)).collect();
    let Err(WalError::Damaged { path, offset, .. }) = scan(&case.disk) else {
        panic!("no corruption was found")
    };
    assert!(path.ends_with("0000000000000002.wal"));
    assert!(offset < place as u64 && place as u64 - offset < 100, "{offset} for {place}");
    let after: Vec<_> = case.segments().iter().map(|name| case.disk.content(name)).collect();
    assert!(before == after);
}

#[test]
fn a_bad_header_copy_is_repaired() {
    let (case, wal) = build(60, 0);
    wal.close().unwrap();
    for (name, at) in case.segments().iter().zip([0, 520, 30]) {
        case.disk.flip_bit(name, at * 8);
    }
    drop(reopen(&case.disk));
    for (name, at) in case.segments().iter().zip([512, 8, 542]) {
        case.disk.flip_bit(name, at * 8);
    }
    assert_eq!(scan(&case.disk).unwrap().last(), case.models.last().unwrap().last);
}

#[test]
fn each_defect_of_a_segment_has_its_error() {
    let (case, wal) = build(60, 0);
    wal.close().unwrap();
    let second = "0000000000000002.wal";
    let of_second = |disk: &SimulatedDisk| match scan(disk) {
        Err(error) => {
            assert!(error.to_string().contains(second), "{error}");
            error
        }
        Ok(_) => panic!("the log was accepted"),
    };

    let disk = case.disk.copy();
    disk.truncate(second, 10_000);
    let error = of_second(&disk);
    assert!(matches!(error, WalError::WrongLength { found: 10_000, expected: 16_384, .. }));
    disk.truncate(second, 100);
    assert!(matches!(of_second(&disk), WalError::WrongLength { found: 100, .. }));
    disk.truncate(second, 0);
    assert!(matches!(of_second(&disk), WalError::WrongLength { found: 0, .. }));
    disk.remove(second).unwrap();
    assert!(matches!(of_second(&disk), WalError::SegmentMissing { .. }));

    let disk = case.disk.copy();
    disk.overwrite(second, 8, &9_u32.to_le_bytes());
    disk.overwrite(second, 520, &9_u32.to_le_bytes());
    assert!(matches!(of_second(&disk), WalError::UnknownVersion { found: 9, known: 4, .. }));

    let disk = case.disk.copy();
    disk.overwrite(second, 0, b"GIF89a!!");
    disk.overwrite(second, 512, b"GIF89a!!");
    assert!(matches!(of_second(&disk), WalError::NotAFileOfOurs { .. }));
    disk.overwrite(second, 0, &[0; 4096]);
    assert!(matches!(of_second(&disk), WalError::NotAFileOfOurs { .. }));

    let disk = case.disk.copy();
    disk.flip_bit(second, 20 * 8);
    disk.flip_bit(second, 540 * 8);
    assert!(matches!(of_second(&disk), WalError::Damaged { offset: 0, .. }));

    // A segment of another member in place of ours, and one of our segments in place of another.
    let disk = case.disk.copy();
    let other = SimulatedDisk::new();
    let other_member = Identity { member: MemberId::new(0xb), ..IDENTITY };
    let mut wal = Wal::create(arc(&other), CONFIG, other_member, None).unwrap();
    for index in 1..=60 {
        wal.append(&append_of(index, 600)).unwrap();
    }
    disk.overwrite(second, 0, &other.content(second));
    assert!(
        matches!(of_second(&disk), WalError::OtherLog { found, expected: IDENTITY, .. } if found == other_member)
    );
    disk.overwrite(second, 0, &disk.content("0000000000000003.wal"));
    assert!(matches!(of_second(&disk), WalError::Damaged { offset: 0, .. }));

    // The oldest segment without a valid opening record.
    let disk = case.disk.copy();
    disk.remove("0000000000000001.wal").unwrap();
    disk.flip_bit(second, 4100 * 8);
    assert!(matches!(of_second(&disk), WalError::Damaged { offset: 4096, .. }));
}

#[test]
fn a_segment_of_another_log_is_refused() {
    // Identity, sequences, salts, entries and lengths are the same. Only a vote differs.
    let log = |vote| {
        let disk = SimulatedDisk::new();
        let mut wal = create(&disk);
        let hard_state =
            Some(HardState { term: Term::new(1), vote: Some(MemberId::new(vote)), ..HardState::default() });
        wal.append(&LogAppend { hard_state, ..LogAppend::default() }).unwrap();
        for index in 1..=60 {
            wal.append(&append_of(index, 600)).unwrap();
        }
        wal.close().unwrap();
        disk
    };
    let disk = log(1);
    let other = log(2);
    let second = "0000000000000002.wal";
    disk.overwrite(second, 0, &other.content(second));
    let refused = scan(&disk);
    assert!(matches!(refused, Err(WalError::Damaged { path, offset: 4096, .. }) if path.ends_with(second)));
}
