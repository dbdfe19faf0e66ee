//! Cluster recovery: after quorum loss, one directory becomes a new cluster.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::cluster::{start_cluster, wait_for_leader};
use crate::support::member_builders::MemberBuilders;
use crate::support::{backup_of, directory, retry_while_locked, wait_until, with_small_sizes};
use spinney::backup::{BackupInfo, ClusterRecovery, RESTORE_INDEX_JUMP};
use spinney::error::WalError;
use spinney::internals::entry::{EntryId, HardState, LogAppend, LogPosition};
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk, WalConfig};
use spinney::internals::{open_on, recover_cluster_on};
use spinney::testing::Cluster;
use spinney::{Builder, Error, Event, Index, Store};

/// Three initial members with small logs, not started yet.
fn trio() -> MemberBuilders {
    MemberBuilders::new(3, |builder| with_small_sizes(builder).request_timeout(Duration::from_secs(2)))
}

/// Options of a member that has run before, without the setting `peers`.
fn without_peers(members: &MemberBuilders, n: usize) -> Builder {
    let (name, address) = &members.peers[n];
    let builder = with_small_sizes(Store::builder()).dir(members.path(n)).member(name).listen(address);
    builder.request_timeout(Duration::from_secs(2))
}

fn read_directory(path: &Path) -> Result<ClusterRecovery, Error> {
    retry_while_locked(|| Store::recover_cluster(path))
}

/// Keys and values below `/n`, as text.
fn content(store: &Store) -> Vec<(String, String)> {
    let keys = store.list("/n").unwrap();
    keys.iter().map(|node| (node.key().to_string(), node.text().unwrap().to_owned())).collect()
}

#[test]
#[ignore = "long"]
fn a_recovered_cluster_has_the_data_and_refuses_the_lost_members() {
    let trio = trio();
    let stores = trio.open_all();
    (0..40).for_each(|n| drop(stores[n % 3].set(format!("/n/{n:02}"), n).unwrap()));
    stores[1].put("/short").value("1").ttl(Duration::from_secs(3600)).send().unwrap();
    stores[2].get_latest("/short").unwrap();
    let (before, index, lost) = (content(&stores[2]), stores[2].index(), stores[2].status().cluster);
    drop(stores);

    let found = read_directory(trio.path(2)).unwrap();
    assert_eq!((found.cluster, found.name.as_str(), found.index, found.files), (lost, "n3", index, 41));
    let names: Vec<_> = found.lost.iter().map(|member| member.name.as_str()).collect();
    assert_eq!(names, ["n1", "n2"]);
    assert_eq!(found.lost[0].peer_addresses, [trio.peers[0].1.clone()]);
    assert!(found.lost.iter().all(|member| member.is_voter));
    assert!(
        matches!(Store::open(trio.path(2)), Err(Error::Log(WalError::InUse { .. }))),
        "the directory is locked"
    );
    let BackupInfo { cluster, index: ahead, files, .. } = found.recover().unwrap();
    assert_eq!(files, 41);
    assert!(ahead >= Index::new(index.get() + RESTORE_INDEX_JUMP));
    assert_ne!(cluster, lost);

    // The recovered member opens with the same options and the same name, in another cluster.
    let alone = trio.open(2);
    assert_eq!((content(&alone), alone.status().cluster), (before, cluster));
    assert!(alone.get("/short").unwrap().ttl_at(alone.now()).is_some());
    let members = alone.cluster().unwrap().members();
    assert_eq!(members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["n3"]);
    assert!(alone.set("/after", "1").unwrap().index() > ahead, "the index never goes back");
    match alone.watch("/n").recursive().since(index.next()).start().unwrap().recv() {
        Ok(Event::Resync(resync)) => assert!(resync.index >= ahead),
        other => panic!("{other:?}"),
    }

    // The others find the new cluster by their options, or else by the members that they have stored.
    assert!(matches!(trio.builder(0).open(), Err(Error::InvalidSetting { setting: "peers", .. })));
    assert!(matches!(without_peers(&trio, 1).open(), Err(Error::Stopped { .. })));
    assert!(matches!(retry_while_locked(|| Store::open(trio.path(1))), Err(Error::Stopped { .. })));
}

