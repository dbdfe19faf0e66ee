//! Opening and closing: repeated, on corrupt, read-only, unfinished or other directories, and with backups. A
//! directory that cannot be opened is refused with a reason and not changed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::support::{
    NEW_STORE_INDEX, Random, SMALL_SEGMENT_BYTES, backup_of, directory_bytes, directory_on_disk,
    in_own_process, now, quick_and_long, retry_while_locked, small_builder, wait_until,
};
use spinney::backup::{BackupInfo, RESTORE_INDEX_JUMP};
use spinney::error::WalError;
use spinney::{Error, Event, Store};

fn open(path: &Path) -> Result<Store, Error> {
    retry_while_locked(|| small_builder().dir(path).open())
}

fn verify(path: &Path) -> Result<BackupInfo, Error> {
    retry_while_locked(|| Store::verify(path))
}

/// Returns all files in a directory with their content, except for the lock file.
fn content(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = path.read_dir().unwrap().map(|entry| entry.unwrap().path());
    files
        .filter(|file| !file.ends_with("lock"))
        .map(|file| (file.clone(), fs::read(&file).unwrap()))
        .collect()
}

fn put_back(content: &BTreeMap<PathBuf, Vec<u8>>) {
    content.iter().for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
}

/// Creates a directory with a snapshot and several log segments after it.
fn fill(path: &Path) -> Store {
    let builder = small_builder().log_bytes(16 * u64::from(SMALL_SEGMENT_BYTES)).dir(path);
    let store = retry_while_locked(|| builder.clone().open()).unwrap();
    for n in 0..60 {
        store.set(format!("/before/{n}"), [b'x'; 1000]).unwrap();
    }
    store.snapshot().unwrap();
    for n in 0..150 {
        store.set(format!("/after/{n}"), [b'y'; 1000]).unwrap();
    }
    store
}

/// Checks that the directory can neither be opened nor verified, that the error is `expected` and names
/// `file`, and that nothing is changed, not even an unfinished file.
fn assert_refused(path: &Path, file: &str, expected: impl Fn(&WalError) -> bool) {
    let unfinished = path.join("00000000000000ff.snap.tmp");
    fs::write(&unfinished, "half").unwrap();
    let before = content(path);
    for error in [open(path).map(drop).unwrap_err(), verify(path).map(drop).unwrap_err()] {
        let Error::Log(reason) = &error else { panic!("{error:?}") };
        assert!(expected(reason), "{error:?}");
        assert!(error.to_string().contains(file), "{error} does not name {file}");
    }
    assert!(content(path) == before, "the directory was changed");
    fs::remove_file(unfinished).unwrap();
}

fn file_with(path: &Path, extension: &str) -> PathBuf {
    let mut files: Vec<_> = content(path).into_keys().collect();
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    files.into_iter().next().unwrap()
}

fn name(file: &Path) -> &str {
    file.file_name().unwrap().to_str().unwrap()
}

#[test]
fn a_directory_has_one_handle() {
    let directory = directory_on_disk();
    let store = open(directory.path()).unwrap();
    let second = small_builder().dir(directory.path()).open().map(drop).unwrap_err();
    assert!(matches!(&second, Error::Log(WalError::InUse { .. })) && second.is_retryable(), "{second:?}");
    assert!(matches!(Store::verify(directory.path()), Err(Error::Log(WalError::InUse { .. }))));
    assert!(matches!(
        Store::restore(&backup_of(&store)[..], directory.path()),
        Err(Error::Log(WalError::InUse { .. }))
    ));
    store.set("/a", 1).unwrap();
    let clone = store.clone();
    drop(store);
    assert!(small_builder().dir(directory.path()).open().is_err(), "a clone is a handle, too");
    drop(clone);
    assert_eq!(open(directory.path()).unwrap().get("/a").unwrap().parse(), Some(1));
}

/// Runs in a process of its own, so that it can count threads.
fn repeated_opening_leaks_nothing(count: u64) {
    if !in_own_process() {
        return;
    }
    let directory = directory_on_disk();
    for n in 0..count {
        let store = open(directory.path()).unwrap();
        assert_eq!(store.get("/n").ok().and_then(|node| node.parse()), (n > 0).then(|| n - 1));
        store.set("/n", n).unwrap();
        assert_eq!(store.index().get(), NEW_STORE_INDEX + n + 1);
    }
    assert!(
        directory_bytes(directory.path()) <= 10 * u64::from(SMALL_SEGMENT_BYTES),
        "{}",
        directory_bytes(directory.path())
    );

    #[cfg(target_os = "linux")]
    {
        // The operating system removes a joined thread with a small delay.
        wait_until("the end of all threads", || crate::support::store_threads().is_empty());
        let open_files = Path::new("/proc/self/fd").read_dir().unwrap().count();
        assert!(open_files < 50, "{open_files}");
    }
}

