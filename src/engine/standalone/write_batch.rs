//! Writes one batch in a store without a cluster: steps its [`Replica`], and executes the outputs.
//!
//! ```text
//!   Replica::step ─► append ─► Output::Sync, run on this thread ─► committed ─► tree, watchers ─► result
//!     └── disk or log full: `Error::NoSpace`
//! ```
//! All of this runs on the thread that holds the writer lock: see [`write_queue`](super::write_queue).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::disk_threads::DiskThreads;
use crate::base::model::codec;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::Timestamp;
use crate::consensus::raft::{ProposalError, Role};
use crate::engine::admission::Ticket;
use crate::engine::clock::Clock;
use crate::engine::result::latch::Opener;
use crate::engine::result::oneshot::Oneshot;
use crate::engine::result::pending::{Answer, WriteResult};
use crate::engine::result::responder::Responder;
use crate::engine::{Durability, StandaloneEngine, SyncTimes};
use crate::error::Error;
use crate::state::replica::{self, ApplyObserver, ClockReading, Input, Output, Outputs, Proposal, Replica};
use crate::state::tree::{Command, Effect, TreeError, v3};
use crate::state::watch::CatchUp;

/// Shortest and longest pause before expiry is retried after the log had no space for it. The pause starts short
/// and then doubles, because the log often waits only a moment for its next segment, while a disk stays full for long.
const EXPIRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const EXPIRY_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Maximum duration of a batch that counts as quick.
const QUICK_BATCH_MAX: Duration = Duration::from_millis(2);

/// State behind the writer lock.
pub(super) struct Writer {
    pub(super) replica: Replica,
    /// Time that the replica gets. Read again after each sync.
    now: ClockReading,
    /// Pause after the next attempt to expire keys, if that fails.
    expiry_pause: Duration,
    /// Writes of the next batch.
    pub(super) batch: Vec<QueuedWrite>,
    callers: WaitingCallers,
    outputs: VecDeque<Output>,
    /// Error of all further writes: the log has failed or was closed, or the directory is read-only.
    pub(super) failure: Option<Arc<Error>>,
    /// `None` in memory, before the threads are started, and after they are stopped.
    pub(super) threads: Option<DiskThreads>,
    pub(super) syncs: SyncTimes,
    /// Result of the last snapshot, until a caller takes it.
    pub(super) snapshot_result: Option<Result<(), String>>,
    /// Problems that were reported to `tracing`.
    #[cfg(feature = "tracing")]
    reported: crate::base::problem::ReportedProblems,
}

/// One write on its way to the replica.
pub(super) struct QueuedWrite {
    command: Command,
    /// The encoded command, as the log stores it.
    pub(super) payload: Arc<[u8]>,
    /// `None` if the thread that writes the batch is the caller.
    responder: Option<Responder<Answer>>,
}

impl QueuedWrite {
    pub(super) fn new(command: Command) -> Self {
        let payload = codec::encode_shared(&command);
        Self { command, payload, responder: None }
    }

    /// Adds a responder, and returns the channel of the result. `opener` is for a caller that waits at a latch.
    pub(super) fn respond(&mut self, opener: Option<Opener>, ticket: Ticket) -> Arc<Oneshot<Answer>> {
        let (responder, result) = Responder::with_opener(opener);
        self.responder = Some(responder.holding(ticket));
        result
    }
}

/// Callers whose writes the replica has, in the order of their tokens.
#[derive(Default)]
struct WaitingCallers {
    /// Token of the first caller.
    first: u64,
    callers: VecDeque<Option<Caller>>,
    /// Result for the thread that writes the batch.
    own_result: Option<Answer>,
}

struct Caller {
    /// `None` once the command is applied.
    command: Option<Command>,
    responder: Option<Responder<Answer>>,
}

impl WaitingCallers {
    /// Adds the caller of a write. Returns its token and the payload.
    fn add(&mut self, write: QueuedWrite) -> (u64, Arc<[u8]>) {
        let QueuedWrite { command, payload, responder } = write;
        self.callers.push_back(Some(Caller { command: Some(command), responder }));
        (self.first + self.callers.len() as u64 - 1, payload)
    }

    fn get(&mut self, token: u64) -> Option<&mut Option<Caller>> {
        self.callers.get_mut(usize::try_from(token.checked_sub(self.first)?).ok()?)
    }

    /// Sends the result of a write. A caller at a latch wakes when the returned opener is dropped.
    fn answer(&mut self, token: u64, result: Answer) -> Option<Opener> {
        let caller = self.get(token)?;
        // A caller is large, so only its responder is moved.
        let responder = caller.as_mut()?.responder.take();
        *caller = None;
        while let Some(None) = self.callers.front() {
            self.callers.pop_front();
            self.first += 1;
        }
        let Some(responder) = responder else {
            self.own_result = Some(result);
            return None;
        };
        responder.send_in_batch(result)
    }

