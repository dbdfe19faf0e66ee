//! Syncs one batch of writes while the previous batch is applied to the tree.
//!
//! The worker thread normally syncs a batch and then applies it, so the disk and the processor take turns.
//! When many writes are queued, it lets another thread run the syncs:
//!
//! ```text
//!   spinney        append 1 │        │ append 2 │ apply 1 │ append 3 │ apply 2 │ apply 3
//!   spinney-sync            │ sync 1 │          │ sync 2  │          │ sync 3  │
//! ```
//! Such a series of batches is a *run*. Callers usually wait for results before they submit more, so each batch
//! takes only half of the pending writes, and leaves the rest for the next one. That doubles the number of
//! syncs, so it only pays on a disk that is faster than the tree: see [`BatchTimes::favour_overlap`].
//!
//! Invariants:
//! - A batch is applied only after its own sync has succeeded.
//! - The worker holds the writer lock for the whole run, so no other thread finds a sync in progress.

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::write_batch::Writer;
use super::{BATCH_WRITES_MAX, StandaloneEngine};
use crate::consensus::wal::WalError;
use crate::engine::clock::Clock;
use crate::state::replica::{OVERLAPPED_ENTRIES_MIN, SyncJob};

/// A run takes no new batch after this time, because snapshots and status requests need the writer lock too.
const RUN_TIME_MAX: Duration = Duration::from_millis(10);

/// Roughly how long it takes to pass a sync to another thread, and to get its result back.
const HAND_OVER_TIME: Duration = Duration::from_micros(50);

/// Moving averages of how long the steps of recent batches took.
#[derive(Default)]
pub(super) struct BatchTimes {
    sync: Duration,
    apply_per_write: Duration,
}

impl BatchTimes {
    /// Records how long it took to sync and to apply a batch of `writes` writes. Small batches are ignored,
    /// because their fixed costs would make each write look expensive.
    pub(super) fn record(&mut self, writes: usize, sync: Duration, apply: Duration) {
        if writes >= OVERLAPPED_ENTRIES_MIN {
            self.sync = (self.sync * 7 + sync) / 8;
            self.apply_per_write = (self.apply_per_write * 7 + apply.div_f64(writes as f64)) / 8;
        }
    }

    /// Whether this many queued writes are done sooner as two batches that overlap than as one batch.
    /// Overlapping hides the time to apply them, but costs a second sync and two hand-overs.
    pub(super) fn favour_overlap(&self, writes: usize) -> bool {
        writes >= 2 * OVERLAPPED_ENTRIES_MIN
            && self.sync > HAND_OVER_TIME
            && self.apply_per_write.mul_f64(writes as f64) > self.sync + 2 * HAND_OVER_TIME
    }
}

/// The result of a sync of the log, and how long the sync took.
pub(super) struct TimedSync {
    pub(super) result: Result<u64, WalError>,
    pub(super) duration: Duration,
}

impl TimedSync {
    /// Runs `job` on this thread.
    pub(super) fn run(job: SyncJob) -> Self {
        let began = Clock::instant();
        let result = job.run(|_| {});
        Self { result, duration: Clock::since(began) }
    }
}

/// The channels to the thread that syncs the log while the worker applies writes. Dropping them stops it.
pub(super) struct SyncThread {
    jobs: Sender<SyncJob>,
    results: Receiver<TimedSync>,
    /// True from the start of a sync until its result is received.
    is_busy: bool,
}

impl SyncThread {
    /// Starts the thread. Few stores ever need it, so the worker calls this only before its first run.
    pub(super) fn start(engine: &StandaloneEngine) -> io::Result<Self> {
        // The replica asks for one sync at a time, so sending never blocks.
        let (jobs, job_receiver) = bounded(1);
        let (result_sender, results) = bounded(1);
        engine.start_thread("spinney-sync", move |_| {
            for job in job_receiver {
                let _ = result_sender.send(TimedSync::run(job));
            }
        })?;
        Ok(Self { jobs, results, is_busy: false })
    }

    /// Starts a sync, without waiting for it.
    pub(super) fn begin(&mut self, job: SyncJob) {
        self.is_busy = true;
        let _ = self.jobs.send(job);
        // If the sync thread wakes on this core, let it reach the disk before this thread applies a batch.
        std::thread::yield_now();
    }
}

impl StandaloneEngine {
    /// Writes batches from the queue, and lets `thread` sync each while the previous one is applied. Stops when
    /// the queue is empty, the log is full or has failed, or [`RUN_TIME_MAX`] has passed. Returns the idle thread.
    pub(super) fn write_overlapped(&self, writer: &mut Writer, thread: SyncThread) -> Option<SyncThread> {
        let end = Clock::deadline(RUN_TIME_MAX);
        writer.sync_thread = Some(thread);

        self.append_half(writer);
        while let Some(sync) = self.wait_for_sync(writer) {
            // Append the next batch before the replica learns that the sync has ended. It then starts the next
            // sync before it applies the batch that has just become durable.
            if sync.result.is_ok() && !writer.replica.is_blocked() && Clock::instant() < end {
                self.append_half(writer);
            }
            self.apply_synced(writer, sync);
            self.finish(writer);
        }

        #[cfg(feature = "tracing")]
        self.report_problems(writer);
        writer.sync_thread.take()
    }