quick_and_long!(repeated_opening_leaks_nothing, 30, 1_000);

#[test]
fn dropping_ends_a_thousand_watches_quickly() {
    let directory = directory_on_disk();
    let store = open(directory.path()).unwrap();
    let watches: Vec<_> =
        (0..900).map(|n| store.watch(format!("/{}", n % 50)).buffer(1).start().unwrap()).collect();
    let subscribe =
        |n| store.watch(format!("/{}", n % 50)).buffer(1).start().unwrap().on_event(|_| {}).unwrap();
    let subscriptions: Vec<_> = (0..100).map(subscribe).collect();
    for n in 0..500 {
        drop(store.put(format!("/{}", n % 50)).value([0; 500]).submit());
    }
    let started = now();
    drop(store);
    let dropped = started.elapsed();
    println!("dropped in {} ms", dropped.as_millis());
    assert!(dropped < Duration::from_secs(10), "{dropped:?}");
    assert!(watches.iter().all(|watch| watch.iter().count() < 100), "the watches end");
    wait_until("the end of all callbacks", || {
        subscriptions.iter().all(|subscription| subscription.is_finished())
    });
    assert_eq!(
        open(directory.path()).unwrap().index().get(),
        NEW_STORE_INDEX + 500,
        "submitted writes are completed"
    );
}

#[test]
fn a_directory_with_other_files_is_refused() {
    let directory = directory_on_disk();
    fs::write(directory.path().join("notes.txt"), "text").unwrap();
    assert_refused(directory.path(), "notes.txt", |error| matches!(error, WalError::NotOurs { .. }));
    assert!(!directory.path().join("lock").exists());
    let file = directory.path().join("notes.txt");
    let error = open(&file).unwrap_err();
    assert!(matches!(error, Error::Log(_)) && format!("{error:#}").contains("not a directory"), "{error:#}");
    let missing = directory.path().join("missing");
    assert!(verify(&missing).is_err() && !missing.exists(), "verifying creates nothing");
}

#[test]
fn a_newer_format_is_refused() {
    let directory = directory_on_disk();
    drop(fill(directory.path()));
    let pristine = content(directory.path());
    for (extension, places) in [("wal", &[8, 2048 + 8][..]), ("snap", &[8])] {
        let file = file_with(directory.path(), extension);
        let mut bytes = fs::read(&file).unwrap();
        // Find both copies of a segment's header.
        let magic: [u8; 8] = bytes[..8].try_into().unwrap();
        let copies = bytes.windows(8).take(8192).enumerate().filter(|(_, window)| *window == magic);
        let copies: Vec<_> = copies.map(|(at, _)| at + 8).collect();
        assert_eq!(copies.len(), places.len());
        copies.into_iter().for_each(|at| bytes[at] = 9);
        fs::write(&file, bytes).unwrap();
        assert_refused(
            directory.path(),
            name(&file),
            |error| matches!(error, WalError::UnknownVersion { found: 9, known, .. } if *known < 9),
        );
        put_back(&pristine);
    }
    open(directory.path()).unwrap();
}

#[test]
fn truncated_and_missing_files_are_refused() {
    let directory = directory_on_disk();
    drop(fill(directory.path()));
    let pristine = content(directory.path());
    // Without the lag of its clock, a store loses no data.
    for (file, bytes) in pristine.iter().filter(|(file, _)| name(file) != "clock-lag") {
        // An empty segment may be truncated: no data is lost, and the directory can be opened.
        let has_records = !name(file).ends_with(".wal") || bytes[4096..].iter().any(|byte| *byte != 0);
        for length in
            [0, 1, 64, 5000, bytes.len() / 2, bytes.len() - 1].into_iter().skip(usize::from(!has_records))
        {
            fs::write(file, &bytes[..length.min(bytes.len() - 1)]).unwrap();
            assert_refused(directory.path(), name(file), |_| true);
        }
        put_back(&pristine);
    }
    let segments: Vec<_> = pristine.keys().filter(|file| name(file).ends_with(".wal")).collect();
    for missing in &segments[..segments.len() - 2] {
        fs::remove_file(missing).unwrap();
        assert_refused(directory.path(), "", |_| true);
        put_back(&pristine);
    }
    let snapshot = file_with(directory.path(), "snap");
    fs::remove_file(&snapshot).unwrap();
    assert_refused(
        directory.path(),
        directory.path().to_str().unwrap(),
        |error| matches!(error, WalError::Damaged { what, .. } if what.contains("snapshot")),
    );
    put_back(&pristine);
    open(directory.path()).unwrap();
}

