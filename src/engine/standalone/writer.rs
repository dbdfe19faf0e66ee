//! [`Writer`], and the work that a standalone store does under the writer lock: it passes inputs to the [`Replica`],
//! and executes the replica's outputs.
//!
//! ```text
//!   Replica::step ─► append ─► Output::Sync, run on this thread ─► committed ─► tree, watchers ─► result
//!     └── disk or log full: `Error::NoSpace`
//! ```
//! A batch runs on the thread that holds the writer lock: see [`write_queue`](super::write_queue).
//! Slow disk work runs on the [`DiskThreads`], so that writes do not wait for it: new segments, snapshots, and the
//! delayed fsyncs of [`Durability::Process`].

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, iter};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use parking_lot::MutexGuard;

use super::write_queue::Closed;
use crate::base::model::codec;
use crate::base::model::entry::{Entry, EntryId};
use crate::base::model::ids::Timestamp;
use crate::base::os::waiting;
use crate::base::problem::notices;
#[cfg(feature = "tracing")]
use crate::base::problem::tracker::ProblemTracker;
use crate::consensus::raft::{ProposalError, Role};
use crate::engine::admission::WriteReservations;
use crate::engine::clock::Clock;
use crate::engine::result::latch::LatchOpener;
use crate::engine::result::oneshot::Oneshot;
use crate::engine::result::pending::WriteResponse;
use crate::engine::result::responder::Responder;
use crate::engine::{Durability, LatencyHistogram, StandaloneEngine};
use crate::error::{Error, explain};
use crate::state::replica::{
    BackgroundJob, CallerCommand, CallerResponse, ClockReading, Outputs, Replica, ReplicaInput, ReplicaOutput,
};
use crate::state::tree::Command;
use crate::state::watch::CatchUp;

/// Shortest and longest backoff before expiry is retried after the log had no space for it. The backoff
/// starts short and then doubles, because the log often waits only a moment for its next segment, while a
/// disk stays full for long.
const EXPIRY_BACKOFF_MIN: Duration = Duration::from_millis(5);
const EXPIRY_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Interval at which a store with a full disk checks for free space.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// If the last batch took no longer than this, a server thread may perform the next write itself instead of
/// queuing it.
const FAST_BATCH_MAX: Duration = Duration::from_millis(2);

/// Time from a write to its fsync with [`Durability::Process`].
const SYNC_DELAY: Duration = Duration::from_millis(100);

/// Number of threads for background jobs. With two, a new segment does not wait for a snapshot to be written.
const JOB_THREADS: usize = 2;

/// The replica and everything else that is needed to write. The writer lock protects it.
pub(super) struct Writer {
    pub(super) replica: Replica,
    /// The current time as it is passed to the replica. It is refreshed before each input and after each
    /// fsync.
    now: ClockReading,
    /// How long to wait before retrying, if the next attempt to expire keys fails.
    expiry_backoff: Duration,
    callers: BatchCallers,
    outputs: VecDeque<ReplicaOutput>,
    /// Once this is set, all writes fail with it. That happens when the log fails or is closed, or if the
    /// directory was opened read-only.
    pub(super) failure: Option<Arc<Error>>,
    /// The background disk threads. `None` for a store in memory, and while the threads are not running.
    threads: Option<DiskThreads>,
    pub(super) syncs: LatencyHistogram,
    /// The result of the most recent snapshot, for the caller of `take_snapshot` that is waiting for it.
    snapshot_result: Option<Result<(), String>>,
    has_printed_history_warning: bool,
    #[cfg(feature = "tracing")]
    traced: ProblemTracker,
}

impl Writer {
    pub(super) fn new(replica: Replica, now: ClockReading) -> Self {
        Self {
            replica,
            now,
            expiry_backoff: EXPIRY_BACKOFF_MIN,
            callers: BatchCallers::default(),
            outputs: VecDeque::new(),
            failure: None,
            threads: None,
            syncs: LatencyHistogram::default(),
            snapshot_result: None,
            has_printed_history_warning: false,
            #[cfg(feature = "tracing")]
            traced: ProblemTracker::default(),
        }
    }

