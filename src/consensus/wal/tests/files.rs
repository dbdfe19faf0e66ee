//! Tests of the log on the real file system.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::test_sizes::quick_and_long;

fn open(directory: &TempDir) -> Result<Arc<dyn Disk>, WalError> {
    FileDisk::open(directory.path(), false).map(|disk| Arc::new(disk) as Arc<dyn Disk>)
}

fn names(directory: &TempDir) -> Vec<String> {
    let names = fs::read_dir(directory.path()).unwrap();
    let mut names: Vec<_> = names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_log_works_in_real_files() {
    let directory = TempDir::new().unwrap();
    let disk = open(&directory).unwrap();
    let mut wal = Wal::create(disk, CONFIG, IDENTITY, None).unwrap();
    for index in 1..=500 {
        wal.append(&append_of(index, 300)).unwrap();
        if index % 100 == 0 {
            release_all(&mut wal);
        }
        if let Some(job) = wal.next_spare_job() {
            std::thread::spawn(|| job.run()).join().unwrap().unwrap();
        }
    }
    wal.append(&append_of(501, 300)).unwrap();
    wal.syncer().run().unwrap();
    drop(wal);
    let recovery = Recovery::scan(open(&directory).unwrap()).unwrap();
    assert_eq!((recovery.last(), recovery.identity()), (id(1, 501), Some(IDENTITY)));
    assert_eq!(Model::of(&recovery).last, id(1, 501));
    assert!(names(&directory).len() <= 6);
}

#[test]
fn a_region_reads_back_its_content() {
    const BYTES: usize = 1 << 20;
    let directory = TempDir::new().unwrap();
    let disk = open(&directory).unwrap();
    disk.create("0000000000000001.wal").unwrap().write_all(&[0; BYTES]).unwrap();
    let mut region = disk.map("0000000000000001.wal").unwrap();
    let mut expected = Vec::new();
    for (at, byte) in (0..BYTES - 1000).step_by(1000).zip((1..=u8::MAX).cycle()) {
        region.write(at, &[byte; 1000]).unwrap();
        expected.extend([byte; 1000]);
        if byte == 150 {
            region.syncer().sync().unwrap();
            assert_eq!(region.read(expected.len()).unwrap(), expected);
        }
    }
    region.write(70_000, &[0xAA; 200_000]).unwrap();
    expected[70_000..270_000].fill(0xAA);
    region.syncer().sync().unwrap();
    assert_eq!(region.read(expected.len()).unwrap(), expected);
    let found = fs::read(directory.path().join("0000000000000001.wal")).unwrap();
    assert!(found.starts_with(&expected));
}

fn repeated_opening_does_not_grow_the_log(openings: usize) {
    let directory = TempDir::new().unwrap();
    Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap().close().unwrap();
    let before = names(&directory);
    let content = fs::read(directory.path().join("0000000000000001.wal")).unwrap();
    for _ in 0..openings {
        let wal = Recovery::scan(open(&directory).unwrap()).unwrap().into_wal(CONFIG).unwrap();
        wal.close().unwrap();
    }
    assert_eq!(names(&directory), before);
    assert_eq!(fs::read(directory.path().join("0000000000000001.wal")).unwrap(), content);
}

quick_and_long!(repeated_opening_does_not_grow_the_log, 50, 1_000);

#[test]
fn a_directory_cannot_be_opened_twice() {
    let directory = TempDir::new().unwrap();
    let disk = open(&directory).unwrap();
    assert!(matches!(open(&directory), Err(WalError::InUse { .. })));
    assert!(matches!(FileDisk::open_read_only(directory.path()), Err(WalError::InUse { .. })));
    let wal = Wal::create(disk, CONFIG, IDENTITY, None).unwrap();
    assert!(matches!(open(&directory), Err(WalError::InUse { .. })));
    drop(wal);
    let reader = FileDisk::open_read_only(directory.path()).unwrap();
    FileDisk::open_read_only(directory.path()).unwrap();
    assert!(matches!(open(&directory), Err(WalError::InUse { .. })));
    drop(reader);
    open(&directory).unwrap();
}

#[test]
fn a_missing_directory_is_created_on_request() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("a/b/c");
    assert!(matches!(FileDisk::open(&path, false), Err(WalError::Io { action: "list", .. })));
    assert!(!path.exists());
    FileDisk::open(&path, true).unwrap();
    FileDisk::open(&path, true).unwrap();
    assert!(path.join("lock").exists());
    let file = directory.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(matches!(FileDisk::open(&file, true), Err(WalError::Io { .. })));
    assert!(matches!(FileDisk::open(file.join("below"), true), Err(WalError::Io { .. })));
}

