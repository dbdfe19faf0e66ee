//! Reopened directories: with other options, or with files that do not belong together.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::support::{SMALL_SEGMENT_BYTES, backup_of, directory_on_disk, quick_and_long};
use spinney::cluster::{ClusterId, Identity, LogIndex, MemberId, Term};
use spinney::error::WalError;
use spinney::internals::BootId;
use spinney::internals::codec;
use spinney::internals::entry::{Entry, EntryId, HardState, LogAppend, Membership, Payload, ProposalId};
use spinney::internals::tree::{Command, CreateInOrder, Facts, Value};
use spinney::internals::wal::{
    Disk, FileDisk, SnapshotFormat, SnapshotHeader, SnapshotKind, Wal, WalConfig, write_snapshot,
};
use spinney::{Builder, Error, Event, Key, Store, Timestamp};

fn small(path: &Path) -> Builder {
    Store::builder()
        .dir(path)
        .value_bytes(4 << 10)
        .transaction_bytes(16 << 10)
        .segment_bytes(64 << 10)
        .log_bytes(64 << 10)
}

fn snapshot_of(path: &Path) -> PathBuf {
    let mut files = fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.extension().is_some_and(|extension| extension == "snap")).unwrap()
}

#[test]
fn a_larger_log_can_be_opened_with_smaller_options() {
    let directory = directory_on_disk();
    let store = Store::open(directory.path()).unwrap();
    (0..100).for_each(|n| drop(store.set(format!("/{n}"), "x".repeat(10_000)).unwrap()));
    drop(store);
    for _ in 0..3 {
        let store = small(directory.path()).open().unwrap();
        (0..100).for_each(|n| drop(store.set(format!("/small/{n}"), "x".repeat(1000)).unwrap()));
        assert_eq!(store.list("/").unwrap().len(), 101);
    }
}

fn submitted_writes_are_completed_with_a_small_log(writes: usize) {
    let directory = directory_on_disk();
    let store = small(directory.path()).open().unwrap();
    let submitted: Vec<_> =
        (0..writes).map(|n| store.put(format!("/{n}")).value("x".repeat(4000)).submit()).collect();
    drop(store);
    for write in submitted {
        write.wait().unwrap();
    }
    assert_eq!(small(directory.path()).open().unwrap().list("/").unwrap().len(), writes);
}

quick_and_long!(submitted_writes_are_completed_with_a_small_log, 200, 1_000);