    /// Prints a notice when snapshots begin to drop the edit history. No other member has a copy, and the warning
    /// in the status ends with the restart that loses the history.
    fn print_history_warning(&mut self) {
        let warning = self.replica.history_warning();
        if !self.has_printed_history_warning
            && let Some(warning) = warning
        {
            notices::print(warning.to_owned());
        }
        self.has_printed_history_warning = warning.is_some();
    }

    /// Runs `call` on the replica with the last reading of the clock. The replica's outputs, such as fsyncs,
    /// are queued until [`StandaloneEngine::drain_outputs`] executes them.
    fn call(
        &mut self,
        engine: &StandaloneEngine,
        call: impl FnOnce(&mut Replica, ClockReading, &mut dyn Outputs),
    ) {
        let Self { replica, now, callers, outputs, .. } = self;
        call(replica, *now, &mut StepOutputs { engine, callers, outputs, openers: Vec::new() });
    }

    /// Refreshes the time that is passed to the replica, and marks the writer as busy. The caller must call
    /// [`StandaloneEngine::drain_outputs`] afterwards, which marks it as idle again.
    pub(super) fn read_clock(&mut self, engine: &StandaloneEngine) {
        let clock = engine.log_clock();
        self.now = if self.replica.has_log() { clock.read() } else { clock.log_reading() };
        engine.published.mark_busy(self.now.running);
    }

    /// Records that the log can no longer be written, and returns the error that explains why.
    fn record_failure(&mut self) -> Arc<Error> {
        let failure = || self.replica.failure().map_or(Error::Closed, |error| error.copy().into());
        Arc::clone(self.failure.get_or_insert_with(|| Arc::new(failure())))
    }
}

/// Why all writes of a batch are refused.
pub(super) enum CannotWrite {
    Failed(Arc<Error>),
    NoSpace(String),
}

impl CannotWrite {
    fn to_error(&self) -> Error {
        match self {
            Self::Failed(cause) => Error::Unavailable { may_have_applied: false, cause: Arc::clone(cause) },
            Self::NoSpace(what) => Error::NoSpace { what: what.clone() },
        }
    }
}

impl StandaloneEngine {
    /// Performs a write on the calling thread, which holds the writer lock.
    pub(super) fn write_inline(
        &self,
        mut writer: MutexGuard<'_, Writer>,
        command: Command,
        reservations: WriteReservations,
    ) -> InlineWrite {
        if let Some(operation) = command.operations().next() {
            self.tree().start_loading(operation.key());
        }
        // A store in memory can skip the encoding. Only the log needs it, because the tree receives the
        // original command.
        let payload = if writer.replica.has_log() { codec::encode_shared(&command) } else { Arc::default() };
        self.write_batch(&mut writer, iter::once(QueuedWrite { command, payload, responder: None }));
        let result = writer.callers.take_inline_result(reservations);
        MutexGuard::unlock_fair(writer);
        result
    }

    /// Performs a write in a store without a log, and drops its result.
    #[cfg(feature = "testing")]
    pub(super) fn write_without_caller(&self, writer: &mut Writer, command: Command) {
        self.write_batch(
            writer,
            iter::once(QueuedWrite { command, payload: Arc::default(), responder: None }),
        );
        writer.callers.inline_result = None;
    }

