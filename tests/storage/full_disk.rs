//! Full disks and log limits: writes that need space are refused with a retryable error, deletes still work,
//! and space is freed without an operator.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::small_file_system::SmallFileSystem;
use crate::support::{
    SMALL_SEGMENT_BYTES, backup_of, directory_bytes, directory_on_disk, quick_and_long, retry_while_locked,
    run_seeds_in_parallel, small_builder, wait_until,
};
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads};
use spinney::internals::open_on;
use spinney::internals::wal::{Disk, Region, SimulatedDisk, Sink, Source};
use spinney::{Action, Error, Store};

const SEGMENT_BYTES: u64 = SMALL_SEGMENT_BYTES as u64;

/// Snapshots contain the history, so a long one makes them large even for a small tree.
const HISTORY: usize = 10;

/// Space that is left when no further segment fits: enough for a second snapshot.
const REMAINING_SPACE: u64 = 60_000;

fn open(disk: &SimulatedDisk) -> Store {
    open_on(Arc::new(disk.clone()), small_builder().history(HISTORY)).unwrap()
}

fn is_full(error: &Error) -> bool {
    assert!(error.is_retryable(), "{error:?}");
    matches!(error, Error::NoSpace { .. })
}

/// Sets `/n/0`, `/n/1` and so on until there is no space. Returns the number of keys.
///
/// The next write may succeed: the refusal starts a snapshot, which can free a segment.
fn fill(store: &Store) -> u64 {
    fill_until_refused(store).0
}

/// Does the same as [`fill`], and returns the refusal, too.
fn fill_until_refused(store: &Store) -> (u64, Error) {
    for n in 0..100_000 {
        if let Err(error) = store.set(format!("/n/{n}"), [b'x'; 1000]) {
            assert!(is_full(&error), "{error:?}");
            return (n, error);
        }
    }
    panic!("the disk is never full");
}

/// Sets `/again` until the write succeeds. Space is freed in the background, so the first attempt may fail.
fn until_writable(store: &Store) {
    wait_until("space for a write", || match store.set("/again", [b'y'; 1000]) {
        Ok(_) => true,
        Err(error) => !is_full(&error),
    });
}

/// Fills a store, checks that it still works, and that it recovers. `bytes` returns the used disk space.
fn fill_and_recover(store: &Store, bytes: impl Fn() -> u64) -> u64 {
    let created = store.put("/short").value("1").ttl(Duration::from_millis(1000)).send().unwrap();
    let watch = store.watch("/short").since(created.index().next()).start().unwrap();
    let count = fill(store);
    assert!(count > 100, "{count}");
    let taken = bytes();

    // Reads, deletes and expiry still work on a full disk.
    assert_eq!(store.get(format!("/n/{}", count - 1)).unwrap().value().len(), 1000);
    assert!(store.get(format!("/n/{count}")).is_err(), "a refused write is not applied");
    let submitted: Vec<_> =
        (0..20).map(|n| store.put(format!("/more/{n}")).value([0; 2000]).submit()).collect();
    for write in submitted {
        if let Err(error) = write.wait() {
            assert!(is_full(&error), "{error:?}");
        }
    }
    for n in 0..10 {
        store.delete(format!("/n/{n}")).unwrap();
    }
    let expired = watch.recv_timeout(Duration::from_secs(20)).unwrap();
    assert_eq!(expired.change().unwrap().action, Action::Expire);
    for problem in store.status().problems {
        assert!(!problem.contains("nothing can be written"), "{problem}");
    }

    // A smaller tree has a smaller snapshot, so the log can shrink.
    store.remove("/n").recursive().send().unwrap();
    until_writable(store);
    for _ in 0..300 {
        until_writable(store);
    }
    // A snapshot may be under way, beside the log that it will replace.
    wait_until("less space than before", || bytes() <= taken);
    wait_until("no more problems", || {
        until_writable(store);
        store.status().problems.is_empty()
    });
    count
}

#[test]
fn a_full_disk_refuses_writes_and_recovers() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(12 * SEGMENT_BYTES + REMAINING_SPACE));
    let store = open(&disk);
    fill_and_recover(&store, || bytes_on(&disk));
    drop(store);
    let store = open(&disk);
    assert!(store.get("/n").is_err() && store.get("/again").is_ok(), "reopening recovers this state");
}