    /// Returns the result of this thread's own write. If the write waits for space in the log, returns the
    /// channel that will have the result.
    fn take_own_result(&mut self, ticket: Ticket) -> Result<Answer, Arc<Oneshot<Answer>>> {
        self.own_result.take().ok_or_else(|| {
            let (responder, result) = Responder::new();
            let own = self.callers.iter_mut().flatten().find(|caller| caller.responder.is_none());
            own.expect("a write has a result, or it waits for one").responder =
                Some(responder.holding(ticket));
            result
        })
    }
}

/// Receives the outputs of a step. Results are sent at once, and callers at a latch wake when the step ends.
struct Turn<'a> {
    engine: &'a StandaloneEngine,
    callers: &'a mut WaitingCallers,
    outputs: &'a mut VecDeque<Output>,
    openers: Vec<Opener>,
}

impl Outputs for Turn<'_> {
    fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    fn observer(&mut self) -> Option<&mut dyn ApplyObserver> {
        Some(self)
    }
}

impl ApplyObserver for Turn<'_> {
    fn command(&mut self, caller: u64) -> Option<Command> {
        self.callers.get(caller)?.as_mut()?.command.take()
    }

    fn changed(&mut self, next_wake: Option<Timestamp>) {
        if let Some(timer) = next_wake {
            self.engine.queue.set_timer(self.engine.shared.clock.instant_of(timer));
        }
    }

    fn lag(&mut self, catch_up: CatchUp) {
        self.engine.start_catch_up(catch_up);
    }

    fn done(&mut self, caller: u64, result: Result<&[Effect], TreeError>) {
        let changes = |own: &[Effect]| WriteResult::new(own.iter().map(|effect| Arc::clone(&effect.change)));
        self.openers.extend(self.callers.answer(caller, result.map(changes).map_err(Error::from)));
    }

    fn done_v3(&mut self, caller: u64, result: Box<Result<v3::Reply, v3::Error>>) {
        self.openers.extend(self.callers.answer(caller, Ok(WriteResult::V3(result))));
    }
}

impl Writer {
    pub(super) fn new(replica: Replica, now: ClockReading) -> Self {
        Self {
            replica,
            now,
            expiry_pause: EXPIRY_PAUSE_MIN,
            batch: Vec::new(),
            callers: WaitingCallers::default(),
            outputs: VecDeque::new(),
            failure: None,
            threads: None,
            syncs: SyncTimes::default(),
            snapshot_result: None,
            #[cfg(feature = "tracing")]
            reported: crate::base::problem::ReportedProblems::default(),
        }
    }

    /// Calls the replica with the last reading of the clock. [`StandaloneEngine::finish`] executes the outputs.
    pub(super) fn call(
        &mut self,
        engine: &StandaloneEngine,
        call: impl FnOnce(&mut Replica, ClockReading, &mut dyn Outputs),
    ) {
        let Self { replica, now, callers, outputs, .. } = self;
        call(replica, *now, &mut Turn { engine, callers, outputs, openers: Vec::new() });
    }

    /// Reads the clock, before a call that a batch does not begin. [`StandaloneEngine::finish`] must follow.
    pub(super) fn read_clock(&mut self, engine: &StandaloneEngine) {
        self.now = engine.shared.clock.log_reading();
        engine.published.note_busy(self.now.running);
    }

    /// Error of the log after which nothing can be written.
    fn cause(&mut self) -> Arc<Error> {
        let failure = || self.replica.failure().map_or(Error::Closed, |error| error.copy().into());
        Arc::clone(self.failure.get_or_insert_with(|| Arc::new(failure())))
    }
}

impl StandaloneEngine {
    /// Writes on this thread, which holds the writer lock. Returns the result, or the channel that will have
    /// it when the log has space.
    pub(super) fn write_here(
        &self,
        mut writer: MutexGuard<'_, Writer>,
        command: Command,
        ticket: Ticket,
    ) -> Result<Answer, Arc<Oneshot<Answer>>> {
        // Only the log reads the encoding: the tree gets the command from its caller.
        let payload = if writer.replica.has_log() { codec::encode_shared(&command) } else { Arc::default() };
        writer.batch.push(QueuedWrite { command, payload, responder: None });
        self.write_batch(&mut writer);
        writer.callers.take_own_result(ticket)
    }

    /// Writes the batch with one sync.
    pub(super) fn write_batch(&self, writer: &mut Writer) {
        let is_synced = self.shared.config.durability == Durability::Disk && writer.replica.has_log();
        let began = is_synced.then(Clock::instant);
        let begun = self.begin_term(writer);
        let Writer { batch, callers, .. } = writer;
        let mut proposals = batch.drain(..).map(|write| {
            let (token, command) = callers.add(write);
            Proposal { token, command, timeout: Duration::MAX }
        });
        if let Err(refusal) = begun {
            let refused: Vec<_> = proposals.map(|proposal| proposal.token).collect();
            for token in refused {
                callers.answer(token, Err(refusal()));
            }
            self.finish(writer);
        } else if proposals.len() == 1
            && let Some(Proposal { token, command, .. }) = proposals.next()
        {
            drop(proposals);
            self.step(writer, Input::Propose { token, command });
        } else {
            let all = proposals.collect();
            self.step(writer, Input::ProposeAll(all));
        }
        #[cfg(feature = "tracing")]
        {
            let (_, problems) = self.log_status_of(writer);
            writer.reported.update(problems);
        }
        if let Some(began) = began {
            self.is_quick.store(Clock::since(began) <= QUICK_BATCH_MAX, Ordering::Relaxed);
        }
    }