    /// Writes `batch` with one fsync.
    pub(super) fn write_batch(&self, writer: &mut Writer, batch: impl ExactSizeIterator<Item = QueuedWrite>) {
        let is_synced = self.shared.config.durability == Durability::Disk && writer.replica.has_log();
        let began = if is_synced { Some(Clock::instant()) } else { None };
        let begun = self.begin_term(writer);

        let callers = &mut writer.callers;
        let mut proposals = batch.map(|write| {
            let (token, command) = callers.add(write);
            CallerCommand { token, command, timeout: Duration::MAX }
        });
        if let Err(refusal) = begun {
            let refused: Vec<_> = proposals.map(|proposal| proposal.token).collect();
            for token in refused {
                callers.respond(token, Err(refusal.to_error()));
            }
            self.drain_outputs(writer);
        } else if proposals.len() == 1
            && let Some(CallerCommand { token, command, .. }) = proposals.next()
        {
            // For a single write, use `ReplicaInput::Propose` instead of `ReplicaInput::ProposeAll`, which avoids
            // allocating a `Vec`.
            drop(proposals);
            self.step(writer, ReplicaInput::Propose { token, command });
        } else {
            let all = proposals.collect();
            self.step(writer, ReplicaInput::ProposeAll(all));
        }

        #[cfg(feature = "tracing")]
        self.trace_problems(writer);
        if let Some(began) = began {
            self.was_last_batch_fast.store(Clock::since(began) <= FAST_BATCH_MAX, Ordering::Relaxed);
        }
    }

    #[cfg(feature = "tracing")]
    fn trace_problems(&self, writer: &mut Writer) {
        let (_, mut problems) = self.log_status_of(writer);
        let log_time = self.log_clock().base().after(writer.now.running);
        problems.extend(self.shared.log_time_warning(log_time, writer.now.wall));
        writer.traced.trace(problems, writer.now.running);
    }

    /// Retries the work that has failed for lack of space, so that the store recovers without a write.
    pub(super) fn retry_after_disk_full(&self, writer: &mut Writer) {
        self.retry_at.store(0, Ordering::Relaxed);
        writer.read_clock(self);
        let _ = self.begin_term(writer);
        self.drain_outputs(writer);
        #[cfg(feature = "tracing")]
        self.trace_problems(writer);
    }

    /// Expires the keys that are due. If the log has no space for the expiry entry, retries later.
    pub(super) fn expire(&self, writer: &mut Writer) {
        let began = self.now();
        if self.begin_term(writer).is_ok() {
            self.step(writer, ReplicaInput::Tick);
        }

        if writer.failure.is_some() {
            self.postpone_expiry(Timestamp::new(u64::MAX));
            return;
        }

        // Back off if expiry has failed, for example on a full log. It has failed only if a key remains that
        // was already due at `began`. Other keys may have become due during the fsync, and the worker expires
        // those right away.
        if self.shared.state.is_anything_due(began) {
            self.postpone_expiry(self.now().after(writer.expiry_backoff));
            writer.expiry_backoff = (writer.expiry_backoff * 2).min(EXPIRY_BACKOFF_MAX);
        } else {
            writer.expiry_backoff = EXPIRY_BACKOFF_MIN;
        }
    }

    fn postpone_expiry(&self, until: Timestamp) {
        self.expire_after.store(until.get(), Ordering::Relaxed);
    }

    /// Makes this member the Raft leader, unless it already is. As the only voter, it wins the election at
    /// once.
    ///
    /// The new term needs space in the log. If the disk is full, the store stays readable, and the next batch
    /// retries.
    pub(super) fn begin_term(&self, writer: &mut Writer) -> Result<(), CannotWrite> {
        if writer.failure.is_none() && writer.replica.raft().role() != Role::Leader {
            writer.replica.check_space_for_term().map_err(CannotWrite::NoSpace)?;
            self.step(writer, ReplicaInput::Campaign);
        }
        match &writer.failure {
            Some(cause) => Err(CannotWrite::Failed(Arc::clone(cause))),
            None => Ok(()),
        }
    }

    /// Passes `input` to the replica, and executes all resulting outputs, such as fsyncing the log.
    fn step(&self, writer: &mut Writer, input: ReplicaInput) {
        writer.read_clock(self);
        writer.call(self, |replica, now, outputs| replica.step(now, input, outputs));
        self.drain_outputs(writer);
    }