#[test]
fn deletes_free_space_although_the_history_keeps_the_deleted_values() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(12 * SEGMENT_BYTES + REMAINING_SPACE));
    let store = open_on(Arc::new(disk.clone()), small_builder().history(10_000)).unwrap();
    fill_and_recover(&store, || bytes_on(&disk));
    drop(store);
    let store = open(&disk);
    assert!(store.get("/n").is_err() && store.get("/again").is_ok(), "reopening recovers this state");
}

#[cfg(target_os = "linux")]
#[test]
fn a_store_on_a_full_disk_is_idle_between_writes() {
    if !in_own_process() {
        return;
    }
    // The first field is the CPU time of the thread, in nanoseconds.
    let time_of = |(id, _): (u32, String)| {
        // The thread that prints a notice may have exited meanwhile.
        let fields = std::fs::read_to_string(format!("/proc/self/task/{id}/schedstat")).ok()?;
        Some(Duration::from_nanos(fields.split(' ').next().unwrap().parse().unwrap()))
    };
    let used = || store_threads().into_iter().filter_map(time_of).sum::<Duration>();
    let disk = SimulatedDisk::new();
    let store = open(&disk);
    disk.set_capacity(Some(0));
    fill(&store);
    let before = used();
    // Each refusal starts one attempt to get space.
    for _ in 0..5 {
        assert!(is_full(&store.set("/more", [b'x'; 1000]).unwrap_err()));
        std::thread::sleep(Duration::from_millis(100));
    }
    let meanwhile = used().saturating_sub(before);
    assert!(meanwhile < Duration::from_millis(100), "{meanwhile:?} of processor time in half a second");
}

#[test]
fn a_store_notices_free_space_without_a_write() {
    let disk = SimulatedDisk::new();
    let store = open(&disk);
    disk.set_capacity(Some(0));
    fill(&store);
    wait_until("the store reports its disk", || !store.status().problems.is_empty());

    disk.set_capacity(None);
    wait_until("no more problems", || store.status().problems.is_empty());
    store.set("/again", [b'y'; 1000]).unwrap();
}

fn new_capacity_is_used_without_reopening(seeds: u64) {
    run_seeds_in_parallel(0..seeds, |seed| {
        let disk = SimulatedDisk::new();
        disk.set_capacity(Some((6 + seed % 5) * SEGMENT_BYTES + seed * 1777));
        let store = open(&disk);
        let count = fill(&store);
        let index = store.index();
        disk.set_capacity(None);
        until_writable(&store);
        for n in 0..count {
            // A snapshot that failed for lack of space is retried later. Until then, the log may be at its
            // limit.
            wait_until("space for more", || store.set(format!("/more/{n}"), [b'z'; 1000]).is_ok());
        }
        drop(store);
        let store = open(&disk.power_loss(seed));
        assert!(store.index() > index);
        assert_eq!(store.list("/n").unwrap().len() as u64, count, "nothing acknowledged is lost");
        assert_eq!(store.list("/more").unwrap().len() as u64, count);
    });
}

quick_and_long!(new_capacity_is_used_without_reopening, 2, 20);

fn a_store_on_a_full_disk_can_be_read_and_backed_up(seeds: u64) {
    let refused = AtomicU64::new(0);
    run_seeds_in_parallel(0..seeds, |seed| {
        let disk = SimulatedDisk::new();
        disk.set_capacity(Some((4 + seed % 3) * SEGMENT_BYTES));
        let store = open(&disk);
        let count = fill(&store);
        // Deletes use up the reserved space, too.
        let value = "x".repeat(600);
        let failing_delete = || store.remove("/n/0").if_value(&value).send().unwrap_err();
        wait_until("no space for deletes", || matches!(failing_delete(), Error::NoSpace { .. }));
        let index = store.index();
        drop(store);

        let disk = disk.power_loss(seed);
        disk.set_capacity(Some(0));
        let store = open(&disk);
        assert_eq!((store.index(), store.list("/n").unwrap().len() as u64), (index, count));
        Store::verify_backup(&backup_of(&store)[..]).unwrap();
        // A snapshot that was complete before the power loss frees space for this write.
        if let Err(error) = store.set("/again", "1") {
            assert!(is_full(&error) && !store.status().problems.is_empty());
            refused.fetch_add(1, Ordering::Relaxed);
        }

        disk.set_capacity(None);
        until_writable(&store);
        wait_until("no more problems", || {
            until_writable(&store);
            store.status().problems.is_empty()
        });
    });
    assert!(refused.into_inner() > 0, "the disk was never full");
}