/// Starts three members. Their election timeout is long, so that a leader without a quorum does not step down
/// and truncate its log during the test. Such a leader must be killed, because a shutdown waits for an election.
fn start_with_steady_leader() -> Cluster {
    start_cluster(3, |builder| crate::with_steady_leader(with_small_sizes(builder)))
}

/// Waits until a file of the data directory at `path` contains the key.
fn wait_until_on_disk(path: &Path, key: &str) {
    let is_in = |file: fs::DirEntry| {
        fs::read(file.path()).is_ok_and(|bytes| bytes.windows(key.len()).any(|part| part == key.as_bytes()))
    };
    wait_until("the key is on disk", || fs::read_dir(path).unwrap().any(|file| is_in(file.unwrap())));
}

#[test]
fn recovery_keeps_entries_that_are_not_known_to_be_committed() {
    let cluster = start_with_steady_leader();
    cluster.store(0).set("/n/agreed", "1").unwrap();
    let leader = wait_for_leader(&cluster);
    (1..3).for_each(|n| cluster.stop((leader + n) % 3));
    let remaining = cluster.store(leader);
    let unknown = remaining.put("/n/unknown").value("2").submit();
    wait_until_on_disk(&cluster.path(leader), "/n/unknown");
    assert!(remaining.get("/n/unknown").is_err());
    cluster.kill(leader);
    assert!(matches!(unknown.wait(), Err(Error::Unavailable { may_have_applied: true, .. })));

    let found = read_directory(&cluster.path(leader)).unwrap();
    assert!(found.unconfirmed >= 1, "{found:?}");
    found.recover().unwrap();
    let store = Store::open(cluster.path(leader)).unwrap();
    let kept = content(&store);
    assert_eq!(kept, [("/n/agreed".into(), "1".into()), ("/n/unknown".into(), "2".into())]);
    assert!(store.cluster().is_none(), "it is a store without a cluster now");
    store.set("/n/more", "3").unwrap();
}

#[test]
fn recovery_reports_that_acknowledged_entries_are_missing() {
    let trio = trio();
    let stores = trio.open_all();
    stores[0].set("/n/a", "1").unwrap();
    stores[1].get_latest("/n/a").unwrap();
    drop(stores);
    assert!(!read_directory(trio.path(1)).unwrap().is_incomplete);

    // This is the state after a disk loss, if the member has received all entries but the last one.
    let disk = disk_of(trio.path(1));
    let recovery = Recovery::scan(Arc::new(disk.clone())).unwrap();
    let hard_state = recovery.hard_state().unwrap();
    let last = recovery.last();
    let mut wal = recovery.into_wal(WalConfig { segment_bytes: 64 << 10, salt_seed: 1 }).unwrap();
    let with_floor = |last| {
        let floor = LogPosition { last, ..hard_state.min_log_position };
        LogAppend {
            hard_state: Some(HardState { min_log_position: floor, ..hard_state }),
            ..LogAppend::default()
        }
    };
    wal.append(&with_floor(last)).unwrap();
    wal.sync().unwrap();
    assert!(!recover_cluster_on(Arc::new(disk.copy())).unwrap().is_incomplete, "no entry is missing");
    wal.append(&with_floor(EntryId { index: last.index.next(), ..last })).unwrap();
    wal.close().unwrap();
    let found = recover_cluster_on(Arc::new(disk.copy())).unwrap();
    assert!(found.is_incomplete, "{found:?}");
    found.recover().unwrap();
    assert!(
        matches!(recover_cluster_on(Arc::new(disk)), Ok(ClusterRecovery { is_incomplete: true, .. })),
        "the copy was recovered"
    );
}

