//! Loading or writing a state needs hardly more memory than the state itself. These tests count the bytes that are
//! allocated. The benchmark group `peak` measures what the operating system sees.

use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use spinney::{Builder, Durability, Store};

use super::{HELD_BYTES, ONE_TEST_AT_A_TIME, PEAK_BYTES};

/// The buffers for a log segment, and for a chunk and a part of a snapshot.
const BUFFER_BYTES: usize = 1 << 20;

/// The bytes that some work has allocated.
#[derive(Debug)]
struct Usage {
    peak: usize,
    /// What the result of the work still holds.
    held: usize,
}

fn measure<T>(work: impl FnOnce() -> T) -> (T, Usage) {
    let before = HELD_BYTES.load(Relaxed);
    PEAK_BYTES.store(before, Relaxed);
    let result = work();
    let held = HELD_BYTES.load(Relaxed).saturating_sub(before);
    (result, Usage { peak: PEAK_BYTES.load(Relaxed) - before, held })
}

/// Asserts that `usage` stays near `state_bytes`, which must be large enough for a second copy to show.
#[track_caller]
fn assert_one_copy(usage: &Usage, state_bytes: usize) {
    assert!(state_bytes > 3 * BUFFER_BYTES / 2, "a state of only {state_bytes} bytes");
    assert!(usage.peak < state_bytes + state_bytes / 5 + BUFFER_BYTES, "{usage:?} for {state_bytes} bytes");
}

/// Configures a store that has small buffers, and takes no snapshot by itself.
fn builder(path: &Path) -> Builder {
    let builder = Store::builder().dir(path).durability(Durability::Process).log_bytes(u64::MAX);
    builder.segment_bytes(256 << 10).value_bytes(128 << 10).transaction_bytes(128 << 10)
}

/// Writes the keys `0..keys` below `/app`, many in each transaction.
fn write_keys(store: &Store, keys: usize, value_bytes: usize) {
    let value = vec![b'v'; value_bytes];
    for batch in Vec::from_iter(0..keys).chunks(50_000 / value_bytes) {
        batch
            .iter()
            .fold(store.txn(), |txn, key| txn.set(format!("/app/{key}"), &value[..]))
            .commit()
            .unwrap();
    }
}

/// Leaves 4 MB in each history, and little in the tree.
fn rewrite_large_value(store: &Store) {
    (0..80).for_each(|_| write_keys(store, 1, 50_000));
}

/// Runs `work`, which must take a snapshot, and checks the memory of opening the store again.
#[track_caller]
fn assert_reopens_within_its_memory(work: impl FnOnce(&Store)) {
    let _alone = ONE_TEST_AT_A_TIME.lock();
    let directory = tempfile::tempdir().unwrap();
    let (store, run) = measure(|| {
        let store = builder(directory.path()).open().unwrap();
        work(&store);
        store
    });
    let index = store.index();
    drop(store);

    let (store, opening) = measure(|| builder(directory.path()).open().unwrap());
    assert_eq!(store.index(), index);
    assert_one_copy(&opening, run.held);
    assert!(opening.held > run.held / 2, "the histories are missing: {opening:?} after {run:?}");
}

#[test]
fn reopening_large_values_and_replaying_the_log() {
    assert_reopens_within_its_memory(|store| {
        rewrite_large_value(store);
        store.snapshot().unwrap();
        write_keys(store, 10, 50_000);
    });
}

#[test]
fn reopening_small_values_from_large_transactions() {
    assert_reopens_within_its_memory(|store| {
        (0..2).for_each(|_| write_keys(store, 2_000, 240));
        store.snapshot().unwrap();
    });
}

#[test]
fn reopening_a_deleted_directory() {
    assert_reopens_within_its_memory(|store| {
        write_keys(store, 400, 10_000);
        store.remove("/app").recursive().send().unwrap();
        store.snapshot().unwrap();
    });
}

#[test]
fn reopening_updates_of_a_long_key() {
    assert_reopens_within_its_memory(|store| {
        let key = format!("/{}", "k".repeat(4_000));
        let value = [b'v'; 2_000];
        store.set(&key, &value[..]).unwrap();
        (0..900).for_each(|_| drop(store.put(&key).value(&value[..]).if_exists().send().unwrap()));
        store.snapshot().unwrap();
    });
}

