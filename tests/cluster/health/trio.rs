//! Three members in this process, on disks with controlled syncs.

use std::sync::Arc;
use std::time::Duration;

use spinney::internals::open_on;
use spinney::{Builder, MemberId, Store, Term};

use crate::support::members::Members;
use crate::support::slow_disk::{DiskControl, SlowDisk, Syncs};
use crate::support::{becomes_true, now, wait_until};

/// Election timeout. On a busy machine, a heartbeat may be late by a few hundred milliseconds.
pub(crate) const ELECTION: (Duration, Duration) =
    (Duration::from_millis(1_000), Duration::from_millis(2_000));

/// Sizes of a small log: of a segment, and of the log when a snapshot replaces it.
pub(crate) const SEGMENT: u32 = 128 << 10;
pub(crate) const LOG_BYTES: u64 = 1 << 20;

/// Maximum size of a value that fits into such a segment.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// Three members on disks with controlled syncs.
pub(crate) struct Trio {
    pub(crate) stores: Vec<Store>,
    pub(crate) disks: Vec<Arc<DiskControl>>,
    /// Holds the directories.
    _members: Members,
}

impl Trio {
    pub(crate) fn new() -> Self {
        Self::with(|builder| builder)
    }

    /// Opens members with small logs.
    pub(crate) fn with_small_logs() -> Self {
        Self::with(|builder| {
            let builder = builder.segment_bytes(SEGMENT).log_bytes(LOG_BYTES);
            builder.value_bytes(VALUE_BYTES_MAX).transaction_bytes(2 * VALUE_BYTES_MAX)
        })
    }

    /// Opens members with the options that `set` changes, and waits until they are healthy.
    pub(crate) fn with(set: impl Fn(Builder) -> Builder) -> Self {
        let members = Members::prepare(3, |builder| builder.election_timeout(ELECTION.0, ELECTION.1));
        let disks: Vec<Arc<DiskControl>> = (0..3).map(|_| Arc::default()).collect();
        let open = |n: usize| {
            let disk = SlowDisk::open(members.path(n), Arc::clone(&disks[n]));
            open_on(Arc::new(disk), set(members.builder(n))).unwrap()
        };
        let stores = (0..3).map(open).collect();
        let trio = Self { stores, disks, _members: members };
        trio.wait_until_healthy();
        trio
    }

    pub(crate) fn wait_until_healthy(&self) {
        for n in 0..3 {
            let mut problems = Vec::new();
            let is_healthy = becomes_true(|| {
                problems = self.problems(n);
                problems.is_empty()
            });
            assert!(is_healthy, "member {n} still reports {problems:?}");
        }
    }

    /// Unblocks the disk of a member, and waits until the member reports no more problems.
    pub(crate) fn unblock(&self, n: usize) {
        self.disks[n].set(Syncs::Normal);
        let mut count = 0;
        wait_until(format!("member {n} reports no slow disk"), || {
            count += 1;
            // A member that catches up by a snapshot may not learn the result of a write.
            let _ = self.stores[n].set("/unblocked", count);
            self.problems(n).is_empty()
        });
        self.wait_until_healthy();
    }

    pub(crate) fn problems(&self, n: usize) -> Vec<String> {
        self.stores[n].status().problems
    }

    /// Waits until a member reports a problem with this text.
    pub(crate) fn wait_for_problem(&self, n: usize, text: &str) {
        let mut problems = Vec::new();
        let is_reported = becomes_true(|| {
            problems = self.problems(n);
            problems.iter().any(|problem| problem.contains(text))
        });
        assert!(is_reported, "member {n} does not report {text:?}, but {problems:?}");
    }

    /// The leader and the term, as a member knows them.
    pub(crate) fn leader_at(&self, n: usize) -> (Option<MemberId>, Term) {
        let cluster = self.stores[n].cluster().unwrap();
        let mut known = (None, cluster.term());
        // An election between the two reads would pair the old leader with the new term.
        wait_until("the term stays the same for a moment", || {
            let term = cluster.term();
            known = (cluster.leader(), cluster.term());
            known.1 == term
        });
        known
    }

    pub(crate) fn leader(&self) -> usize {
        let mut leader = None;
        wait_until("a leader", || {
            leader = (0..3).find(|&n| self.stores[n].cluster().unwrap().is_leader());
            leader.is_some()
        });
        leader.unwrap()
    }
}

impl Drop for Trio {
    /// Unblocks all disks, so that the members can be closed.
    fn drop(&mut self) {
        self.disks.iter().for_each(|control| control.set(Syncs::Normal));
    }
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
