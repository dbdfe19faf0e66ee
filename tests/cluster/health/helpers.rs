//! Options and waits that the health tests share. Each cluster has three members.

use std::time::Duration;

use spinney::Builder;
use spinney::cluster::{MemberId, Term};
use spinney::testing::Cluster;
use spinney::testing::internals::Syncs;

use crate::support::cluster::start_cluster;
use crate::support::{becomes_true, now, wait_until};

/// Election timeout. On a busy machine, a heartbeat may be late by a few hundred milliseconds.
pub(crate) const ELECTION: (Duration, Duration) =
    (Duration::from_millis(1_000), Duration::from_millis(2_000));

/// Sizes of a small log: of a segment, and of the log when a snapshot replaces it.
pub(crate) const SEGMENT: u32 = 128 << 10;
pub(crate) const LOG_BYTES: u64 = 1 << 20;

/// Maximum size of a value that fits into such a segment.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// Starts members with the options that `configure` adds, and waits until they are healthy.
pub(crate) fn start_healthy(configure: fn(Builder) -> Builder) -> Cluster {
    let cluster =
        start_cluster(3, move |builder| configure(builder.election_timeout(ELECTION.0, ELECTION.1)));
    wait_until_healthy(&cluster);
    cluster
}

pub(crate) fn with_small_logs(builder: Builder) -> Builder {
    let builder = builder.segment_bytes(SEGMENT).log_bytes(LOG_BYTES);
    builder.value_bytes(VALUE_BYTES_MAX).transaction_bytes(2 * VALUE_BYTES_MAX)
}

pub(crate) fn wait_until_healthy(cluster: &Cluster) {
    for n in 0..3 {
        let mut problems = Vec::new();
        let is_healthy = becomes_true(|| {
            problems = problems_at(cluster, n);
            problems.is_empty()
        });
        assert!(is_healthy, "member {n} still reports {problems:?}");
    }
}

/// Unblocks the disk of a member, and waits until the member reports no more problems.
pub(crate) fn unblock(cluster: &Cluster, n: usize) {
    cluster.disk(n).set_syncs(Syncs::Normal);
    let mut count = 0;
    wait_until(format!("member {n} reports no slow disk"), || {
        count += 1;
        // A member that catches up by a snapshot may not learn the result of a write.
        let _ = cluster.store(n).set("/unblocked", count);
        problems_at(cluster, n).is_empty()
    });
    wait_until_healthy(cluster);
}

pub(crate) fn problems_at(cluster: &Cluster, n: usize) -> Vec<String> {
    cluster.store(n).status().problems
}

/// Waits until a member reports a problem with this text.
pub(crate) fn wait_for_problem(cluster: &Cluster, n: usize, text: &str) {
    let mut problems = Vec::new();
    let is_reported = becomes_true(|| {
        problems = problems_at(cluster, n);
        problems.iter().any(|problem| problem.contains(text))
    });
    assert!(is_reported, "member {n} does not report {text:?}, but {problems:?}");
}

/// The leader and the term, as a member knows them.
pub(crate) fn leader_at(cluster: &Cluster, n: usize) -> (Option<MemberId>, Term) {
    let cluster = cluster.store(n).cluster().unwrap();
    let mut known = (None, cluster.term());
    // An election between the two reads would pair the old leader with the new term.
    wait_until("the term stays the same for a moment", || {
        let term = cluster.term();
        known = (cluster.leader(), cluster.term());
        known.1 == term
    });
    known
}

/// Calls `write` repeatedly for the time of three elections, with short pauses.
pub(crate) fn for_three_elections(mut write: impl FnMut(u64)) {
    let began = now();
    let mut count = 0;
    while began.elapsed() < 3 * ELECTION.1 {
        count += 1;
        write(count);
        std::thread::sleep(Duration::from_millis(2));
    }
}