    /// Appends a batch from the queue to the log. It contains at most half of the writes that have no result yet.
    fn append_half(&self, writer: &mut Writer) {
        let pending = self.queue.len() + writer.replica.waiting();
        self.take_batch(writer, pending.div_ceil(2).min(BATCH_WRITES_MAX));
        if !writer.batch.is_empty() {
            self.write_batch(writer);
        }
    }

    /// Waits until the sync thread has finished its sync. Returns `None` if it is idle.
    fn wait_for_sync(&self, writer: &mut Writer) -> Option<TimedSync> {
        let thread = writer.sync_thread.as_mut()?;
        if !thread.is_busy {
            return None;
        }
        thread.is_busy = false;
        let results = thread.results.clone();

        // Mark the writer as busy, so that the status reports a disk that stalls.
        writer.read_clock(self);
        Some(self.while_published(writer, || results.recv().expect("a sync does not panic")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::model::key::Key;
    use crate::consensus::wal::SimulatedDisk;
    use crate::engine::StoreConfig;
    use crate::engine::admission::WriteReservations;
    use crate::engine::result::pending::{self, WriteAnswer};
    use crate::error::Error;
    use crate::state::tree::{Command, Put, PutMode, Value};

    /// Enough writes for two batches that overlap.
    const WRITES: usize = 2 * OVERLAPPED_ENTRIES_MIN;

    fn open(disk: &SimulatedDisk) -> Arc<StandaloneEngine> {
        let config = StoreConfig {
            segment_bytes: 1 << 20,
            value_bytes: 1 << 10,
            transaction_bytes: 1 << 10,
            ..StoreConfig::default()
        };
        StandaloneEngine::open_on(Arc::new(disk.clone()), config).unwrap()
    }

    fn put(number: usize) -> Command {
        Command::Put(Put {
            key: Key::parse(&format!("/{number}")).unwrap(),
            mode: PutMode::Set,
            value: Value::default(),
            ttl_ms: None,
            dir: false,
            refresh: false,
        })
    }

    /// Queues writes to `/0`, `/1` and so on, writes them in runs, and returns their results. `before_sync` is
    /// called on the sync thread, with the number of earlier syncs.
    fn write_in_runs(engine: &StandaloneEngine, before_sync: impl Fn(usize) + Send) -> Vec<WriteAnswer> {
        let (jobs, job_receiver) = bounded(1);
        let (result_sender, results) = bounded(1);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for (number, job) in job_receiver.iter().enumerate() {
                    before_sync(number);
                    assert!(result_sender.send(TimedSync::run(job)).is_ok());
                }
            });

            // Wait for the spare segment, so that only the log uses the disk from here on.
            let mut writer = engine.queue.lock_writer();
            while !writer.replica.has_no_jobs() {
                engine.job_ended.wait(&mut writer);
            }

            let submit = |number| engine.submit(put(number), WriteReservations::default()).unwrap();
            let writes: Vec<_> = (0..WRITES).map(submit).collect();
            let mut thread = SyncThread { jobs, results, is_busy: false };
            while engine.queue.len() > 0 {
                thread = engine.write_overlapped(&mut writer, thread).unwrap();
                assert!(!writer.replica.is_syncing());
            }
            writes.iter().map(|write| pending::wait(write)).collect()
        })
    }

    /// Returns the number of keys that would survive a loss of power now.
    fn durable_keys(disk: &SimulatedDisk) -> usize {
        let engine = open(&disk.durable());
        engine.close();
        engine.tree().file_count()
    }

    #[test]
    fn overlapping_batches_are_durable_and_applied_in_order() {
        let disk = SimulatedDisk::new();
        let engine = open(&disk);
        let results = write_in_runs(&engine, |_| {});

        assert!(results.iter().all(Result::is_ok));
        assert_eq!(durable_keys(&disk), WRITES);
        let index_of = |number| engine.tree().get(&format!("/{number}")).unwrap().modified();
        assert!((0..WRITES).map(index_of).is_sorted());
        engine.close();
    }

    #[test]
    fn only_the_batches_before_a_failed_sync_are_applied() {
        for good_syncs in 0..2 {
            let disk = SimulatedDisk::new();
            let engine = open(&disk);
            let results = write_in_runs(&engine, |number| {
                if number == good_syncs {
                    disk.fail_sync(0);
                }
            });

            let (succeeded, failed) = results.split_at(good_syncs * WRITES / 2);
            assert!(succeeded.iter().all(Result::is_ok));
            assert!(matches!(failed[0], Err(Error::Unavailable { may_have_applied: true, .. })));
            assert!(failed.iter().all(Result::is_err));
            assert_eq!(engine.tree().file_count(), succeeded.len());
            assert!(durable_keys(&disk) >= succeeded.len());
            engine.close();
        }
    }

    #[test]
    fn batches_overlap_only_if_that_saves_time() {
        let with_sync_of = |micros| BatchTimes {
            sync: Duration::from_micros(micros),
            apply_per_write: Duration::from_micros(2),
        };
        assert!(with_sync_of(200).favour_overlap(256));
        assert!(!with_sync_of(200).favour_overlap(100), "too little work to hide");
        assert!(!with_sync_of(5_000).favour_overlap(256), "a second sync would halve the throughput");
        assert!(!with_sync_of(5).favour_overlap(256), "a sync is quicker than a hand-over");
        assert!(!BatchTimes::default().favour_overlap(10_000), "a store in memory never syncs");
    }
}