/// Returns the first index in the history.
fn history_from(store: &Store) -> u64 {
    let watch = store.watch("/").recursive().since(1).start().unwrap();
    match watch.recv_timeout(Duration::from_secs(10)).unwrap() {
        Event::Change(change) => change.index().get(),
        Event::Resync(resync) => resync.history_from.get(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn history_is_bounded_in_bytes_and_the_same_after_a_restart() {
    let directory = directory_on_disk();
    let open = |bytes: usize| small(directory.path()).history_bytes(bytes).open().unwrap();
    let store = open(50_000);
    // Each change counts with its key and value, and with the previous value from the second round on.
    let set = |store: &Store, n: usize| store.set(format!("/{}", n % 7), "x".repeat(n * 331 % 4000)).unwrap();
    let mut before = 1;
    for n in 0..200 {
        set(&store, n);
        let kept = history_from(&store);
        assert!(kept >= before, "removed changes do not return");
        before = kept;
    }
    let watch = store.watch("/").recursive().since(before).buffer(200).start().unwrap();
    let values = |event: Event| {
        let change = event.change().unwrap();
        change.node.value().len() + change.prev_node.as_ref().map_or(0, |node| node.value().len())
    };
    let bytes: usize = watch.try_iter().map(values).sum();
    assert!((40_000..=50_000).contains(&bytes), "{bytes} bytes");
    drop(store);

    // Reopen a log that starts with a snapshot, then a snapshot without later entries, then with smaller and
    // larger limits.
    let store = open(50_000);
    assert_eq!(history_from(&store), before);
    store.snapshot().unwrap();
    drop(store);
    let store = open(50_000);
    assert_eq!(history_from(&store), before);
    drop(store);
    let less = history_from(&open(10_000));
    assert!(less > before);
    let store = open(1 << 20);
    assert_eq!(history_from(&store), before, "the log still contains these changes");
}

#[test]
fn a_raised_index_survives_a_restart() {
    let directory = directory_on_disk();
    let store = Store::open(directory.path()).unwrap();
    store.txn().set("/a", "1").advance_index(700).commit().unwrap();
    drop(store);
    // The first time from the log, then from a snapshot.
    for _ in 0..2 {
        let store = Store::open(directory.path()).unwrap();
        assert_eq!((store.index().get(), history_from(&store)), (700, 701));
        store.snapshot().unwrap();
    }
}

#[test]
fn an_index_of_another_store_ends_the_history_without_a_jump() {
    let directory = directory_on_disk();
    let mut store = Store::open(directory.path()).unwrap();
    for lead in [0, 2] {
        // The other store is at the index of the imported change, or behind it.
        let last = store.index().get() + 1;
        store.txn().set("/a", "1").advance_index(last - lead).commit().unwrap();
        store.set("/b", "1").unwrap();
        store.txn().delete("/missing").advance_index(700).commit().unwrap_err();
        assert_eq!((store.index().get(), history_from(&store)), (last + 1, last + 1));
        drop(store);
        store = Store::open(directory.path()).unwrap();
        assert_eq!(history_from(&store), last + 1, "from the log");
    }
}

#[test]
fn large_values_shorten_the_history() {
    let store = Store::in_memory();
    for n in 0..100_u8 {
        store.set("/large", vec![n; 1 << 20]).unwrap();
    }
    // The default limit is 64 MiB, and each change contains two values of 1 MiB.
    assert_eq!(store.index().get() + 1 - history_from(&store), 31);
}

#[test]
fn a_snapshot_of_another_log_is_refused() {
    let (mine, other) = (directory_on_disk(), directory_on_disk());
    for path in [mine.path(), other.path()] {
        let store = Store::open(path).unwrap();
        store.set("/a", path.to_str().unwrap()).unwrap();
        store.snapshot().unwrap();
        store.set("/b", "1").unwrap();
    }
    let (own, foreign) = (snapshot_of(mine.path()), snapshot_of(other.path()));
    fs::rename(&own, own.with_extension("kept")).unwrap();
    fs::copy(&foreign, &own).unwrap();
    let error = Store::open(mine.path()).unwrap_err();
    assert!(matches!(&error, Error::Log(WalError::OtherLog { path, .. }) if *path == own), "{error:?}");
    // With its own snapshot, the store opens again.
    fs::rename(own.with_extension("kept"), &own).unwrap();
    assert!(Store::open(mine.path()).unwrap().get("/b").is_ok());
}

#[test]
fn a_snapshot_ahead_of_the_log_is_refused() {
    let (directory, older) = (directory_on_disk(), directory_on_disk());
    let store = Store::open(directory.path()).unwrap();
    store.set("/a", "1").unwrap();
    drop(store);
    for file in fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap()) {
        fs::copy(file.path(), older.path().join(file.file_name())).unwrap();
    }
    let store = Store::open(directory.path()).unwrap();
    (0..10).for_each(|n| drop(store.set("/a", n).unwrap()));
    store.snapshot().unwrap();
    drop(store);
    let snapshot = snapshot_of(directory.path());
    fs::copy(&snapshot, older.path().join(snapshot.file_name().unwrap())).unwrap();
    let error = Store::open(older.path()).unwrap_err();
    assert!(matches!(error, Error::Log(WalError::Damaged { .. })), "{error:?}");
}

#[test]
fn an_older_snapshot_under_the_name_of_a_newer_is_refused() {
    let directory = directory_on_disk();
    let store = Store::open(directory.path()).unwrap();
    store.set("/a", "1").unwrap();
    store.snapshot().unwrap();
    let older = fs::read(snapshot_of(directory.path())).unwrap();
    store.set("/a", "2").unwrap();
    store.snapshot().unwrap();
    drop(store);
    let newer = snapshot_of(directory.path());
    fs::write(&newer, older).unwrap();
    let error = Store::open(directory.path()).unwrap_err();
    assert!(matches!(&error, Error::Log(WalError::Damaged { path, .. }) if *path == newer), "{error:?}");
}

fn entry(term: u64, index: u64, proposal_id: Option<ProposalId>, payload: Payload) -> Entry {
    let id = EntryId { term: Term::new(term), index: LogIndex::new(index) };
    Entry { id, time: Timestamp::new(5_000), proposal_id, payload }
}

const MEMBER: MemberId = MemberId::new(1);

/// Writes a log with `set`, after an empty snapshot if `after` is given. Its checksums are valid, whatever it
/// contains.
fn write_log(path: &Path, after: Option<EntryId>, set: LogAppend) {
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(path, true).unwrap());
    let identity = Identity { cluster: ClusterId::new(7), member: MEMBER };
    if let Some(last) = after {
        let (kind, membership, meta) =
            (SnapshotKind::Snapshot, Membership::alone(MEMBER), codec::encode(&(0_u64, 0_u64)));
        let header = SnapshotHeader { kind, identity, last, membership, format: SnapshotFormat::Plain, meta };
        write_snapshot(&disk, &header, |_| Ok(())).unwrap();
    }
    let mut wal = Wal::create(
        disk,
        WalConfig { segment_bytes: SMALL_SEGMENT_BYTES, ..WalConfig::default() },
        identity,
        after,
    )
    .unwrap();
    wal.append(&set).unwrap();
    wal.close().unwrap();
}

/// The log of a former cluster member: its proposals have ids, and some of them occur twice.
#[test]
fn repeated_proposals_are_applied_once() {
    let directory = directory_on_disk();
    let boot = BootId::new(3);
    let create = Command::CreateInOrder(CreateInOrder {
        directory: Key::parse("/queue").unwrap(),
        value: Value("job".as_bytes().into()),
        ttl_ms: None,
        dir: false,
        facts: Facts::DATA,
    });
    let payloads = [None, Some(1), Some(1), Some(2), Some(1), Some(2)].map(|sequence: Option<u64>| {
        let proposal_id = sequence.map(|sequence| ProposalId { member: MEMBER, boot, sequence });
        let config = || Payload::Membership(Box::new(Membership::alone(MEMBER)));
        (proposal_id, proposal_id.map_or_else(config, |_| Payload::Command(codec::encode(&create).into())))
    });
    let entries =
        (1..).zip(payloads).map(|(index, (proposal_id, payload))| entry(1, index, proposal_id, payload));
    let entries = entries.collect();
    let hard_state = Some(HardState { term: Term::new(1), vote: Some(MEMBER), boot, ..HardState::default() });
    write_log(directory.path(), None, LogAppend { hard_state, entries, ..LogAppend::default() });
    for _ in 0..2 {
        let store = Store::open(directory.path()).unwrap();
        assert_eq!(store.list("/queue").unwrap().len(), 2);
        store.snapshot().unwrap();
    }
}

#[test]
fn impossible_log_entries_are_refused() {
    let config = || Payload::Membership(Box::new(Membership::alone(MEMBER)));
    let state = |term, boot| HardState {
        term: Term::new(term),
        vote: None,
        boot: BootId::new(boot),
        ..HardState::default()
    };
    let log = |hard_state, first: Entry| LogAppend {
        hard_state: Some(hard_state),
        entries: vec![first],
        ..LogAppend::default()
    };
    let first = |term| entry(term, 1, None, config());
    let [near, far] = [9, u64::MAX - 9].map(|n| EntryId { term: Term::new(1), index: LogIndex::new(n) });
    let garbage = entry(1, 2, None, Payload::Command([0xff; 9][..].into()));
    let after = |before: EntryId| entry(1, before.index.get() + 1, None, config());
    let opens = |after: Option<EntryId>, set: LogAppend, is_member: bool| {
        let directory = directory_on_disk();
        write_log(directory.path(), after, set);
        let files = || fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
        let read = || files().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
        let before = read();
        let builder = small(directory.path());
        #[cfg(feature = "cluster")]
        let builder = if is_member { builder.member("n1").listen("127.0.0.1:0") } else { builder };
        #[cfg(not(feature = "cluster"))]
        assert!(!is_member, "members need the feature `cluster`");
        match builder.open().and_then(|store| store.set("/a", "1").map(drop)) {
            Ok(()) => true,
            Err(Error::Log(WalError::Damaged { .. })) => {
                assert!(read() == before, "the directory was changed");
                false
            }
            Err(other) => panic!("{other:?}"),
        }
    };
    let mut broken = log(state(1, 1), first(1));
    broken.entries.push(garbage);
    assert!(!opens(None, broken, false));
    for is_member in [false, cfg!(feature = "cluster")] {
        let opens = |after, hard_state, first| opens(after, log(hard_state, first), is_member);
        assert!(opens(None, state(1, 1), first(1)) && opens(None, state(9, 9), first(1)));
        // The maximum values of time and boot id are valid. They cannot increase further.
        assert!(opens(None, state(1, u64::MAX), Entry { time: Timestamp::new(u64::MAX), ..first(1) }));
        assert!(!opens(None, state(1, 1), first(2)), "a term that is newer than the hard state");
        assert!(!opens(None, state(u64::MAX - 1, 1), first(1)));
        assert!(!opens(None, state(u64::MAX - 1, 1), first(u64::MAX - 1)));
        assert!(!opens(Some(far), state(1, 1), after(far)) && opens(Some(near), state(1, 1), after(near)));
    }
}

#[test]
fn a_backup_is_restored_only_to_an_empty_directory() {
    let directory = directory_on_disk();
    let store = Store::open(directory.path()).unwrap();
    store.set("/a", "1").unwrap();
    store.snapshot().unwrap();
    let backup = backup_of(&store);
    drop(store);
    assert!(matches!(Store::restore(&backup[..], directory.path()), Err(Error::Backup { .. })));
    // A directory with a snapshot but no log is not empty either.
    for file in fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path()) {
        if file.extension().is_some_and(|extension| extension == "wal") {
            fs::remove_file(file).unwrap();
        }
    }
    assert!(Store::restore(&backup[..], directory.path()).is_err());
    assert!(Store::open(directory.path()).is_err());
}
