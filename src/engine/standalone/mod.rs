//! The engine of a standalone store, which is a store without a cluster.
//!
//! Whichever thread holds the *writer lock* drives the replica. Start with [`StandaloneEngine::write`]. Then
//! read [`write_queue`], which decides which thread writes, and [`write_batch`], which does the writing.
//!
//! ```text
//!   Store::put    ──► no concurrent write: this thread takes the writer lock ─┐
//!   Store::submit ──► queue ──► worker thread takes the writer lock ──────────┴─► one batch:
//!
//!   replica: propose, append ─► sync on this thread ─► replica: committed, applied, published ─► result
//! ```
//! | thread | runs |
//! | --- | --- |
//! | a caller's | its own write, if there is no concurrent one ([`write_queue`]) |
//! | `spinney` | batches of queued writes, expiry when a key is due, and retries while the disk is full |
//! | `spinney-log` | two threads for new segments and snapshots ([`disk_threads`]) |
//! | `spinney-sync` | delayed syncs, with `Durability::Process` |
//! | `spinney-watch` | slow watchers, while there are any, and the callbacks of subscriptions |
//!
//! Lock order: the writer lock, then the queue lock, then the tree lock. The lock of the watch hub is taken
//! under the writer lock, but never together with the tree lock. No callback runs under any of these locks.
//!
//! Callers that wait for the same batch are woken together: see [`latch`](super::result::latch).
//!
//! Invariants:
//! - Writes enter the log in the order of the queue.
//! - Each write gets one result. If it succeeded, the write is durable, applied and published by then.
//! - After the log has failed, no write succeeds. Reads go on.

mod disk_threads;
mod open;
mod status;
#[cfg(test)]
mod tests;
mod write_batch;
mod write_queue;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_utils::sync::ShardedLockReadGuard;
use parking_lot::{Condvar, Mutex};

use super::QUEUED_WRITE_BYTES;
use super::admission::WriteReservations;
use super::offline::backup::{self, BackupSummary};
use super::result::latch::NextLatch;
use super::result::pending::{self, Queued, WriteAnswer};
#[cfg(feature = "http")]
use super::result::pending::{Outcome, Pending};
use super::shared::Shared;
use super::sync_primitives;
use crate::base::model::ids::Timestamp;
use crate::base::model::ids::{LogIndex, Term};
use crate::base::os::threads::spawn;
use crate::error::Error;
use crate::state::tree::{Command, Tree};
use crate::state::watch::{CatchUp, Watch, WatchRequest};
use status::PublishedStatus;
use write_batch::{DirectWrite, QueuedWrite, Writer};
use write_queue::{Closed, WriteQueue};

/// Maximum size of a batch of queued writes. A larger one would delay the result of its first write.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_WRITES_MAX: usize = 1024;

/// Runs a store without a cluster. It owns the store's replica and threads until [`StandaloneEngine::close`]
/// is called.
pub(crate) struct StandaloneEngine {
    pub(super) shared: Arc<Shared>,
    queue: WriteQueue<Writer, QueuedWrite>,
    /// Blocking callers whose writes are queued wait here, so that all callers of a batch can be woken at
    /// once.
    next_latch: NextLatch,
    published: PublishedStatus,
    /// Notified when a background disk thread has finished a job. Wait on it with the writer lock.
    job_ended: Condvar,
    /// If expiring keys has failed, for example because the log was full, the worker does not retry before
    /// this timestamp, in milliseconds on the store's clock.
    expire_after: AtomicU64,
    /// The timestamp at which the worker checks whether a full disk has space again, or 0 if it is not full.
    retry_at: AtomicU64,
    /// The log index of the last applied entry. `term` is the term of that entry.
    applied: AtomicU64,
    term: AtomicU64,
    /// True if the last batch was written so quickly that a thread of an async runtime can afford to perform
    /// the next write itself.
    is_quick: AtomicBool,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Thread that writes what is in the queue.
    worker: Mutex<Option<JoinHandle<()>>>,
    /// Reference to this engine for threads that start later.
    weak_self: Weak<Self>,
}

impl From<Closed> for Error {
    fn from(Closed: Closed) -> Self {
        Self::Closed
    }
}

impl StandaloneEngine {
    /// Writes `command` and waits for the result. If no other write is pending, the calling thread performs
    /// the write itself.
    pub(crate) fn write(&self, command: Command) -> WriteAnswer {
        if let Some(mut writer) = self.queue.try_lock_writer()
            && !writer.replica.is_blocked()
            && self.queue.is_empty(&mut writer)?
        {
            return match self.write_here(writer, command, WriteReservations::default()) {
                DirectWrite::Done(answer) => answer,
                DirectWrite::Waiting(result) => pending::wait(&result),
            };
        }

        // The writer is busy, so queue the write for the worker's next batch.
        let mut write = QueuedWrite::new(command);
        let (latch, opener) = self.next_latch.join();
        let result = write.attach_responder(Some(opener), WriteReservations::default());
        self.push(write)?;
        latch.wait();
        pending::wait(&result)
    }

    pub(super) fn submit(&self, command: Command, reservations: WriteReservations) -> Queued {
        let mut write = QueuedWrite::new(command);
        let result = write.attach_responder(None, reservations);
        self.push(write)?;
        Ok(result)
    }