fn a_flipped_bit_is_detected_or_harmless(flips: usize) {
    let directory = directory_on_disk();
    let before = {
        let store = fill(directory.path());
        store.view()
    };
    let pristine = content(directory.path());
    let mut random = Random::new(1);
    let mut refused = 0;
    for (file, bytes) in &pristine {
        for _ in 0..flips {
            let at = random.below(bytes.len() as u64) as usize;
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << random.below(8);
            fs::write(file, &flipped).unwrap();
            match verify(directory.path()) {
                // The bit is in unused space or in one of two header copies.
                Ok(_) => {
                    let store = open(directory.path()).unwrap();
                    assert!(before.diff(&store.view()).is_empty(), "{} {at}", file.display());
                    drop(store);
                    fs::read_dir(directory.path())
                        .unwrap()
                        .for_each(|entry| fs::remove_file(entry.unwrap().path()).unwrap());
                }
                Err(_) => {
                    assert_refused(directory.path(), name(file), |error| {
                        matches!(error, WalError::Damaged { offset, .. } if *offset <= at as u64)
                            || matches!(
                                error,
                                WalError::NotAFileOfOurs { .. } | WalError::UnknownVersion { .. }
                            )
                    });
                    refused += 1;
                }
            }
            put_back(&pristine);
        }
    }
    assert!(refused > 2 * flips, "{refused}");
}

quick_and_long!(a_flipped_bit_is_detected_or_harmless, 3, 60);

/// Closing a store adds an end marker. So corruption of the last write is not mistaken for a torn write.
#[test]
fn corruption_of_the_last_write_before_closing_is_detected() {
    let directory = directory_on_disk();
    let store = open(directory.path()).unwrap();
    store.set("/first", "1").unwrap();
    store.set("/last", "the very last one").unwrap();
    drop(store);
    let file = file_with(directory.path(), "wal");
    let mut bytes = fs::read(&file).unwrap();
    let last = bytes.windows(17).position(|window| window == b"the very last one").unwrap();
    bytes[last] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert_refused(
        directory.path(),
        name(&file),
        |error| matches!(error, WalError::Damaged { offset, .. } if *offset < last as u64),
    );
}

/// Directory on a read-only file system. It is unmounted on drop.
struct ReadOnly(PathBuf);