quick_and_long!(a_store_on_a_full_disk_can_be_read_and_backed_up, 3, 20);

fn acknowledged_writes_on_a_full_disk_survive_power_loss(seeds: u64) {
    for seed in 0..seeds {
        let disk = SimulatedDisk::new();
        disk.set_capacity(Some((5 + seed % 7) * SEGMENT_BYTES));
        let store = open(&disk);
        let count = fill(&store);
        let deleted = (0..count).step_by(3).filter(|n| match store.delete(format!("/n/{n}")) {
            Ok(_) => true,
            Err(error) => !is_full(&error),
        });
        let deleted = deleted.count() as u64;
        assert!(deleted > 0);
        let image = disk.power_loss(seed);
        let (before, index) = (store.view(), store.index());
        drop(store);
        image.restart();
        let store = open(&image);
        assert_eq!(store.index(), index);
        assert!(before.diff(&store.view()).is_empty(), "seed {seed}");
    }
}

quick_and_long!(acknowledged_writes_on_a_full_disk_survive_power_loss, 3, 50);

/// The log size at which a snapshot is taken may be larger than the disk.
#[test]
fn a_disk_smaller_than_the_log_limit_stays_writable() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(6 * SEGMENT_BYTES + REMAINING_SPACE));
    let store =
        open_on(Arc::new(disk.clone()), small_builder().history(HISTORY).log_bytes(64 << 20)).unwrap();
    for _ in 0..600 {
        until_writable(&store);
    }
}

fn a_burst_of_tiny_writes_fits_the_log(sizes: usize) {
    let store = open(&SimulatedDisk::new());
    for bytes in 0..sizes {
        // A callback keeps the worker thread busy, so the writes have to wait.
        let (sender, receiver) = crossbeam_channel::bounded::<()>(0);
        store.set("/first", 1).unwrap();
        store.put("/first").submit().on_done(move |_| {
            let _ = receiver.recv_timeout(Duration::from_secs(1));
        });
        let writes: Vec<_> =
            (0..4000).map(|n| store.put(format!("/{}", n % 10)).value(vec![b'x'; bytes]).submit()).collect();
        drop(sender);
        for write in writes {
            write.wait().unwrap();
        }
    }
}

quick_and_long!(a_burst_of_tiny_writes_fits_the_log, 2, 8);

fn bytes_on(disk: &SimulatedDisk) -> u64 {
    // Copy the disk, because files may be removed while this reads them.
    let disk = disk.copy();
    disk.names().unwrap().iter().map(|name| disk.content(name).len() as u64).sum()
}

#[test]
#[ignore = "long"]
fn the_log_stays_within_its_limit_and_shrinks() {
    let directory = directory_on_disk();
    let log_bytes = 4 * SEGMENT_BYTES;
    let builder = small_builder().history(HISTORY).edits(HISTORY);
    let store = builder.dir(directory.path()).log_bytes(log_bytes).open().unwrap();
    let mut most = 0;
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let store = &store;
            scope.spawn(move || {
                for n in 0..1500 {
                    store.set(format!("/{writer}/{}", n % 10), [b'x'; 1500]).unwrap();
                }
            });
        }
        for _ in 0..500 {
            most = most.max(directory_bytes(directory.path()));
            std::thread::sleep(Duration::from_millis(2));
        }
    });
    // Besides the log, there are two spare segments, one that is being created, and two snapshots of 60 KB.
    let log_limit = 4 * log_bytes + SEGMENT_BYTES;
    let limit = log_limit + 3 * SEGMENT_BYTES + 2 * 2 * SEGMENT_BYTES;
    assert!(most <= limit, "{most} of {limit}");
    wait_until("a shorter log without further writes", || {
        directory_bytes(directory.path()) <= log_bytes + 6 * SEGMENT_BYTES
    });
}