    /// Executes the replica's outputs, such as fsyncs, until there are no more, and then marks the writer as
    /// idle.
    pub(super) fn drain_outputs(&self, writer: &mut Writer) {
        loop {
            while let Some(output) = writer.outputs.pop_front() {
                self.execute(writer, output);
            }
            // Without a log, there is nothing to fsync or to clean up.
            if writer.replica.has_log() {
                writer.call(self, |replica, now, outputs| replica.flush(now, outputs));
            }
            if writer.outputs.is_empty() {
                break;
            }
        }

        // Publish the index and term of the last applied entry for threads that do not hold the writer lock.
        let EntryId { term, index } = writer.replica.applied();
        self.applied.store(index.get(), Ordering::Relaxed);
        self.term.store(term.get(), Ordering::Relaxed);
        if let Some(threads) = &writer.threads
            && writer.replica.has_unsynced()
        {
            threads.request_sync();
        }
        if writer.replica.needs_retry() && self.retry_time().is_none() {
            let time = self.now().after(DISK_FULL_RETRY_INTERVAL);
            self.retry_at.store(time.get(), Ordering::Relaxed);
            self.queue.set_timer(self.log_clock().instant_of(time));
        }
        self.published.mark_idle();
    }

    fn execute(&self, writer: &mut Writer, output: ReplicaOutput) {
        match output {
            ReplicaOutput::Sync(job) => {
                let began = Clock::instant();
                let synced = self.with_published_status(writer, || job.run(|_| {}));
                writer.syncs.add(Clock::since(began));
                writer.read_clock(self);
                writer.call(self, |replica, now, outputs| {
                    replica.step(now, ReplicaInput::Synced(synced), outputs)
                });
            }
            ReplicaOutput::Run(job) => {
                if let Some(threads) = &writer.threads {
                    threads.run(job);
                }
            }
            ReplicaOutput::Response { token, response } => {
                let unavailable = |may_have_applied, cause| Error::Unavailable { may_have_applied, cause };
                let error = match response {
                    CallerResponse::NoSpace(what) => Error::NoSpace { what },
                    CallerResponse::Refused(ProposalError::Busy) => Error::Busy,
                    CallerResponse::Refused(_) => unavailable(false, writer.record_failure()),
                    _ => unavailable(true, writer.record_failure()),
                };
                writer.callers.respond(token, Err(error));
            }
            ReplicaOutput::SnapshotWritten(result) => {
                writer.snapshot_result = Some(result);
                writer.print_history_warning();
            }
            ReplicaOutput::Failed(_) => {
                writer.record_failure();
            }
            // These outputs cannot occur, because there are no peers, and `StepOutputs` drops applied entries.
            ReplicaOutput::Send(_)
            | ReplicaOutput::Applied(_)
            | ReplicaOutput::Installed(_)
            | ReplicaOutput::Stopped(_)
            | ReplicaOutput::Fault { .. } => debug_assert!(false, "unexpected without a cluster"),
        }
    }

    /// If the log is full, blocks until a snapshot has freed space in it. This applies backpressure to new
    /// writes.
    pub(super) fn wait_for_log_space(&self, writer: &mut MutexGuard<'_, Writer>) {
        while writer.replica.has_delayed_writes() {
            self.job_finished.wait(writer);
        }
    }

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

        for job in waiting::iter(jobs) {
            let done = job.run();
            self.step(&mut self.queue.lock_writer(), ReplicaInput::JobDone(done));
            self.job_finished.notify_all();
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
            self.drain_outputs(&mut writer);
        }