#[test]
#[cfg(unix)]
fn a_link_to_a_missing_directory_is_reported_as_such() {
    let directory = TempDir::new().unwrap();
    let link = directory.path().join("link");
    std::os::unix::fs::symlink("unmounted/data", &link).unwrap();
    let Err(WalError::Io { path, source, .. }) = FileDisk::open(&link, true) else { panic!("no error") };
    assert_eq!((path, source.kind()), (link, std::io::ErrorKind::NotFound));
}

#[test]
fn a_directory_with_other_files_is_refused() {
    let directory = TempDir::new().unwrap();
    for name in ["notes.txt", "0.wal", "draft.tmp"] {
        fs::write(directory.path().join(name), "text").unwrap();
        let refused = FileDisk::open(directory.path(), true);
        assert!(matches!(refused, Err(WalError::NotOurs { found, .. }) if found == name));
        assert_eq!(names(&directory), [name]);
        fs::remove_file(directory.path().join(name)).unwrap();
    }
    for name in [".gitkeep", "..data", ".DS_Store", "aquota.user"] {
        fs::write(directory.path().join(name), "").unwrap();
    }
    for name in ["lost+found", ".snapshot", "@eaDir"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    drop(open(&directory).unwrap());
    Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap();
    // Next to a log, other files are allowed.
    fs::write(directory.path().join("notes.txt"), "text").unwrap();
    open(&directory).unwrap();
}

#[test]
fn unfinished_files_are_removed() {
    let directory = TempDir::new().unwrap();
    for name in ["0000000000000007.wal.tmp", "00000000000000ff.snap.tmp"] {
        fs::write(directory.path().join(name), "half").unwrap();
    }
    fs::write(directory.path().join("lock"), "").unwrap();
    FileDisk::open_read_only(directory.path()).unwrap();
    let disk = open(&directory).unwrap();
    assert_eq!(names(&directory).len(), 3, "files are removed only after the log was scanned");
    Wal::create(Arc::clone(&disk), CONFIG, IDENTITY, None).unwrap();
    assert_eq!(names(&directory), ["0000000000000001.wal", "lock"]);
    fs::write(directory.path().join("0000000000000007.wal.tmp"), "half").unwrap();
    Recovery::scan(disk).unwrap().into_wal(CONFIG).unwrap();
    assert_eq!(names(&directory), ["0000000000000001.wal", "lock"]);
}

#[test]
fn read_only_access_changes_nothing() {
    let directory = TempDir::new().unwrap();
    let mut wal = Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap();
    wal.append(&append_of(1, 10)).unwrap();
    drop(wal);
    fs::remove_file(directory.path().join("lock")).unwrap();
    let disk = Arc::new(FileDisk::open_read_only(directory.path()).unwrap());
    let recovery = Recovery::scan(disk).unwrap();
    assert_eq!(recovery.last(), id(1, 1));
    let Err(WalError::Io { source, path, .. }) = recovery.into_wal(CONFIG) else {
        panic!("a read-only disk was written to")
    };
    assert_eq!(source.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    assert!(path.ends_with("0000000000000001.wal"));
    assert_eq!(names(&directory), ["0000000000000001.wal"]);
}

#[test]
#[cfg(unix)]
fn the_error_names_an_unwritable_directory() {
    use std::os::unix::fs::PermissionsExt;

    let directory = TempDir::new().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o555)).unwrap();
    // Some users can write to any directory.
    if fs::write(directory.path().join("probe"), "").is_ok() {
        return;
    }
    let Err(WalError::Io { action, path, .. }) = open(&directory) else { panic!("the directory was opened") };
    assert_eq!((action, path), ("open", directory.path().join("lock")));
}