#[test]
#[ignore = "long"]
fn one_snapshot_frees_the_log_without_further_writes() {
    let directory = directory_on_disk();
    let builder = small_builder().history(HISTORY).edits(HISTORY);
    let store = builder.dir(directory.path()).log_bytes(32 * SEGMENT_BYTES).open().unwrap();
    for n in 0..1000 {
        store.set(format!("/{}", n % 10), [b'x'; 1500]).unwrap();
    }
    assert!(directory_bytes(directory.path()) > 20 * SEGMENT_BYTES);
    store.snapshot().unwrap();
    wait_until("a short log", || directory_bytes(directory.path()) <= 5 * SEGMENT_BYTES);
}

#[test]
fn snapshots_shrink_with_the_tree() {
    let directory = directory_on_disk();
    let builder = small_builder().history(HISTORY).edits(HISTORY);
    let store = builder.dir(directory.path()).log_bytes(16 * SEGMENT_BYTES).open().unwrap();
    for n in 0..500 {
        store.set(format!("/n/{n}"), [b'x'; 1500]).unwrap();
    }
    store.snapshot().unwrap();
    let snapshots = || -> Vec<u64> {
        let files = directory.path().read_dir().unwrap().map(|entry| entry.unwrap());
        let snapshots = files.filter(|file| file.path().extension().is_some_and(|name| name == "snap"));
        // A snapshot may be removed while this reads the directory.
        snapshots.filter_map(|file| Some(file.metadata().ok()?.len())).collect()
    };
    assert!(snapshots().iter().sum::<u64>() > 500 * 1500);
    store.remove("/n").recursive().send().unwrap();
    // History and edits contain the values until newer changes replace them.
    for n in 0..2 * HISTORY {
        store.set("/small", n).unwrap();
    }
    store.snapshot().unwrap();
    wait_until("the removal of the old snapshot", || snapshots().len() == 1);
    assert!(snapshots()[0] < 200_000, "{:?}", snapshots());
}

#[test]
fn a_failed_snapshot_is_reported_and_retried() {
    let disk = SimulatedDisk::new();
    let store =
        open_on(Arc::new(disk.clone()), small_builder().history(HISTORY).log_bytes(5 * SEGMENT_BYTES))
            .unwrap();
    for n in 0..250 {
        store.set(format!("/n/{n}"), [b'x'; 1000]).unwrap();
    }
    disk.set_capacity(Some(bytes_on(&disk) + 2 * SEGMENT_BYTES));
    let error = store.snapshot().unwrap_err();
    assert!(matches!(&error, Error::NotSaved { why } if why.contains("cannot allocate")), "{error:?}");
    assert!(
        disk.names().unwrap().iter().all(|name| !name.contains("snap")),
        "the unfinished file is removed"
    );
    let problems = store.status().problems;
    assert!(problems.iter().any(|what| what.contains("the last snapshot failed")), "{problems:?}");
    assert!(problems.iter().any(|what| what.contains("free about 1 MiB on this disk")), "{problems:?}");
    disk.set_capacity(None);
    wait_until("an automatic snapshot", || {
        until_writable(&store);
        store.status().log.unwrap().saved.get() > 0
    });
    assert!(store.status().problems.is_empty());
}

#[test]
fn a_store_warns_while_its_snapshot_lacks_the_edit_history() {
    let disk = SimulatedDisk::new();
    let store = open_on(Arc::new(disk.clone()), small_builder().log_bytes(64 << 20)).unwrap();
    for n in 0..500 {
        store.set("/page", format!("{n:1000}")).unwrap();
    }
    // There is space for spare segments and the key, but not for its history.
    disk.set_capacity(Some(bytes_on(&disk) + 4 * SEGMENT_BYTES));
    store.snapshot().unwrap();
    wait_until(
        "the status has the warning",
        || matches!(&store.status().warnings[..], [warning] if warning.starts_with("the edit history was dropped")),
    );
    #[cfg(feature = "testing")]
    wait_until("the health check passes", || spinney::internals::member::why_writes_fail(&store).is_none());

    // Do what the warning advises.
    disk.set_capacity(None);
    store.snapshot().unwrap();
    wait_until("the warning has ended", || store.status().warnings.is_empty());
    drop(store);
    assert_eq!(open(&disk).edits("/page").wait().unwrap().len(), 500);
}

