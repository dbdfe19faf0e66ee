//! Tests that the log starts small and grows with its use, also for large records and on a full disk.

use super::*;

const KIB: usize = 1 << 10;

const GROWING: WalConfig = WalConfig { segment_bytes: 2 << 20, ..CONFIG };

fn create_growing(disk: &SimulatedDisk) -> Wal {
    let mut wal = Wal::create(arc(disk), GROWING, IDENTITY, None).unwrap();
    run_jobs(&mut wal);
    wal
}

/// Returns the size of each file in KiB, oldest first.
fn sizes(disk: &SimulatedDisk) -> Vec<usize> {
    let mut names = disk.names().unwrap();
    names.sort();
    names.iter().map(|name| disk.content(name).len() / KIB).collect()
}

/// Appends an entry of `bytes` bytes if the log has space for it, and then runs the background jobs.
fn write(wal: &mut Wal, bytes: usize, class: WriteClass) -> Result<(), WalError> {
    let batch = append_of(wal.last().index.get() + 1, bytes);
    let written = wal.ensure_space(bytes + 100, class).map(|()| wal.append(&batch).unwrap());
    run_jobs(wal);
    written
}

#[test]
fn each_segment_is_twice_as_large_as_the_one_before_up_to_the_limit() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    assert_eq!(sizes(&disk), [256, 512]);

    for _ in 0..40 {
        write(&mut wal, 50 * KIB, WriteClass::Ordinary).unwrap();
    }
    assert_eq!(sizes(&disk), [256, 512, 1024, 2048, 2048]);
}

#[test]
fn reopening_does_not_make_the_log_grow() {
    let disk = SimulatedDisk::new();
    create_growing(&disk).close().unwrap();
    for _ in 0..3 {
        let mut wal = scan(&disk).unwrap().into_wal(GROWING).unwrap();
        write(&mut wal, 100, WriteClass::Ordinary).unwrap();
        wal.close().unwrap();
    }
    assert_eq!(sizes(&disk), [256, 512]);
}

#[test]
fn a_log_after_a_snapshot_has_its_full_reserve_at_once() {
    let disk = SimulatedDisk::new();
    let _wal = Wal::create(arc(&disk), GROWING, IDENTITY, Some(id(1, 1_000))).unwrap();
    assert_eq!(sizes(&disk), [2048]);
}