#[test]
fn a_truncated_file_is_an_error() {
    let directory = TempDir::new().unwrap();
    drop(Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap());
    let file =
        fs::OpenOptions::new().write(true).open(directory.path().join("0000000000000001.wal")).unwrap();
    for length in [16_000, 4_096, 100, 0] {
        file.set_len(length).unwrap();
        let refused = Recovery::scan(open(&directory).unwrap());
        assert!(matches!(refused, Err(WalError::WrongLength { found, .. }) if found == length));
    }
}

#[test]
fn every_byte_of_a_segment_has_a_disk_block() {
    let directory = TempDir::new().unwrap();
    drop(Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap());
    let segment = directory.path().join("0000000000000001.wal");
    assert_eq!(fs::metadata(&segment).unwrap().len(), 16 << 10);
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        assert!(fs::metadata(&segment).unwrap().blocks() * 512 >= 16 << 10);
    }
}

/// The log stays in the directory that was opened, even if another directory gets its path.
#[test]
#[cfg(target_os = "linux")]
fn a_log_stays_in_a_directory_that_is_moved() {
    let parent = TempDir::new().unwrap();
    let [path, moved] = ["data", "moved"].map(|name| parent.path().join(name));
    let mut wal =
        Wal::create(Arc::new(FileDisk::open(&path, true).unwrap()), CONFIG, IDENTITY, None).unwrap();
    fs::rename(&path, &moved).unwrap();
    fs::create_dir(&path).unwrap();
    for index in 1..=200 {
        wal.append(&append_of(index, 300)).unwrap();
        wal.sync().unwrap();
        run_jobs(&mut wal);
    }
    drop(wal);
    assert_eq!(fs::read_dir(&path).unwrap().count(), 0, "nothing is written to another directory");
    let recovery = Recovery::scan(Arc::new(FileDisk::open(&moved, false).unwrap())).unwrap();
    assert_eq!(recovery.last(), id(1, 200));
}

#[test]
#[cfg(unix)]
fn a_removed_log_acknowledges_no_write() {
    let directory = TempDir::new().unwrap();
    let mut wal = Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap();
    wal.append(&append_of(1, 10)).unwrap();
    wal.sync().unwrap();
    fs::remove_file(directory.path().join("0000000000000001.wal")).unwrap();
    wal.append(&append_of(2, 10)).unwrap();
    let Err(WalError::Io { action: "sync", source, .. }) = wal.sync() else {
        panic!("the write was acknowledged")
    };
    assert!(source.to_string().contains("removed"), "{source}");
    assert!(wal.is_poisoned());
}

#[cfg(unix)]
mod modes {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    fn modes(directory: &Path) -> Vec<u32> {
        fs::read_dir(directory).unwrap().map(|entry| mode(&entry.unwrap().path())).collect()
    }

    #[test]
    fn only_the_owner_has_access() {
        let parent = TempDir::new().unwrap();
        let path = parent.path().join("above/data");
        let disk = || FileDisk::open(&path, true).unwrap();
        drop(Wal::create(Arc::new(disk()), CONFIG, IDENTITY, None).unwrap());
        assert_eq!((mode(path.parent().unwrap()), mode(&path)), (0o700, 0o700));
        assert_eq!(modes(&path), [0o600; 2]);
        // Set the looser permissions that earlier versions used. Opening the directory must tighten them.
        set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        for name in ["lock", "0000000000000001.wal"] {
            set_permissions(path.join(name), Permissions::from_mode(0o644)).unwrap();
        }
        assert_eq!(disk().warning(), None);
        assert_eq!((mode(&path), modes(&path)), (0o700, vec![0o600; 2]));
    }