    /// Writes on this thread if there are no concurrent writes and the last batch was quick. Otherwise the
    /// same as [`StandaloneEngine::submit`].
    #[cfg(feature = "http")]
    pub(super) fn write_or_submit<T: Outcome>(
        &self,
        command: Command,
        reservations: WriteReservations,
    ) -> Pending<T> {
        if self.is_quick.load(Ordering::Relaxed)
            && let Some(mut writer) = self.queue.try_lock_writer()
            && !writer.replica.is_blocked()
            && self.queue.is_empty(&mut writer) == Ok(true)
        {
            return match self.write_here(writer, command, reservations) {
                DirectWrite::Done(answer) => Pending::ready(answer),
                DirectWrite::Waiting(result) => Pending::new(Ok(result), &self.shared.callbacks),
            };
        }
        Pending::new(self.submit(command, reservations), &self.shared.callbacks)
    }

    fn push(&self, write: QueuedWrite) -> Result<(), Closed> {
        let weight = write.payload.len() + QUEUED_WRITE_BYTES;
        self.queue.push(write, weight)
    }

    pub(crate) fn tree(&self) -> ShardedLockReadGuard<'_, Tree> {
        self.shared.state.tree()
    }

    /// Returns the current time by the clock that the store uses for log entries and TTLs.
    pub(super) fn now(&self) -> Timestamp {
        self.shared.clock.now()
    }

    pub(super) fn pending_requests(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn watch(self: &Arc<Self>, request: WatchRequest) -> Watch {
        let (watch, catch_up) = self.shared.state.begin_watch(request);
        self.start_catch_up(catch_up);
        watch
    }

    /// Writes a backup of the current content to `writer`. Concurrent writes go on.
    pub(super) fn backup(&self, writer: impl Write) -> Result<BackupSummary, Error> {
        let (header, content) = self.queue.lock_writer().replica.capture();
        backup::write(header, content, self.now(), writer)
    }

    /// Runs the worker thread: writes a batch whenever writes are queued or keys are due to expire.
    fn run_worker(&self) {
        let mut batch = Vec::new();
        while self.queue.wait_for_work(|| self.next_timer()) {
            self.write_queued(&mut batch);
            // Callers that have just received a result often write again right away. Yield, so that those
            // writes can join the next batch.
            thread::yield_now();
        }
        // If the log is full, the last writes are still waiting for a snapshot to free space. Let them finish
        // before exiting.
        self.wait_for_log_space(&mut self.queue.lock_writer());
    }

    /// Returns when the worker has to expire keys, or to look for free space.
    fn next_timer(&self) -> Option<Instant> {
        let after = Timestamp::new(self.expire_after.load(Ordering::Relaxed));
        let expiry = self.tree().next_wake().map(|wake| wake.max(after));
        let timer = expiry.into_iter().chain(self.retry_time()).min()?;
        Some(self.shared.clock.instant_of(timer))
    }

    fn retry_time(&self) -> Option<Timestamp> {
        Some(self.retry_at.load(Ordering::Relaxed)).filter(|time| *time != 0).map(Timestamp::new)
    }

    /// Writes one batch from the queue. If the queue is empty, expires the keys that are due. `batch` is an empty
    /// buffer.
    fn write_queued(&self, batch: &mut Vec<QueuedWrite>) {
        let mut writer = self.queue.lock_writer();
        self.wait_for_log_space(&mut writer);

        let bytes_max = BATCH_BYTES_MAX.min(self.shared.config.segment_bytes as usize / 4);
        self.queue.pop_batch(&mut writer, BATCH_WRITES_MAX, bytes_max, batch);
        self.next_latch.renew();

        if !batch.is_empty() {
            self.write_batch(&mut writer, batch.drain(..));
        } else if self.shared.state.is_anything_due(self.now()) {
            self.expire(&mut writer);
        }

        if self.retry_time().is_some_and(|time| time <= self.now()) {
            self.retry(&mut writer);
        }
    }

    /// Returns the log index and the term of the last applied entry.
    pub(super) fn position(&self) -> (LogIndex, Term) {
        let index = self.applied.load(Ordering::Relaxed);
        let term = self.term.load(Ordering::Relaxed);
        (LogIndex::new(index), Term::new(term))
    }

    /// Starts the thread that delivers missed events to watchers which have fallen behind, if `catch_up` asks
    /// for it.
    fn start_catch_up(&self, catch_up: CatchUp) {
        if catch_up == CatchUp::Start {
            let run = |engine: &Arc<Self>| engine.shared.state.run_catch_up();
            if self.start_thread("spinney-watch", run).is_err() {
                self.shared.state.catch_up_not_started();
            }
        }
    }

    /// Starts a thread that [`close`](Self::close) joins.
    fn start_thread(&self, name: &str, run: impl FnOnce(&Arc<Self>) + Send + 'static) -> io::Result<()> {
        let thread = self.spawn(name, run)?;
        let mut threads = self.threads.lock();
        // The system keeps the stack of a finished thread until its handle is joined or dropped.
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
        Ok(())
    }

    fn spawn(&self, name: &str, run: impl FnOnce(&Arc<Self>) + Send + 'static) -> io::Result<JoinHandle<()>> {
        let engine = self.weak_self.upgrade().ok_or_else(|| io::Error::other("the store is being closed"))?;
        spawn(name, move || run(&engine))
    }

    /// Closes the store: writes what is queued, ends all watches, joins the threads, and closes the log.
    /// Further calls do nothing.
    pub(super) fn close(&self) {
        self.queue.close();
        if let Some(worker) = self.worker.lock().take()
            && worker.join().is_ok()
            && !thread::panicking()
        {
            self.snapshot_for_next_start();
        }
        self.shared.callbacks.close();
        // End the watches only after the last write, so that watchers receive all events.
        self.shared.state.close();

        self.stop_disk_threads();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            let _ = thread.join();
        }
        self.close_log();
    }
}
