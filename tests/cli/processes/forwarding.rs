//! Writes through a learner, while leaders are killed.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use spinney::{Pending, Store};

use super::cluster::Cluster;
use crate::support::addresses::{free_address, unique_host};
use crate::support::{directory, wait_until};

const WRITERS: usize = 4;

/// Number of concurrent writes of a writer.
const CONCURRENT_WRITES: usize = 8;

/// Number of writes to wait for after each step.
const PROGRESS: usize = 100;

/// Timeout of a write. An election may take long on a busy machine, but a lost write never completes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// State that the writers share.
#[derive(Default)]
struct Shared {
    answered: AtomicUsize,
    has_ended: AtomicBool,
}

impl Shared {
    fn progress(&self, what: &str) {
        let wanted = self.answered.load(Ordering::Relaxed) + PROGRESS;
        wait_until(format!("{PROGRESS} writes {what}"), || self.answered.load(Ordering::Relaxed) >= wanted);
    }

    /// Creates in-order keys, several at a time. Returns each value with its key.
    fn write(&self, asked: &Store, writer: usize) -> Vec<(String, String)> {
        let mut written = Vec::new();
        while !self.has_ended.load(Ordering::Acquire) {
            let values: Vec<_> =
                (0..CONCURRENT_WRITES).map(|n| format!("{writer}-{}", written.len() + n)).collect();
            let pending: Vec<Pending<_>> =
                values.iter().map(|value| asked.put("/queue").value(value).in_order().submit()).collect();
            for (value, pending) in values.into_iter().zip(pending) {
                let change = pending.wait().unwrap_or_else(|error| panic!("{value}: {error}"));
                written.push((value, change.key().to_string()));
                self.answered.fetch_add(1, Ordering::Relaxed);
            }
        }
        written
    }
}

/// Stops the writers when it is dropped, even if the test fails.
struct Ending<'a>(&'a Shared);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
    }
}

/// A killed leader may or may not have committed a forwarded write, and responded to the learner. The learner
/// sends the write to the next leader with the same number, and responds after it has applied the write.
#[test]
#[ignore = "long"]
fn forwarded_writes_are_applied_once_although_leaders_are_killed() {
    let mut cluster = Cluster::of_three(&[]);
    let directory = directory();
    let listen = free_address(&unique_host()).to_string();
    let learner = Store::builder().dir(directory.path()).member("asked").listen(listen).learner();
    let asked = learner.join(cluster.members[0].peers.to_string()).request_timeout(TIMEOUT).open().unwrap();
    let shared = Shared::default();
    let written: Vec<_> = thread::scope(|scope| {
        let ending = Ending(&shared);
        let (asked, shared) = (&asked, &shared);
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| scope.spawn(move || shared.write(asked, writer))).collect();
        for _ in 0..8 {
            shared.progress("before a kill");
            let leader = cluster.leader(&[0, 1, 2]);
            cluster.kill(leader);
            shared.progress("without it");
            cluster.start(leader, "new");
            cluster.wait_until_well();
        }
        drop(ending);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });

    let queue = asked.get_latest("/queue").unwrap();
    let count: usize = written.iter().map(Vec::len).sum();
    assert_eq!(queue.children().count(), count, "a write was applied twice");
    for writes in &written {
        assert!(writes.windows(2).all(|pair| pair[0].1 < pair[1].1), "out of order");
        for (value, key) in writes {
            assert_eq!(asked.get(key.as_str()).unwrap().text(), Some(value.as_str()), "{key}");
        }
    }
}