#[test]
#[ignore = "long"]
fn reading_a_directory_changes_nothing() {
    let trio = trio();
    let stores = trio.open_all();
    (0..9).for_each(|n| drop(stores[0].set(format!("/n/{n}"), n).unwrap()));
    drop(stores);
    // An interrupted transfer leaves such a file.
    let unfinished = trio.path(0).join("00000000000000ff.snap.received.tmp");
    fs::write(&unfinished, "half").unwrap();
    let files = || {
        let mut files: Vec<_> =
            fs::read_dir(trio.path(0)).unwrap().map(|file| file.unwrap().path()).collect();
        files.sort();
        files.into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = files();
    drop(read_directory(trio.path(0)).unwrap());
    assert!(files() == before);
    let stores = trio.open_all();
    assert_eq!(stores[0].get_latest("/n").unwrap().children().count(), 9);
    assert!(!unfinished.exists(), "opening removes the file");
}

#[test]
fn a_directory_without_a_lost_cluster_is_refused_with_the_reason() {
    let empty = directory();
    assert!(matches!(read_directory(empty.path()), Err(Error::Log(WalError::NoLog { .. }))));
    assert!(read_directory(&empty.path().join("none")).is_err());
    fs::write(empty.path().join("letter"), "dear").unwrap();
    assert!(matches!(read_directory(empty.path()), Err(Error::Log(WalError::NotOurs { .. }))));

    let is_refused = |path: &Path, reason: &str| {
        let error = read_directory(path).unwrap_err();
        assert!(matches!(error, Error::NothingToRecover { .. }), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    };
    let alone = directory();
    let store = Store::open(alone.path()).unwrap();
    store.set("/a", "1").unwrap();
    assert!(matches!(Store::recover_cluster(alone.path()), Err(Error::Log(WalError::InUse { .. }))));
    drop(store);
    is_refused(alone.path(), "is a cluster of one already");

    // An initial member without contact to the others has no committed entries.
    let trio = trio();
    drop(trio.open(0));
    is_refused(trio.path(0), "has never heard from its cluster");

    // A recovered directory belongs to a cluster of one, and cannot be recovered again.
    let stores = trio.open_all();
    stores[0].set("/a", "1").unwrap();
    stores[1].get_latest("/a").unwrap();
    drop(stores);
    read_directory(trio.path(1)).unwrap().recover().unwrap();
    is_refused(trio.path(1), "is a cluster of one already");
    Store::verify(trio.path(1)).unwrap();
}

#[test]
fn a_corrupt_directory_is_refused_and_left_unchanged() {
    let trio = trio();
    let stores = trio.open_all();
    (0..40).for_each(|n| drop(stores[0].set(format!("/n/{n}"), "x".repeat(500)).unwrap()));
    drop(stores);
    let segment = fs::read_dir(trio.path(0)).unwrap().map(|file| file.unwrap().path());
    let segment = segment.filter(|path| path.extension().is_some_and(|kind| kind == "wal")).min().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[6_000] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    assert!(matches!(read_directory(trio.path(0)), Err(Error::Log(WalError::Damaged { .. }))));
    assert!(fs::read(&segment).unwrap() == bytes);
}

/// Copies the files at `path` to a simulated disk.
fn disk_of(path: &Path) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    for file in fs::read_dir(path).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        if name != "lock" {
            let mut copy = disk.create(&name).unwrap();
            copy.write_all(&fs::read(file.path()).unwrap()).unwrap();
            copy.sync().unwrap();
        }
    }
    disk.sync_directory().unwrap();
    disk
}