    #[test]
    fn a_directory_with_other_files_keeps_its_mode() {
        let directory = TempDir::new().unwrap();
        let path = directory.path();
        drop(Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap());
        fs::write(path.join("notes.txt"), "for all").unwrap();
        set_permissions(path.join("notes.txt"), Permissions::from_mode(0o644)).unwrap();
        set_permissions(path.join("lock"), Permissions::from_mode(0o666)).unwrap();
        for (before, is_warned_of) in [(0o755, false), (0o777, true), (0o1777, false)] {
            set_permissions(path, Permissions::from_mode(before)).unwrap();
            let disk = FileDisk::open(path, true).unwrap();
            assert_eq!(disk.warning().is_some(), is_warned_of, "{before:o}: {:?}", disk.warning());
            assert_eq!(mode(path), before);
        }
        assert_eq!((mode(&path.join("notes.txt")), mode(&path.join("lock"))), (0o644, 0o600));
    }
}

/// A sparse copy of a data directory leaves holes in the segments. They must be filled when the log is
/// opened, because writing to a hole fails once the disk is full.
#[test]
#[cfg(target_os = "linux")]
fn holes_are_filled_when_the_log_is_opened() {
    use std::os::unix::fs::MetadataExt;

    let directory = TempDir::new().unwrap();
    let segments = || names(&directory).into_iter().filter(|name| name.ends_with(".wal"));
    let mut wal = Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap();
    wal.append(&append_of(1, 10)).unwrap();
    wal.next_spare_job().unwrap().run().unwrap();
    drop(wal);
    for name in segments() {
        let path = directory.path().join(name);
        let content = fs::read(&path).unwrap();
        let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        fs::write(&path, &content[..end]).unwrap();
        fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(content.len() as u64).unwrap();
    }
    let mut wal = Recovery::scan(open(&directory).unwrap()).unwrap().into_wal(CONFIG).unwrap();
    wal.next_spare_job().unwrap().run().unwrap();
    assert_eq!(segments().count(), 2);
    for name in segments() {
        let metadata = fs::metadata(directory.path().join(name)).unwrap();
        assert_eq!(metadata.blocks() * 512, metadata.len());
    }
}

/// Another tool has truncated a segment. The log can be opened only if that segment was a spare.
#[test]
fn a_truncated_spare_is_not_corruption() {
    // Number of records, whether the log was closed, and the size of a record that is added after reopening.
    for (count, closed, then) in
        [(1, false, None), (1, true, None), (25, true, None), (25, true, Some(9_000))]
    {
        let directory = TempDir::new().unwrap();
        let segment = directory.path().join("0000000000000002.wal");
        let mut wal = Wal::create(open(&directory).unwrap(), CONFIG, IDENTITY, None).unwrap();
        for index in 1..=count {
            wal.append(&append_of(index, 300)).unwrap();
        }
        run_jobs(&mut wal);
        if closed {
            wal.close().unwrap();
        } else {
            drop(wal);
        }
        if let Some(bytes) = then {
            let mut wal = Recovery::scan(open(&directory).unwrap()).unwrap().into_wal(CONFIG).unwrap();
            wal.append(&append_of(count + 1, bytes)).unwrap();
            wal.sync().unwrap();
        }
        fs::write(&segment, "").unwrap();
        let scanned = Recovery::scan(open(&directory).unwrap());
        if then.is_some() {
            assert!(matches!(scanned, Err(WalError::WrongLength { found: 0, .. })), "{count} {closed}");
            continue;
        }
        let mut wal = scanned.unwrap().into_wal(CONFIG).unwrap();
        for index in count + 1..=90 {
            wal.append(&append_of(index, 300)).unwrap();
        }
        drop(wal);
        assert_eq!(Recovery::scan(open(&directory).unwrap()).unwrap().last(), id(1, 90));
    }
}