impl ReadOnly {
    /// Mounts the directory read-only. Returns `None` if this is not permitted.
    fn mounted(path: &Path) -> Option<Self> {
        let mount = |options: &[&str]| {
            let output = Command::new("mount").args(options).arg(path).output();
            output.is_ok_and(|output| output.status.success())
        };
        let mounted = mount(&["--bind", path.to_str()?]).then(|| Self(path.to_owned()))?;
        mount(&["-o", "remount,ro,bind"]).then_some(mounted)
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        // Lazily: a process that another test starts may have a file of this directory for a moment.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn a_read_only_directory_can_be_verified_but_not_opened() {
    let directory = directory_on_disk();
    drop(fill(directory.path()));
    let Some(mounted) = ReadOnly::mounted(directory.path()) else {
        println!("skipped: mounting is not permitted here");
        return;
    };
    let error = open(&mounted.0).map(drop).unwrap_err();
    assert!(
        matches!(&error, Error::Log(WalError::Io { .. })) && error.to_string().contains("lock"),
        "{error:?}"
    );
    assert_eq!(verify(&mounted.0).unwrap().files, 210);
    drop(mounted);
    open(directory.path()).unwrap();
}

#[test]
fn verifying_changes_nothing() {
    let directory = directory_on_disk();
    let store = fill(directory.path());
    let index = store.index();
    drop(store);
    let unfinished = directory.path().join("0000000000000099.snap.tmp");
    fs::write(&unfinished, "half").unwrap();
    let before = content(directory.path());
    let verified = verify(directory.path()).unwrap();
    assert_eq!((verified.index, verified.files), (index, 210));
    assert!(content(directory.path()) == before);
    open(directory.path()).unwrap();
    assert!(!unfinished.exists(), "opening removes unfinished files");
}

fn a_backup_is_consistent_during_writes(backups: usize) {
    let directory = directory_on_disk();
    let store = open(&directory.path().join("data")).unwrap();
    store.txn().set("/from", 1000).set("/to", 0).commit().unwrap();
    let done = AtomicBool::new(false);
    let backups: Vec<_> = thread::scope(|scope| {
        scope.spawn(|| {
            for n in 1.. {
                store
                    .txn()
                    .set("/from", 1000 - n % 1000)
                    .set("/to", n % 1000)
                    .set(format!("/n/{}", n % 100), [b'x'; 500])
                    .commit()
                    .unwrap();
                if done.load(Ordering::SeqCst) {
                    return;
                }
            }
        });
        let backups = (0..backups).map(|_| {
            let mut backup = Vec::new();
            let before = store.index();
            let info = store.backup(&mut backup).unwrap();
            assert!(info.index >= before);
            thread::sleep(Duration::from_millis(3));
            (info, backup)
        });
        let backups = backups.collect();
        done.store(true, Ordering::SeqCst);
        backups
    });
    for (n, (info, backup)) in backups.iter().enumerate() {
        let path = directory.path().join(n.to_string());
        assert_eq!(&Store::verify_backup(&backup[..]).unwrap(), info);
        let restored = Store::restore(&backup[..], &path).unwrap();
        assert!(restored.index.get() >= info.index.get() + RESTORE_INDEX_JUMP);
        assert_ne!(restored.cluster, info.cluster);
        let store = open(&path).unwrap();
        let number = |key| store.get(key).unwrap().parse::<u64>().unwrap();
        assert_eq!(number("/from") + number("/to"), 1000);
        assert_eq!((store.status().files, store.index()), (info.files, restored.index));
    }
}

quick_and_long!(a_backup_is_consistent_during_writes, 4, 20);

#[test]
fn truncated_and_corrupt_backups_are_refused() {
    let store = Store::builder().history(5).open().unwrap();
    for n in 0..10 {
        store.set(format!("/{n}"), n).unwrap();
    }
    let backup = backup_of(&store);
    for length in 0..backup.len() {
        let error = Store::verify_backup(&backup[..length]).unwrap_err();
        assert!(matches!(error, Error::Log(_) | Error::Backup { .. }), "{error:?}");
    }
    let directory = directory_on_disk();
    let path = directory.path().join("restored");
    for at in 0..backup.len() {
        let mut flipped = backup.clone();
        flipped[at] ^= 1 << (at % 8);
        let error = Store::verify_backup(&flipped[..]).unwrap_err();
        assert!(matches!(error, Error::Log(_) | Error::Backup { .. }), "{error:?} at {at}");
        assert!(
            Store::restore(&flipped[..], &path).is_err() && !path.exists(),
            "the whole backup is checked first"
        );
    }
    Store::restore(&backup[..], &path).unwrap();
}

#[test]
fn a_failing_writer_fails_only_the_backup() {
    struct Full(usize);
    impl std::io::Write for Full {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 = self.0.checked_sub(bytes.len()).ok_or(std::io::ErrorKind::StorageFull)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let store = Store::in_memory();
    store.set("/a", [0; 10_000]).unwrap();
    for capacity in [0, 10, 100, 5000] {
        let error = store.backup(Full(capacity)).unwrap_err();
        assert!(matches!(&error, Error::Backup { source: Some(_), .. }), "{error:?}");
    }
    store.set("/a", 1).unwrap();
}

#[test]
fn a_watch_that_resumes_after_a_restore_gets_a_resync() {
    let directory = directory_on_disk();
    let store = Store::in_memory();
    for n in 0..50 {
        store.set("/a", n).unwrap();
    }
    let backup = backup_of(&store);
    // This write is not in the backup.
    store.set("/a", "lost").unwrap();
    let seen = store.index();
    Store::restore(&backup[..], directory.path().join("r")).unwrap();
    let restored = open(&directory.path().join("r")).unwrap();
    assert!(restored.index() > seen, "the index is greater than all indexes that were seen");
    let watch = restored.watch("/").recursive().since(seen.next()).start().unwrap();
    match watch.recv_timeout(Duration::from_secs(20)).unwrap() {
        Event::Resync(resync) => {
            assert_eq!((resync.index, resync.missed_from), (restored.index(), seen.next()));
            assert_eq!(resync.node.as_ref().unwrap().children().next().unwrap().parse(), Some(49));
        }
        other => panic!("{other:?}"),
    }
    let next = restored.set("/a", "next").unwrap();
    assert_eq!(next.index(), restored.index());
    assert_eq!(watch.recv_timeout(Duration::from_secs(20)).unwrap(), Event::Change(next));
    drop(restored);
    let again = open(&directory.path().join("r")).unwrap();
    assert_eq!(again.get("/a").unwrap().text(), Some("next"));
}

#[test]
fn restoring_needs_an_empty_directory() {
    let directory = directory_on_disk();
    let backup = backup_of(&Store::in_memory());
    let used = directory.path().join("used");
    drop(fill(&used));
    let before = content(&used);
    let error = Store::restore(&backup[..], &used).unwrap_err();
    assert!(error.to_string().contains("holds a store already"), "{error}");
    assert!(content(&used) == before);
    let other = directory.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("notes.txt"), "text").unwrap();
    assert!(matches!(Store::restore(&backup[..], &other), Err(Error::Log(WalError::NotOurs { .. }))));
    assert_eq!(content(&other).len(), 1);
    let empty = directory.path().join("empty");
    fs::create_dir(&empty).unwrap();
    Store::restore(&backup[..], &empty).unwrap();
    open(&empty).unwrap();
}

/// A restore creates the log last. Without it, the directory is not mistaken for an empty store.
#[test]
fn an_interrupted_restore_is_refused_until_it_is_retried() {
    let directory = directory_on_disk();
    let store = Store::in_memory();
    store.set("/a", 1).unwrap();
    let backup = backup_of(&store);
    let path = directory.path().join("r");
    Store::restore(&backup[..], &path).unwrap();
    let segment = file_with(&path, "wal");
    fs::remove_file(segment).unwrap();
    let error = open(&path).map(drop).unwrap_err();
    assert!(error.to_string().contains("repeat the interrupted restore"), "{error}");
    assert!(verify(&path).is_err());
    Store::restore(&backup[..], &path).unwrap();
    assert_eq!(open(&path).unwrap().get("/a").unwrap().parse(), Some(1));
}

fn options_can_change_between_openings(rounds: usize) {
    let directory = directory_on_disk();
    let mut expected = BTreeMap::new();
    let mut random = Random::new(5);
    for round in 0..rounds {
        let segment = SMALL_SEGMENT_BYTES << random.below(5);
        let builder = small_builder()
            .segment_bytes(segment)
            .log_bytes(u64::from(segment))
            .history(random.below(100) as usize);
        let builder = builder.dir(directory.path());
        let store = retry_while_locked(|| builder.clone().open()).unwrap();
        for n in 0..random.below(40) {
            let key = format!("/{}", random.below(30));
            let value = vec![b'0' + (n % 10) as u8; random.below(20_000) as usize];
            store.set(&key, &value).unwrap();
            expected.insert(key, value);
        }
        for (key, value) in &expected {
            assert_eq!(store.get(key).unwrap().value(), value, "round {round}");
        }
    }
}

quick_and_long!(options_can_change_between_openings, 12, 60);

/// A callback drops the last handle on the store's own thread. Later submitted writes are still written, and
/// durable when they return.
fn the_last_handle_can_be_dropped_while_writes_wait(rounds: usize) {
    for _ in 0..rounds {
        let directory = directory_on_disk();
        let store = open(directory.path()).unwrap();
        let (sender, receiver) = crossbeam_channel::bounded::<()>(0);
        let last = store.clone();
        store.put("/first").submit().on_done(move |_| {
            let _ = receiver.recv_timeout(Duration::from_secs(1));
            drop(last);
        });
        let writes: Vec<_> =
            (0..300).map(|n| store.put(format!("/n/{n}")).value([0; 1500]).submit()).collect();
        drop(sender);
        drop(store);
        writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
        assert_eq!(open(directory.path()).unwrap().index().get(), NEW_STORE_INDEX + 301);
    }
}

quick_and_long!(the_last_handle_can_be_dropped_while_writes_wait, 3, 20);

#[test]
fn a_subscription_can_hold_the_last_handle() {
    let directory = directory_on_disk();
    let store = Arc::new(open(directory.path()).unwrap());
    let inner = (*store).clone();
    let subscription = store.watch("/a").start().unwrap().on_event(move |_| drop(inner.set("/b", 1)));
    store.set("/a", 1).unwrap();
    wait_until("the callback's write", || store.get("/b").is_ok());
    drop(store);
    assert!(
        small_builder().dir(directory.path()).open().is_err(),
        "the callback's handle keeps the store open"
    );
    drop(subscription.unwrap());
    assert!(open(directory.path()).is_ok());
}