#[test]
#[cfg(feature = "v3")]
fn reopening_the_revisions_of_v3() {
    assert_reopens_within_its_memory(|store| {
        store.enable_v3().unwrap();
        (0..3).for_each(|_| write_keys(store, 500, 2_000));
        store.snapshot().unwrap();
    });
}

#[test]
fn lowered_limits_apply_while_a_snapshot_is_loaded() {
    let _alone = ONE_TEST_AT_A_TIME.lock();
    let directory = tempfile::tempdir().unwrap();
    let store = builder(directory.path()).open().unwrap();
    #[cfg(feature = "v3")]
    store.enable_v3().unwrap();
    rewrite_large_value(&store);
    store.snapshot().unwrap();
    drop(store);

    let path = directory.path();
    for lowered in [builder(path).history_bytes(250_000), builder(path).history(2).edits(2)] {
        let (store, opening) = measure(|| lowered.open().unwrap());
        assert!(opening.peak < 3 * BUFFER_BYTES / 2, "{opening:?}");
        assert_eq!(store.get("/app/0").unwrap().value().len(), 50_000);
    }
}

#[test]
fn snapshots_backups_and_restores_copy_no_history() {
    let _alone = ONE_TEST_AT_A_TIME.lock();
    let directory = tempfile::tempdir().unwrap();
    let [data, backup, restored] = ["data", "backup", "restored"].map(|name| directory.path().join(name));
    let store = builder(&data).open().unwrap();
    let ((), run) = measure(|| rewrite_large_value(&store));

    let open_backup = || File::open(&backup).unwrap();
    let usages = [
        ("snapshot", measure(|| store.snapshot().unwrap()).1),
        ("backup", measure(|| store.backup(File::create(&backup).unwrap()).unwrap()).1),
        ("verify_backup", measure(|| Store::verify_backup(open_backup()).unwrap()).1),
        ("read_backup", measure(|| Store::read_backup(open_backup()).unwrap()).1),
    ];
    for (call, usage) in usages {
        assert!(usage.peak < BUFFER_BYTES, "{call}: {usage:?}");
    }
    assert!(fs::metadata(&backup).unwrap().len() > 3 * run.held as u64, "the backup has the histories");

    drop(store);
    let (_, verifying) = measure(|| Store::verify(&data).unwrap());
    assert!(verifying.peak < BUFFER_BYTES, "{verifying:?}");
    let (_, restoring) = measure(|| Store::restore(open_backup(), &restored).unwrap());
    assert_one_copy(&restoring, run.held);
}

#[test]
#[cfg(all(feature = "connect", feature = "http"))]
fn a_mirror_with_a_cache_holds_one_copy() {
    use std::net::TcpListener;
    use std::time::Duration;

    let _alone = ONE_TEST_AT_A_TIME.lock();
    let directory = tempfile::tempdir().unwrap();
    let before = HELD_BYTES.load(Relaxed);
    let member = Store::in_memory();
    let ((), state) = measure(|| (0..2).for_each(|_| write_keys(&member, 300, 10_000)));
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let server = spinney::http::Server::new(member).listen(listen()).start().unwrap();
    let connect = |address, timeout| {
        let connector = Store::connector([format!("http://{address}")]).request_timeout(timeout);
        let mirror = connector.cache(directory.path().join("cache")).connect().unwrap();
        assert_eq!(mirror.list("/app").unwrap().len(), 300);
        mirror
    };
    let online = || connect(server.addresses()[0], Duration::from_secs(60));
    drop(online());

    assert_one_copy(&measure(online).1, state.held);
    let silent = listen();
    let offline = || connect(silent.local_addr().unwrap(), Duration::from_millis(50));
    assert_one_copy(&measure(offline).1, state.held);

    // Other threads may free the stores later. The next test would subtract those bytes from its own.
    drop(server);
    let mut waited_ms = 0;
    while HELD_BYTES.load(Relaxed) > before + BUFFER_BYTES / 4 {
        assert!(waited_ms < 60_000, "the stores are not freed");
        std::thread::sleep(Duration::from_millis(1));
        waited_ms += 1;
    }
}