    /// Expires the keys that are due. If the log has no space for that, tries again later.
    pub(super) fn expire(&self, writer: &mut Writer) {
        let began = self.now();
        if self.begin_term(writer).is_ok() {
            self.step(writer, Input::Tick);
        }

        if writer.failure.is_some() {
            self.postpone_expiry(Timestamp::new(u64::MAX));
            return;
        }

        // The attempt has failed only if it left a key that was due when it began. Other keys may have become
        // due during the sync, and the worker expires those right away.
        if self.shared.state.is_anything_due(began) {
            self.postpone_expiry(self.now().after(writer.expiry_pause));
            writer.expiry_pause = (writer.expiry_pause * 2).min(EXPIRY_PAUSE_MAX);
        } else {
            writer.expiry_pause = EXPIRY_PAUSE_MIN;
        }
    }

    fn postpone_expiry(&self, until: Timestamp) {
        self.expire_after.store(until.get(), Ordering::Relaxed);
    }

    /// Makes this member the leader, if it is not yet. As the only voter, it wins the election at once. The new
    /// term needs space in the log: with a full disk the store stays readable, and the next batch tries again.
    /// If nothing can be written, the error creates the refusal for each write.
    pub(super) fn begin_term(&self, writer: &mut Writer) -> Result<(), impl Fn() -> Error + use<>> {
        let mut full = None;
        if writer.failure.is_none() && writer.replica.raft().role() != Role::Leader {
            match writer.replica.check_space_for_term() {
                Ok(()) => self.step(writer, Input::Campaign),
                Err(why) => full = Some(why),
            }
        }
        let failure = writer.failure.clone();
        if failure.is_none() && full.is_none() {
            return Ok(());
        }
        Err(move || match (&failure, &full) {
            (Some(cause), _) => Error::Unavailable { may_have_applied: false, cause: Arc::clone(cause) },
            (None, full) => Error::NoSpace { what: full.clone().unwrap_or_default() },
        })
    }

    /// Gives the replica an input, and executes all that follows.
    pub(super) fn step(&self, writer: &mut Writer, input: Input) {
        writer.read_clock(self);
        writer.call(self, |replica, now, outputs| replica.step(now, input, outputs));
        self.finish(writer);
    }

    /// Executes outputs until there are none.
    pub(super) fn finish(&self, writer: &mut Writer) {
        loop {
            while let Some(output) = writer.outputs.pop_front() {
                self.execute(writer, output);
            }
            writer.call(self, |replica, now, outputs| replica.flush(now, outputs));
            if writer.outputs.is_empty() {
                break;
            }
        }
        let EntryId { term, index } = writer.replica.applied();
        self.applied.store(index.get(), Ordering::Relaxed);
        self.term.store(term.get(), Ordering::Relaxed);
        if let Some(threads) = &writer.threads
            && writer.replica.has_unsynced()
        {
            threads.request_sync();
        }
        self.published.note_idle();
    }

    fn execute(&self, writer: &mut Writer, output: Output) {
        match output {
            Output::Sync(job) => {
                let began = Clock::instant();
                let synced = self.while_published(writer, || job.run(|_| {}));
                writer.syncs.add(Clock::since(began));
                writer.read_clock(self);
                writer.call(self, |replica, now, outputs| replica.step(now, Input::Synced(synced), outputs));
            }
            Output::Run(job) => {
                if let Some(threads) = &writer.threads {
                    threads.run(job);
                }
            }
            Output::Answer { token, answer } => {
                let unavailable = |may_have_applied, cause| Error::Unavailable { may_have_applied, cause };
                let error = match answer {
                    replica::Answer::NoSpace(what) => Error::NoSpace { what },
                    replica::Answer::Refused(ProposalError::Busy) => Error::Busy,
                    replica::Answer::Refused(_) => unavailable(false, writer.cause()),
                    _ => unavailable(true, writer.cause()),
                };
                writer.callers.answer(token, Err(error));
            }
            Output::SnapshotWritten(result) => writer.snapshot_result = Some(result),
            Output::Failed(_) => {
                writer.cause();
            }
            // Without peers there are no messages, and the observer gets the results.
            Output::Send(_)
            | Output::Applied(_)
            | Output::Installed(_)
            | Output::Stopped(_)
            | Output::Fault { .. } => debug_assert!(false, "unexpected without a cluster"),
        }
    }

    /// Backpressure: waits while writes wait for a snapshot that makes the log shorter.
    pub(super) fn wait_for_log_space(&self, writer: &mut MutexGuard<'_, Writer>) {
        while writer.replica.is_blocked() {
            self.job_ended.wait(writer);
        }
    }
}