        loop {
            let result = match (&writer.snapshot_result, &writer.failure) {
                (Some(result), _) => result.clone(),
                (None, Some(failure)) => Err(explain(failure)),
                (None, None) => {
                    self.job_finished.wait(&mut writer);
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
        // Check again, because the snapshot that was running may be recent enough.
        if writer.replica.would_snapshot_speed_up_start() {
            writer.read_clock(self);
            writer.call(self, |replica, _, outputs| replica.snapshot_if_it_fits(outputs));
            self.drain_outputs(&mut writer);
            self.wait_for_snapshot_job(&mut writer);
        }
        // The previous snapshot is removed only once the new snapshot's mark is durable.
        while writer.replica.has_unsynced_mark() {
            self.job_finished.wait(&mut writer);
        }
    }

    pub(super) fn wait_for_snapshot_job(&self, writer: &mut MutexGuard<'_, Writer>) {
        while writer.replica.is_taking_snapshot() && writer.failure.is_none() {
            self.job_finished.wait(writer);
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
        // No disk thread is left to wake the callers that wait for a snapshot.
        self.job_finished.notify_all();
    }

    /// Runs the thread `spinney-sync`. After a write, it waits for [`SYNC_DELAY`] before it fsyncs the log,
    /// so that one fsync covers all writes made in the meantime.
    fn sync_with_delay(&self, written: &Receiver<()>, closing: &Receiver<!>) {
        while written.recv().is_ok() {
            let delay = closing.recv_timeout(SYNC_DELAY);
            // Discard the signal from writes made during the delay, because this fsync covers them too.
            let _ = written.try_recv();
            let job = self.queue.lock_writer().replica.begin_sync();
            if let Some(job) = job {
                let synced = job.run(|_| {});
                self.step(&mut self.queue.lock_writer(), ReplicaInput::Synced(synced));
                self.job_finished.notify_all();
            }
            if delay == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }
}

/// The outcome of a write that the caller has run on its own thread.
pub(super) enum InlineWrite {
    /// The write has completed with this result.
    Done(WriteResponse),
    /// The write is waiting for space in the log. Its result will arrive on this channel.
    Waiting(Arc<Oneshot<WriteResponse>>),
}

/// A write that is waiting to be appended to the log, with the means to send its result.
pub(super) struct QueuedWrite {
    command: Command,
    /// The encoded command, as the log stores it.
    pub(super) payload: Arc<[u8]>,
    /// Sends the result to the caller. `None` if the caller performs the write on its own thread, and so
    /// needs no channel.
    responder: Option<Responder<WriteResponse>>,
}

impl QueuedWrite {
    pub(super) fn new(command: Command) -> Self {
        let payload = codec::encode_shared(&command);
        Self { command, payload, responder: None }
    }

    /// Creates and returns the channel on which the caller will receive the result. If the caller will wait
    /// at a latch shared by its whole batch, pass the `opener` that releases that latch when dropped.
    pub(super) fn attach_responder(
        &mut self,
        opener: Option<LatchOpener>,
        reservations: WriteReservations,
    ) -> Arc<Oneshot<WriteResponse>> {
        let (responder, result) = Responder::with_opener(opener);
        self.responder = Some(responder.holding(reservations));
        result
    }

    /// Drops a write that the closed queue has handed back. Its caller gets the returned error, so the write is not lost.
    pub(super) fn refuse(self) -> Closed {
        if let Some(responder) = self.responder {
            responder.holding(WriteReservations::default()).send(Err(Closed.into()));
        }
        Closed
    }
}

/// The callers whose writes have been passed to the replica and have not completed. Each is identified by a
/// token, a sequence number that the replica returns with the result.
#[derive(Default)]
struct BatchCallers {
    /// The token (sequence number) of the caller at the front of `callers`.
    first: u64,
    /// The callers of pending writes, in the order of their sequence numbers, starting at `first`. A slot
    /// becomes `None` when its caller has received the result.
    callers: VecDeque<Option<Caller>>,
    /// If a caller performs its write on its own thread, its result is stored here instead of being sent.
    inline_result: Option<WriteResponse>,
}

struct Caller {
    /// The original command, kept so that the replica does not have to decode it from the log. `None` once it
    /// is applied.
    command: Option<Command>,
    responder: Option<Responder<WriteResponse>>,
}

impl BatchCallers {
    /// Registers the caller of a write. Returns the token that identifies the caller, and the encoded
    /// command.
    fn add(&mut self, write: QueuedWrite) -> (u64, Arc<[u8]>) {
        let QueuedWrite { command, payload, responder } = write;
        self.callers.push_back(Some(Caller { command: Some(command), responder }));
        (self.first + self.callers.len() as u64 - 1, payload)
    }

    fn get(&mut self, token: u64) -> Option<&mut Option<Caller>> {
        let offset = token.checked_sub(self.first)?;
        self.callers.get_mut(usize::try_from(offset).ok()?)
    }

    /// Sends `result` to the caller whose write has the sequence number `token`. A blocked caller wakes only
    /// when the returned handle is dropped, so that all callers of a batch can be woken together.
    fn respond(&mut self, token: u64, result: WriteResponse) -> Option<LatchOpener> {
        let caller = self.get(token)?;
        // Take only the responder and clear the slot in place, because moving the large `Caller` struct would
        // cost more.
        let responder = caller.as_mut()?.responder.take();
        *caller = None;
        while let Some(None) = self.callers.front() {
            self.callers.pop_front();
            self.first += 1;
        }

        let Some(responder) = responder else {
            self.inline_result = Some(result);
            return None;
        };
        responder.send_in_batch(result)
    }

    /// Returns the result of this thread's own write. If the write waits for space in the log, returns the
    /// channel that will have the result.
    fn take_inline_result(&mut self, reservations: WriteReservations) -> InlineWrite {
        if let Some(result) = self.inline_result.take() {
            return InlineWrite::Done(result);
        }

        // Another thread will complete the write, so the caller needs a channel after all.
        let (responder, result) = Responder::new();
        let own = self.callers.iter_mut().flatten().find(|caller| caller.responder.is_none());
        let own = own.expect("a write has a result, or it waits for one");
        own.responder = Some(responder.holding(reservations));
        InlineWrite::Waiting(result)
    }
}

/// Collects the outputs of one call to the replica, such as an fsync. The results of writes are sent
/// immediately, but blocked callers are woken together when this struct is dropped.
struct StepOutputs<'a> {
    engine: &'a StandaloneEngine,
    callers: &'a mut BatchCallers,
    outputs: &'a mut VecDeque<ReplicaOutput>,
    openers: Vec<LatchOpener>,
}

impl Outputs for StepOutputs<'_> {
    fn push(&mut self, output: ReplicaOutput) {
        match output {
            ReplicaOutput::Response { token, response: CallerResponse::Written { result } } => {
                #[cfg(feature = "testing")]
                if let Ok(result) = &result {
                    self.engine.note_held_files(result);
                }
                self.openers.extend(self.callers.respond(token, result.map_err(Error::from)));
            }
            output => self.outputs.push_back(output),
        }
    }

    fn applied(&mut self, _: Cow<'_, [Entry]>) {}

    fn take_command(&mut self, token: u64) -> Option<Command> {
        self.callers.get(token)?.as_mut()?.command.take()
    }

    fn schedule_expiry(&mut self, time: Option<Timestamp>) {
        if let Some(time) = time {
            // Without the worker, keys expire with the next write, which also tries again to start it.
            if let Err(error) = self.engine.start_worker() {
                notices::print(format!("keys expire only with the next write: {}", explain(&error)));
            }
            self.engine.queue.set_timer(self.engine.log_clock().instant_of(time));
        }
    }

    fn catch_up_watchers(&mut self, catch_up: CatchUp) {
        self.engine.start_catch_up(catch_up);
    }
}

/// The channels to the background disk threads. Dropping this struct stops the threads.
struct DiskThreads {
    jobs: Sender<BackgroundJob>,
    /// Tells the sync thread that the log contains unsynced writes. The capacity is one, so repeated signals
    /// are merged.
    unsynced: Sender<()>,
    /// Nothing is ever sent on this channel. Dropping it when the store closes makes the sync thread skip the
    /// rest of its delay.
    _is_open: Sender<!>,
}

impl DiskThreads {
    fn run(&self, job: BackgroundJob) {
        let _ = self.jobs.send(job);
    }

    /// Schedules an fsync of the log, unless one is scheduled already.
    fn request_sync(&self) {
        let _ = self.unsynced.try_send(());
    }
}
