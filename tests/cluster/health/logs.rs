//! Logs on slow disks: new segments delay no heartbeat, and a log stays limited even if its snapshot never
//! completes.

use std::collections::BTreeSet;

use spinney::testing::Cluster;
use spinney::testing::internals::Syncs;
use spinney::{Error, Pending};

use super::helpers::{
    ELECTION, LOG_BYTES, SEGMENT, for_three_elections, leader_at, start_healthy, unblock, with_small_logs,
};
use crate::support::cluster::{start_cluster, wait_for_leader};
use crate::support::wait_until;

/// Size of a write, and number of writes in progress at a time. A few rounds of them fill a segment.
const VALUE_BYTES: usize = 4 << 10;
const IN_FLIGHT: u64 = 8;

/// Writes `IN_FLIGHT` values through one member, and waits for all of them.
pub(super) fn write_batch(cluster: &Cluster, member: usize, round: u64) -> Result<(), Error> {
    let value = format!("{round} {}", "x".repeat(VALUE_BYTES));
    let put = |n: u64| cluster.store(member).put(format!("/n/{n}")).value(&value).submit();
    let pending: Vec<Pending<_>> = (0..IN_FLIGHT).map(put).collect();
    pending.into_iter().try_for_each(|pending| pending.wait().map(drop))
}

/// Checks that no log is longer than four times its configured size and one segment.
fn check_logs(cluster: &Cluster) {
    for (n, store) in cluster.running().enumerate() {
        let (bytes, most) = (store.status().log.unwrap().bytes, 4 * LOG_BYTES + u64::from(SEGMENT));
        assert!(bytes <= most, "the log of member {n} has {bytes} bytes, more than {most}");
    }
}

/// Number of rounds that write twice as much as a log may have.
const ROUNDS: u64 = 8 * LOG_BYTES / (IN_FLIGHT * VALUE_BYTES as u64);

#[test]
#[ignore = "long"]
fn new_segments_on_a_slow_disk_delay_no_heartbeat() {
    let cluster = start_healthy(with_small_logs);
    let leader = wait_for_leader(&cluster);
    let before = leader_at(&cluster, leader);
    cluster.disk(leader).set_syncs(Syncs::Delayed(ELECTION.0 / 3));
    for_three_elections(|round| {
        write_batch(&cluster, leader, round).unwrap();
        write_batch(&cluster, (leader + 1) % 3, round).unwrap();
    });
    for n in 0..3 {
        assert_eq!(leader_at(&cluster, n), before, "as member {n} knows");
    }
}

#[test]
#[ignore = "long"]
fn a_log_whose_snapshot_never_ends_stops_at_four_times_its_size() {
    let cluster = start_healthy(with_small_logs);
    let leader = wait_for_leader(&cluster);
    let before = leader_at(&cluster, leader);
    (0..3).for_each(|n| cluster.disk(n).set_snapshot_syncs(Syncs::Blocked));
    let refused = (0..ROUNDS).find_map(|round| {
        check_logs(&cluster);
        write_batch(&cluster, leader, round).err()
    });
    assert!(refused.is_some(), "a write must fail");
    check_logs(&cluster);
    let read = cluster.store(leader).get_latest("/n").map(|node| node.children().count());
    // A new leader confirms no reads before the members have space for its first entry.
    if leader_at(&cluster, leader) == before {
        assert_eq!(read.unwrap(), IN_FLIGHT as usize, "reads go on");
    }

    (0..3).for_each(|n| cluster.disk(n).set_snapshot_syncs(Syncs::Normal));
    (0..3).for_each(|n| wait_until("the log has space again", || write_batch(&cluster, n, 0).is_ok()));
    check_logs(&cluster);
}

#[test]
#[ignore = "long"]
fn logs_stay_limited_while_a_follower_never_finishes_its_snapshot() {
    let cluster = start_healthy(with_small_logs);
    let leader = wait_for_leader(&cluster);
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // This member falls so far behind that it needs a snapshot, and then it never finishes receiving it.
    cluster.disk(slow).set_syncs(Syncs::Blocked);
    (0..ROUNDS).for_each(|round| write_batch(&cluster, leader, round).unwrap());
    cluster.disk(slow).set_snapshot_syncs(Syncs::Blocked);
    for round in 0..2 * ROUNDS {
        write_batch(&cluster, other, round).unwrap();
        check_logs(&cluster);
    }
    unblock(&cluster, slow);
    assert_eq!(cluster.store(slow).get_latest("/n").unwrap().children().count(), IN_FLIGHT as usize);
}

/// The log stays longer for the stopped member. Snapshots do not make it shorter, so they are not more frequent.
#[test]
#[ignore = "long"]
fn a_stopped_member_causes_no_additional_snapshots() {
    const LOGS: u64 = 4;
    let cluster = start_cluster(3, |builder| {
        let builder = builder.segment_bytes(SEGMENT).log_bytes(LOG_BYTES).history(10);
        builder.value_bytes(VALUE_BYTES).transaction_bytes(2 * VALUE_BYTES)
    });
    cluster.stop(0);
    let store = cluster.store(1);
    let mut seen = BTreeSet::new();
    for n in 0..LOGS * LOG_BYTES / VALUE_BYTES as u64 {
        store.set(format!("/n/{}", n % 10), [b'x'; VALUE_BYTES]).unwrap();
        let files = cluster.path(1).read_dir().unwrap().map(|file| file.unwrap().file_name());
        let snapshots: BTreeSet<_> = files.filter(|name| name.to_string_lossy().ends_with(".snap")).collect();
        // The newest, the one before it, and one for the stopped member.
        assert!(snapshots.len() <= 3, "{snapshots:?}");
        seen.extend(snapshots);
    }
    assert!((2..=2 * LOGS as usize).contains(&seen.len()), "{} snapshots", seen.len());
}