#[test]
#[ignore = "long"]
fn an_interrupted_recovery_leaves_the_old_or_the_new_cluster() {
    let trio = trio();
    let stores = trio.open_all();
    (0..40).for_each(|n| drop(stores[0].set(format!("/n/{n:02}"), "x".repeat(2_000)).unwrap()));
    stores[1].snapshot().unwrap();
    (40..60).for_each(|n| drop(stores[0].set(format!("/n/{n:02}"), "y".repeat(2_000)).unwrap()));
    stores[1].get_latest("/n").unwrap();
    let (wanted, index) = (content(&stores[1]), stores[1].index());
    drop(stores);
    let disk = disk_of(trio.path(1));
    let lost = recover_cluster_on(Arc::new(disk.copy())).unwrap().cluster;

    let (mut old, mut new) = (0, 0);
    for operations in 0.. {
        let stopping = disk.copy();
        stopping.stop_after(operations);
        let recovered = recover_cluster_on(Arc::new(stopping.clone())).and_then(ClusterRecovery::recover);
        assert_eq!(recovered.is_ok(), !stopping.has_stopped(), "{recovered:?}");
        for seed in 0..3 {
            let found = if seed == 0 { stopping.copy() } else { stopping.power_loss(operations * 3 + seed) };
            found.restart();
            match recover_cluster_on(Arc::new(found.clone())) {
                Ok(survivor) => {
                    assert!(recovered.is_err(), "a completed recovery was undone");
                    let known = (survivor.cluster, survivor.index, survivor.files, survivor.lost.len());
                    assert_eq!(known, (lost, index, 60, 2), "after {operations}");
                    // The directory still cannot be opened without a cluster, and can be recovered now.
                    let alone = open_on(Arc::new(found.clone()), crate::support::small_builder());
                    assert!(matches!(alone, Err(Error::InvalidSetting { setting: "listen", .. })));
                    survivor.recover().unwrap();
                    old += 1;
                }
                Err(Error::NothingToRecover { .. }) => new += 1,
                Err(error) => panic!("after {operations}: {error}"),
            }
            let store = open_on(Arc::new(found), crate::support::small_builder()).unwrap();
            assert_eq!(content(&store), wanted);
            assert!(store.index().get() >= index.get() + RESTORE_INDEX_JUMP);
            assert_ne!(store.status().cluster, lost);
            store.set("/n/after", "1").unwrap();
        }
        if recovered.is_ok() {
            break;
        }
    }
    assert!(old > 30 && new > 8, "{old} {new}");
}

#[test]
fn the_directory_of_any_member_can_be_read_up_to_the_end_of_its_log() {
    let cluster = start_with_steady_leader();
    let leader = wait_for_leader(&cluster);
    let index = cluster.store(leader).set("/n/1", "committed").unwrap().index();
    let others: Vec<_> = (0..3).filter(|&n| n != leader).collect();
    wait_until("all members have the key", || others.iter().all(|&n| cluster.store(n).index() == index));
    others.iter().for_each(|&n| cluster.stop(n));
    // This write has no quorum.
    drop(cluster.store(leader).put("/n/2").value("not committed").submit());
    wait_until_on_disk(&cluster.path(leader), "/n/2");
    cluster.kill(leader);

    for n in 0..3 {
        let store = retry_while_locked(|| Store::open_read_only(cluster.path(n))).unwrap();
        // A log does not tell whether its last write was acknowledged.
        let mut expected = vec![("/n/1".to_owned(), "committed".to_owned())];
        let mut index = index;
        if n == leader {
            expected.push(("/n/2".to_owned(), "not committed".to_owned()));
            index = index.next();
        }
        assert_eq!(content(&store), expected);
        let warnings = store.status().warnings;
        let extent = format!("n{}, one of 3 members, up to index {index}", n + 1);
        assert!(warnings[0].contains(&extent), "{warnings:?}");

        assert_eq!(store.backup(Vec::new()).unwrap().index, index);
        assert!(store.set("/n/3", "3").is_err());
        assert_eq!(retry_while_locked(|| Store::verify(cluster.path(n))).unwrap().index, index);
    }
}

/// The first member of a grown cluster knows no peer, so only the others can find its restore.
#[test]
#[ignore = "long"]
fn a_restored_first_member_stays_out_of_its_running_cluster() {
    let members = MemberBuilders::new(3, |builder| builder);
    let stores = members.open_all();
    stores[0].set("/n/old", "1").unwrap();
    let backup = backup_of(&stores[0]);
    stores[0].close();
    wait_until("the others write", || stores[1].set("/n/new", "2").is_ok());

    // The others may happen to dial in the very first moment.
    for _ in 0..3 {
        let restored = directory();
        Store::restore(&backup[..], restored.path()).unwrap();
        let opened = retry_while_locked(|| without_peers(&members, 0).dir(restored.path()).open());
        assert!(matches!(opened, Err(Error::Stopped { .. })), "{opened:?}");
    }
    wait_until("the others still write", || stores[2].set("/n/last", "3").is_ok());
}