#[test]
fn the_small_log_of_a_member_takes_only_deletes_until_it_has_a_full_segment() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    run_jobs(&mut wal);
    wal.require_full_size();
    disk.set_capacity(Some(disk.bytes() + (1 << 20)));
    assert!(!wal.try_ensure_space(1, WriteClass::Ordinary).unwrap());
    wal.next_spare_job().unwrap().run().unwrap_err();
    assert!(matches!(wal.try_ensure_space(1, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
    assert!(wal.try_ensure_space(1, WriteClass::Freeing).unwrap());

    disk.set_capacity(None);
    run_jobs(&mut wal);
    assert!(wal.try_ensure_space(1, WriteClass::Ordinary).unwrap());
    assert_eq!(sizes(&disk), [256, 512, 2048]);
}

#[test]
fn a_recycled_small_file_is_no_reserve_for_a_member() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    wal.require_full_size();
    write(&mut wal, 1, WriteClass::Ordinary).unwrap();
    disk.set_capacity(Some(disk.bytes()));
    wal.append(&append_of(2, 600 * KIB)).unwrap();

    release_all(&mut wal);
    run_jobs(&mut wal);
    assert_eq!(sizes(&disk), [2048, 256]);
    assert!(matches!(wal.ensure_space(1, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
    wal.ensure_space(1, WriteClass::Freeing).unwrap();
}

#[test]
fn the_largest_record_fits_into_a_new_log() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    let bytes = wal.payload_bytes_max() - 100;

    // A member of a cluster leaves the work to the background, and retries.
    assert!(!wal.try_ensure_space(bytes + 100, WriteClass::Ordinary).unwrap());
    run_jobs(&mut wal);
    assert!(wal.try_ensure_space(bytes + 100, WriteClass::Ordinary).unwrap());

    wal.append(&append_of(1, bytes)).unwrap();
    wal.sync().unwrap();
    assert_eq!(sizes(&disk), [256, 512, 2048]);
    assert_eq!(
        Model::of(&scan(&disk.durable()).unwrap()).entries[&LogIndex::new(1)],
        append_of(1, bytes).entries[0]
    );
}

#[test]
fn a_large_write_on_a_full_disk_costs_neither_the_reserve_nor_the_small_writes() {
    // The first size would fit into the active segment, the second into the spare, and the third into
    // neither.
    for kib in [240, 500, 600] {
        let disk = SimulatedDisk::new();
        let mut wal = create_growing(&disk);
        disk.set_capacity(Some(disk.bytes()));
        assert!(matches!(write(&mut wal, kib * KIB, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));

        // Small writes go on until the log has taken its spare, and the rest of that segment is left for
        // deletes.
        let mut fill = |class| (0..100).take_while(|_| write(&mut wal, 10 * KIB, class).is_ok()).count();
        assert_eq!(fill(WriteClass::Ordinary), 26);
        assert_eq!(fill(WriteClass::Freeing), 49);

        disk.set_capacity(None);
        run_jobs(&mut wal);
        write(&mut wal, kib * KIB, WriteClass::Ordinary).unwrap();
    }
}

#[test]
fn a_small_log_on_a_full_disk_goes_on_in_its_own_files() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    disk.set_capacity(Some(disk.bytes()));

    for round in 0..6 {
        let written =
            (0..100).take_while(|_| write(&mut wal, 10 * KIB, WriteClass::Ordinary).is_ok()).count();
        assert!(written >= 20, "{written} writes in round {round}");

        let snapshot = wal.last();
        wal.append(&mark(snapshot)).unwrap();
        wal.sync().unwrap();
        // A restart forgets that the disk is full.
        if round == 3 {
            drop(wal);
            wal = scan(&disk).unwrap().into_wal(GROWING).unwrap();
        }
        wal.release(snapshot.index);
        run_jobs(&mut wal);
    }
}

/// The log has not tried to create a file yet, so it does not know that the disk is full.
#[test]
fn a_log_without_a_spare_recycles_a_small_file() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    disk.set_capacity(Some(disk.bytes()));
    wal.append(&append_of(1, 300 * KIB)).unwrap();

    release_all(&mut wal);
    run_jobs(&mut wal);
    assert_eq!(sizes(&disk), [512, 256]);
}

#[test]
fn a_much_smaller_spare_is_no_reserve_for_a_single_store() {
    let disk = SimulatedDisk::new();
    let mut wal = create_growing(&disk);
    wal.ensure_space(600 * KIB, WriteClass::Ordinary).unwrap();
    disk.set_capacity(Some(disk.bytes()));
    wal.append(&append_of(1, 600 * KIB)).unwrap();

    release_all(&mut wal);
    run_jobs(&mut wal);
    assert_eq!(sizes(&disk), [2048, 256]);
    write(&mut wal, 300 * KIB, WriteClass::Ordinary).unwrap();
    assert!(matches!(write(&mut wal, 300 * KIB, WriteClass::Ordinary), Err(WalError::NoSpace { .. })));
    write(&mut wal, 1000 * KIB, WriteClass::Freeing).unwrap();
}

/// The segments that the log has passed through are nearly empty, like one in which it ends.
#[test]
fn a_truncated_segment_after_a_large_record_is_not_taken_for_a_spare() {
    let directory = tempfile::TempDir::new().unwrap();
    let disk = || -> Arc<dyn Disk> { Arc::new(FileDisk::open(directory.path(), false).unwrap()) };
    let mut wal = Wal::create(disk(), GROWING, IDENTITY, None).unwrap();
    run_jobs(&mut wal);
    wal.append(&append_of(1, 600 * KIB)).unwrap();
    wal.close().unwrap();

    std::fs::write(directory.path().join("0000000000000003.wal"), "").unwrap();
    assert!(matches!(Recovery::scan(disk()), Err(WalError::WrongLength { found: 0, .. })));
}
