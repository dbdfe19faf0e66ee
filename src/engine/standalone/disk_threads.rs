//! The background threads of a standalone store. They do slow disk work, so that writers do not have to wait
//! for it.
//!
//! ```text
//!   spinney-log    two threads for new segments and snapshots
//!   spinney-sync   with Durability::Process: syncs a tenth of a second after a write
//! ```

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use parking_lot::MutexGuard;

use super::write_batch::Writer;
use crate::engine::{Durability, StandaloneEngine};
use crate::error::{Error, explain};
use crate::state::replica::{BackgroundJob, ReplicaInput};

/// Time from a write to its sync with [`Durability::Process`].
const SYNC_DELAY: Duration = Duration::from_millis(100);

/// Number of threads for background jobs. With two, a new segment does not wait for a snapshot to be written.
const JOB_THREADS: usize = 2;

/// The channels to the background disk threads. Dropping this struct stops the threads.
pub(super) struct DiskThreads {
    jobs: Sender<BackgroundJob>,
    /// Tells the sync thread that the log contains unsynced writes. The capacity is one, so repeated signals
    /// are merged.
    unsynced: Sender<()>,
    /// Nothing is ever sent on this channel. Dropping it when the store closes makes the sync thread skip the
    /// rest of its delay.
    _is_open: Sender<Infallible>,
}

impl DiskThreads {
    pub(super) fn run(&self, job: BackgroundJob) {
        let _ = self.jobs.send(job);
    }

    /// Schedules a sync of the log, unless one is scheduled already.
    pub(super) fn request_sync(&self) {
        let _ = self.unsynced.try_send(());
    }
}

impl StandaloneEngine {
    /// Starts the background disk threads. Does nothing for a store in memory, which has no log.
    pub(super) fn start_disk_threads(&self, writer: &mut Writer) -> io::Result<()> {
        if !writer.replica.has_log() {
            return Ok(());
        }

        let (jobs, receiver) = unbounded();
        let (unsynced, written) = bounded(1);
        let (is_open, closing) = bounded(0);
        writer.threads = Some(DiskThreads { jobs, unsynced, _is_open: is_open });

        for _ in 0..JOB_THREADS {
            let receiver = receiver.clone();
            self.start_thread("spinney-log", move |engine| engine.run_jobs(&receiver))?;
        }
        if self.shared.config.durability == Durability::Process {
            self.start_thread("spinney-sync", move |engine| engine.sync_with_delay(&written, &closing))?;
        }
        Ok(())
    }

    fn run_jobs(&self, jobs: &Receiver<BackgroundJob>) {
        // Let the opening thread finish its writes. If a snapshot's fsync failed in between, `open` would report a
        // poisoned log instead of the disk's error.
        drop(self.queue.lock_writer());

        for job in jobs {
            let done = job.run();
            self.step(&mut self.queue.lock_writer(), ReplicaInput::Done(done));
            self.job_ended.notify_all();
        }
    }

    /// Takes a snapshot of the current content. Returns once the snapshot is on disk and has replaced the log
    /// entries that it covers.
    pub(in crate::engine) fn take_snapshot(&self) -> Result<(), Error> {
        let mut writer = self.queue.lock_writer();
        // Let a snapshot that is already running finish first. It is not enough by itself, because it may
        // lack the newest writes.
        self.wait_for_snapshot_job(&mut writer);
        if !writer.replica.has_log() {
            return Ok(());
        }

        writer.snapshot_result = None;
        if writer.failure.is_none() {
            writer.read_clock(self);
            writer.call(self, |replica, _, outputs| replica.snapshot_now(outputs));
            self.finish(&mut writer);
        }

        loop {
            let result = match (&writer.snapshot_result, &writer.failure) {
                (Some(result), _) => result.clone(),
                (None, Some(failure)) => Err(explain(failure)),
                (None, None) => {
                    self.job_ended.wait(&mut writer);
                    continue;
                }
            };
            return result.map_err(|why| Error::NotSaved { why });
        }
    }

    /// Lets a small store take a snapshot before it closes. A failure only makes the next start slower.
    pub(super) fn snapshot_for_next_start(&self) {
        let mut writer = self.queue.lock_writer();
        if writer.replica.would_snapshot_speed_up_start() {
            self.wait_for_snapshot_job(&mut writer);
        }
        // Ask again, because the snapshot that was running may be recent enough.
        if writer.replica.would_snapshot_speed_up_start() {
            writer.read_clock(self);
            writer.call(self, |replica, _, outputs| replica.snapshot_if_it_fits(outputs));
            self.finish(&mut writer);
            self.wait_for_snapshot_job(&mut writer);
        }
        // The previous snapshot is removed only once the new one's mark is durable.
        while writer.replica.has_unsynced_mark() {
            self.job_ended.wait(&mut writer);
        }
    }

    pub(super) fn wait_for_snapshot_job(&self, writer: &mut MutexGuard<'_, Writer>) {
        while writer.replica.is_taking_snapshot() && writer.failure.is_none() {
            self.job_ended.wait(writer);
        }
    }

    /// Tells the background disk threads to stop, and cancels a snapshot in progress.
    pub(super) fn stop_disk_threads(&self) {
        let mut writer = self.queue.lock_writer();
        writer.threads = None;
        writer.replica.cancel_snapshot();
    }

    /// Closes the log. Later writes fail.
    pub(super) fn close_log(&self) {
        let mut writer = self.queue.lock_writer();
        writer.failure.get_or_insert_with(|| Arc::new(Error::Closed));
        // An idle store has not noticed if the wall clock was set since its last write.
        writer.replica.record_lag(self.shared.clock.read());
        // An error can be ignored. It leaves the log in the same state as a crash would, and the next start
        // recovers from that.
        let _ = writer.replica.close_log();
    }

    /// Runs the thread `spinney-sync`. After a write, it waits for [`SYNC_DELAY`] before it syncs the log, so
    /// that one sync covers all writes made in the meantime.
    fn sync_with_delay(&self, written: &Receiver<()>, closing: &Receiver<Infallible>) {
        while written.recv().is_ok() {
            let delay = closing.recv_timeout(SYNC_DELAY);
            // Discard the signal from writes made during the delay, because this sync covers them too.
            let _ = written.try_recv();
            let job = self.queue.lock_writer().replica.begin_sync();
            if let Some(job) = job {
                let synced = job.run(|_| {});
                self.step(&mut self.queue.lock_writer(), ReplicaInput::Synced(synced));
                self.job_ended.notify_all();
            }
            if delay == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }
}
