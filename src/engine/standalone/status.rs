//! Reports the status of a standalone store, without blocking on a slow disk.
//!
//! The state of the log is protected by the writer lock, which is held during a sync. The writer therefore
//! publishes a copy of the status before each sync. If the lock is held for long for any other reason,
//! callers get the most recent copy.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::StandaloneEngine;
use super::write_batch::Writer;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::consensus::raft::Role;
use crate::engine::LogStats;
use crate::error::explain;

/// Reading the exact status requires the lock that writes hold. A status request waits for it until the
/// current write has been running for this long, and then uses a saved copy. Apart from disk syncs, a write
/// takes microseconds, unless it is very large or the disk stalls.
const STEP_TIMEOUT: Duration = Duration::from_millis(100);

/// If processing one batch of writes takes longer than this, the status reports that the store has stalled.
const STALL_MIN: Duration = Duration::from_secs(1);

const STALLED: &str = "a write has taken more than 1 s: the disk stalls, or the write is very large";

/// State of the log, if there is one, and the problems that keep writes from working.
type LogStatus = (Option<LogStats>, Vec<HealthProblem>);

/// A copy of the writer's status, which other threads can read without taking the writer lock.
#[derive(Default)]
pub(super) struct PublishedStatus {
    status: Mutex<LogStatus>,
    /// True while the writer waits for a disk sync. During that time, `status` is up to date.
    is_syncing: AtomicBool,
    /// When the thread that holds the writer lock began its current operation, in milliseconds since the
    /// clock started. One is added, so that 0 can mean that the writer is idle.
    busy_since: AtomicU64,
}

impl PublishedStatus {
    pub(super) fn mark_busy(&self, running: Duration) {
        self.busy_since.store(u64::try_from(running.as_millis() + 1).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn mark_idle(&self) {
        self.busy_since.store(0, Ordering::Relaxed);
    }

    /// Returns how long the current write has been running, or zero if there is none. `running` is the time
    /// since the clock started.
    fn busy_for(&self, running: Duration) -> Duration {
        let since = self.busy_since.load(Ordering::Relaxed).checked_sub(1);
        since.map_or(Duration::ZERO, |since| running.saturating_sub(Duration::from_millis(since)))
    }
}

impl StandaloneEngine {
    /// State of the log, if there is one, and the problems that keep writes from working.
    pub(in crate::engine) fn log_status(&self) -> LogStatus {
        let published = &self.published;
        let busy_for = published.busy_for(self.shared.clock.log_reading().running);
        if !published.is_syncing.load(Ordering::Acquire)
            && let Some(writer) = self.queue.lock_writer_within(STEP_TIMEOUT.saturating_sub(busy_for))
        {
            let status = self.log_status_of(&writer);
            published.status.lock().clone_from(&status);
            return status;
        }

        // A write holds the lock, perhaps during a slow disk sync, so return the most recently saved copy of
        // the status.
        let (stats, mut problems) = published.status.lock().clone();
        if busy_for > STALL_MIN {
            problems.push(HealthProblem::new(ProblemKind::Stalled, STALLED));
        }
        (stats, problems)
    }

    /// Returns the reason why the store currently refuses writes that need space, or `None` if it has no
    /// problems.
    pub(in crate::engine) fn why_read_only(&self) -> Option<String> {
        let (_, problems) = self.log_status();
        problems.into_iter().map(|problem| problem.text).reduce(|all, text| format!("{all}; {text}"))
    }

    /// Publishes the current status and then runs `sync`, so that other threads can read the status without
    /// waiting for the disk.
    pub(super) fn while_published<T>(&self, writer: &Writer, sync: impl FnOnce() -> T) -> T {
        // Do not check here whether the data directory was removed, because that costs a system call. The
        // sync checks it anyway, and fails if so.
        *self.published.status.lock() = self.describe(writer, false);
        self.published.is_syncing.store(true, Ordering::Release);
        let result = sync();
        self.published.is_syncing.store(false, Ordering::Release);
        result
    }

    pub(super) fn log_status_of(&self, writer: &Writer) -> LogStatus {
        self.describe(writer, writer.replica.is_log_removed())
    }

    fn describe(&self, writer: &Writer, is_log_removed: bool) -> LogStatus {
        let Writer { replica, failure, syncs, .. } = writer;
        let stats = if replica.has_log() {
            Some(LogStats {
                bytes: replica.log_bytes(),
                applied: replica.applied(),
                snapshot: replica.last_snapshot(),
                is_taking_snapshot: replica.is_taking_snapshot(),
                syncs: *syncs,
                // Without other members, a write is committed as soon as it is synced, so the commit
                // latencies are the sync times.
                commits: *syncs,
            })
        } else {
            None
        };

        let mut problems = Vec::new();
        let mut add = |kind, text| problems.push(HealthProblem::new(kind, text));
        if let Some(why) = replica.snapshot_error() {
            add(ProblemKind::SnapshotFailed, format!("the last snapshot failed: {why}"));
        }
        if let Some(failure) = failure {
            let kind = if is_log_removed { ProblemKind::LogRemoved } else { ProblemKind::LogFailed };
            add(kind, format!("nothing can be written: {}", explain(failure)));
        } else if is_log_removed {
            add(ProblemKind::LogRemoved, "nothing can be written: the data directory was removed".to_owned());
        } else if replica.raft().role() != Role::Leader {
            let text = "the disk is full: the store is read-only until there is free space";
            add(ProblemKind::DiskFull, text.to_owned());
        } else if let Some(why) = replica.why_log_full() {
            add(ProblemKind::OnlyDeletes, format!("only deletes are accepted: {why}"));
        }
        problems.extend(self.shared.tree_problem());
        (stats, problems)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use super::*;
    use crate::consensus::wal::SimulatedDisk;
    use crate::engine::StoreConfig;
    use crate::state::tree::Command;

    fn open() -> Arc<StandaloneEngine> {
        StandaloneEngine::open_on(Arc::new(SimulatedDisk::new()), StoreConfig::default()).unwrap()
    }

    #[test]
    fn the_status_during_a_sync_has_all_earlier_writes() {
        let engine = open();
        engine.write(Command::Expire).unwrap();
        let writer = engine.queue.lock_writer();
        let (stats, problems) = engine.while_published(&writer, || engine.log_status());
        assert_eq!(stats.unwrap().applied, writer.replica.applied());
        assert_eq!(problems, []);
        drop(writer);
        engine.close();
    }

    #[test]
    fn a_step_that_stalls_becomes_a_problem() {
        let engine = open();
        let mut writer = engine.queue.lock_writer();
        writer.read_clock(&engine);
        let is_reported = (0..1_000).any(|_| {
            thread::sleep(Duration::from_millis(20));
            let (stats, problems) = engine.log_status();
            stats.is_some_and(|stats| stats.bytes > 0)
                && problems == [HealthProblem::new(ProblemKind::Stalled, STALLED)]
        });
        engine.finish(&mut writer);
        drop(writer);
        assert!(is_reported && engine.log_status().1.is_empty());
        engine.close();
    }
}