#[test]
#[ignore = "long"]
fn an_early_snapshot_that_does_not_fit_is_skipped() {
    for (capacity, fits) in [(None, true), (Some(26 << 20), false)] {
        let disk = SimulatedDisk::new();
        disk.set_capacity(capacity);
        let open = || open_on(Arc::new(disk.clone()), Store::builder()).unwrap();
        let store = open();
        for n in 0..1_500 {
            store.set(format!("/pages/{}", n % 20), format!("{n:1000}")).unwrap();
        }
        for _ in 0..7_500 {
            store.put("/status").value([b'x'; 1000]).ttl(Duration::from_secs(3_600)).send().unwrap();
        }
        wait_until("no snapshot is being written", || !store.status().log.unwrap().is_saving);
        let status = store.status();
        assert!(status.problems.is_empty() && status.warnings.is_empty(), "{status:?}");
        assert_eq!(status.log.unwrap().saved.get() > 0, fits);

        drop(store);
        assert_eq!(open().edits("/pages").wait().unwrap().len(), 1_500);
    }
}

/// Disk on which files with some names cannot be created.
#[derive(Debug)]
struct RefusingDisk(SimulatedDisk, fn(&str) -> bool);

impl Disk for RefusingDisk {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        self.0.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        if self.1(name) { Err(io::ErrorKind::PermissionDenied.into()) } else { self.0.create(name) }
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        self.0.map(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.sync_directory()
    }
}

#[test]
fn a_log_that_cannot_shrink_stops_at_four_times_its_size() {
    let disk = SimulatedDisk::new();
    let refusing = RefusingDisk(disk.clone(), |name| name.contains(".snap"));
    let store = open_on(Arc::new(refusing), small_builder()).unwrap();
    let count = fill(&store);
    let full = store.set("/more", 1).unwrap_err().to_string();
    assert!(full.contains("cannot shrink") && full.contains(".snap"), "{full}");
    assert!(store.status().log.unwrap().bytes <= 5 * SEGMENT_BYTES);
    assert!(bytes_on(&disk) <= 8 * SEGMENT_BYTES);
    for n in 0..count {
        store.delete(format!("/n/{n}")).unwrap();
    }
    assert!(bytes_on(&disk) <= 8 * SEGMENT_BYTES, "deletes still work and need little space");
    drop(store);
    // The log shrinks on a disk that accepts snapshots.
    until_writable(&open(&disk));
}

/// The error names the real reason if a segment cannot be created, even if it is not a full disk.
#[test]
fn the_error_says_why_a_segment_cannot_be_created() {
    let refusing =
        RefusingDisk(SimulatedDisk::new(), |name| name > "0000000000000003" && name.contains(".wal"));
    let store = open_on(Arc::new(refusing), small_builder().log_bytes(1 << 20)).unwrap();
    let error = fill_until_refused(&store).1.to_string();
    assert!(error.contains("0000000000000003.wal") && error.contains("permission denied"), "{error}");
}

#[test]
fn a_full_file_system_refuses_writes_and_recovers() {
    let directory = directory_on_disk();
    let Some(mounted) = SmallFileSystem::mount(12 * SEGMENT_BYTES + REMAINING_SPACE, directory.path()) else {
        println!("skipped: mounting is not permitted here");
        return;
    };
    let path = mounted.path().join("data");
    let store = small_builder().history(HISTORY).dir(&path).open().unwrap();
    fill_and_recover(&store, || directory_bytes(&path));
    let before = store.view();
    drop(store);
    retry_while_locked(|| Store::verify(&path)).unwrap();
    let store = retry_while_locked(|| small_builder().history(HISTORY).dir(&path).open()).unwrap();
    assert!(before.diff(&store.view()).is_empty());
}
