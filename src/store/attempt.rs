//! [`Attempt`]: the steps of a read-modify-write, which [`Store::transact`] and `Live::update` share.
//!
//! ```text
//!   linearizable read ─► run the closure ─► commit ─► result
//!                             ▲               │ a conflict, or other callers wait
//!                             └─ wait for a turn ◄─┘
//! ```
//! Without a turn, a closure reads committed data. With a turn, it reads a prediction: see `engine/pipeline`. Only its commit proves that
//! the prediction was right. So if it writes nothing, fails or panics, its outcome is discarded, and the closure runs again.
//!
//! If the key is contended already, a first run on committed data would be wasted. So the caller tries to barge as soon as it
//! knows its key: before the run, or at the closure's first read.

use std::future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::{Duration, Instant};

use super::{Store, View, Waiter};
use crate::base::model::codec;
use crate::base::model::key::Key;
use crate::engine::{Barge, Clock, Commit, Deadline, HOLD_MAX, Prediction, Turn};
use crate::error::Error;
use crate::state::tree::{AttributedTransaction, Command};

const RUNS_MAX: usize = 1_000;

/// A closure that outlasts its hold cannot win against a writer that never pauses. It gives up once it has lost this many such
/// runs, and they have taken this long together.
const SLOW_RUNS_MAX: usize = 5;
const SLOW_TIME_MAX: Duration = Duration::from_secs(3);

/// A timeout is blamed on the closure if its slow runs have taken this long. A busy machine can make any single run slow.
const SLOW_TIME_TO_BLAME: Duration = Duration::from_millis(100);

/// Each write to a contended key is compared with this many keys of a hold at most.
const HELD_KEYS_MAX: usize = 16;

/// This fraction of the request timeout is kept for the commit.
const COMMIT_SHARE_DIVISOR: u32 = 4;

/// The encoding of a condition grows by less than this when it gets an image.
const CONDITION_GROWTH_BYTES: usize = 8;

/// What a call carries from one run of its closure to the next.
pub(crate) struct Attempt {
    store: Store,
    deadline: Deadline,
    /// A caller that is still queued then gives up, because its commit would probably end with an unknown outcome.
    queue_deadline: Deadline,
    runs: usize,
    turn: Option<Turn>,
    /// What the last run has read, unless that was committed.
    prediction: Option<Prediction>,
    /// Whether the next run has to read committed data, although it has a turn.
    reads_committed: bool,
    /// Set once [`Prediction::restate`] has failed for this closure, usually because it has read too much.
    cannot_chain: bool,
    /// The keys at which the closure has lost although it had the turn.
    keys_to_hold: Vec<Key>,
    /// When the last run has begun, if it had queued for its turn.
    began: Option<Instant>,
    slow_runs: usize,
    slow_time: Duration,
}

/// The outcome of one run.
pub(crate) enum Run<R, E> {
    /// Pass the command to [`Attempt::commit`]. The result counts only if that succeeds.
    Write(Command, R),
    Done(Result<R, E>),
    /// It has read a prediction, and has no write that could confirm it. Call [`Attempt::run_again`].
    Unconfirmed,
}

/// The turn that a closure has taken at its first read, and the prediction that it has read from then on.
pub(crate) struct BargedRun {
    turn: Turn,
    prediction: Option<Prediction>,
}

impl BargedRun {
    /// Returns the view for the rest of the run, unless `key` is not contended or its turn is taken.
    pub(crate) fn at(store: &Store, key: &Key, view: &View) -> Option<(Self, View)> {
        let Barge::Won(turn) = Turn::barge(store.engine(), key) else { return None };
        let prediction = Some(turn.predict(store.engine())).filter(Prediction::is_ahead);
        let view = match &prediction {
            Some(prediction) => view.clone().predicted(prediction.root().clone(), prediction.index()),
            None => store.view(),
        };
        Some((Self { turn, prediction }, view))
    }
}

impl Attempt {
    /// Prepares the first run. If the closure is known to write a `key` that is contended, it takes the turn first.
    pub(crate) async fn first(store: Store, key: Option<Key>) -> Result<Self, Error> {
        let deadline = store.engine().deadline();
        let queue_deadline =
            deadline.map(|deadline| deadline - Clock::until(deadline) / COMMIT_SHARE_DIVISOR);
        // On stale values, the closure could wrongly fail, panic, or find nothing to change.
        if let Some(read) = store.engine().start_linearizable_read::<()>() {
            read.await?;
        }
        let barge = key.map_or(Barge::Needless, |key| Turn::barge(store.engine(), &key));
        let mut attempt = Self {
            store,
            deadline,
            queue_deadline,
            runs: 0,
            turn: None,
            prediction: None,
            reads_committed: false,
            cannot_chain: false,
            keys_to_hold: Vec::new(),
            began: None,
            slow_runs: 0,
            slow_time: Duration::ZERO,
        };
        match barge {
            Barge::Needless => {}
            Barge::Won(turn) => attempt.turn = Some(turn),
            Barge::Lost(key) => attempt.take_turn(key, false).await?,
        }
        Ok(attempt)
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Whether the next run may [barge](BargedRun::at).
    pub(crate) fn may_barge(&self) -> bool {
        self.runs == 0 && self.turn.is_none()
    }

    /// Runs `closure`, which returns its result, and its writes if it has any.
    pub(crate) fn run<R, E>(
        &mut self,
        closure: impl FnOnce(&Store, View) -> Result<(R, Option<Command>), E>,
    ) -> Run<R, E> {
        let view = self.begin_run();
        let outcome = catch_unwind(AssertUnwindSafe(|| closure(&self.store, view)));
        self.end_run(outcome, None)
    }

    /// Decides whether the `outcome` of a run counts. If it does and is a panic, that panic continues.
    pub(crate) fn end_run<R, E>(
        &mut self,
        outcome: thread::Result<Result<(R, Option<Command>), E>>,
        barged: Option<BargedRun>,
    ) -> Run<R, E> {
        if let Some(BargedRun { turn, prediction }) = barged {
            self.turn = Some(turn);
            self.prediction = prediction;
        }
        match outcome {
            Ok(Ok((result, Some(command)))) => Run::Write(command, result),
            _ if self.prediction.is_some() => Run::Unconfirmed,
            Ok(outcome) => Run::Done(outcome.map(|(result, _)| result)),
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Returns the view that the closure has to read.
    pub(crate) fn begin_run(&mut self) -> View {
        self.runs += 1;
        self.prediction = None;
        let Some(turn) = &self.turn else { return self.store.view() };
        turn.hold(&self.keys_to_hold);
        self.began = turn.has_queued().then(Clock::instant);

        if !std::mem::take(&mut self.reads_committed) {
            self.prediction = Some(turn.predict(self.store.engine())).filter(Prediction::is_ahead);
        }
        match &self.prediction {
            Some(prediction) => self.store.view().predicted(prediction.root().clone(), prediction.index()),
            None => self.store.view(),
        }
    }

    /// Commits the writes of the last run. Completes with the attempt if the closure has to run again.
    pub(crate) fn commit(self, command: Command) -> Waiter<Option<Self>> {
        Waiter::new(self.send(command))
    }

    /// Prepares the run after an [unconfirmed](Run::Unconfirmed) one.
    pub(crate) fn run_again(mut self) -> Waiter<Option<Self>> {
        // A caller that has had the turn for its first run may have nothing to write. It must not stop the chain to find that out.
        if self.runs == 1 {
            self.turn = None;
            self.began = None;
            return Waiter::new(future::ready(Ok(Some(self))));
        }
        Waiter::new(async move { self.wait_for_commits().await.map(|()| Some(self)) })
    }

    async fn send(mut self, mut command: Command) -> Result<Option<Self>, Error> {
        if let Some(prediction) = self.prediction.take() {
            let bytes = codec::encoded_len(&command) + command.checks().len() * CONDITION_GROWTH_BYTES;
            let bytes_left = self.store.engine().config().transaction_bytes.saturating_sub(bytes);
            let mut write = AttributedTransaction::from(command);
            if !prediction.restate(&mut write.transaction, bytes_left) {
                self.cannot_chain = true;
                return self.wait_for_commits().await.map(|()| Some(self));
            }
            command = write.into();
        }

        let run_time = self.began.take().map(Clock::since);
        let (key, has_conflicted) = match self.store.engine().commit(command, self.turn.take(), self.deadline)
        {
            Commit::WouldConflict(key) => (key, true),
            Commit::MustQueue(key) => (key, false),
            Commit::Sent(pending) => match pending.await {
                Err(Error::CompareFailed { key, .. }) => (key, true),
                result => return result.map(|()| None),
            },
        };
        if let Some(run_time) = run_time {
            self.note_lost_turn(&key, run_time);
        }
        self.check_patience()?;
        self.take_turn(key, has_conflicted).await.map(|()| Some(self))
    }

    /// Waits until the closure can run with the turn of `key`.
    async fn take_turn(&mut self, key: Key, has_conflicted: bool) -> Result<(), Error> {
        let engine = self.store.engine();
        let turn = Turn::take(engine, key, has_conflicted, self.queue_deadline).await;
        let turn = turn.map_err(|error| {
            if self.slow_time >= SLOW_TIME_TO_BLAME && engine.has_passed(self.queue_deadline) {
                Error::Contended
            } else {
                error
            }
        })?;
        let can_chain =
            !self.cannot_chain && engine.compares_content() && !turn.has_opaque_link(&self.keys_to_hold);
        self.turn = Some(turn);
        if can_chain { Ok(()) } else { self.wait_for_commits().await }
    }

    /// Waits until the writes in flight have a result, and lets the next run read committed data. The caller keeps its turn, so
    /// that the chain does not grow meanwhile.
    async fn wait_for_commits(&mut self) -> Result<(), Error> {
        self.check_patience()?;
        self.prediction = None;
        if let Some(turn) = &self.turn {
            turn.drain(&self.keys_to_hold).await;
        }
        self.store.engine().check_deadline(self.queue_deadline)?;
        self.reads_committed = true;
        Ok(())
    }

    fn note_lost_turn(&mut self, key: &Key, run_time: Duration) {
        if self.keys_to_hold.len() < HELD_KEYS_MAX && !self.keys_to_hold.contains(key) {
            self.keys_to_hold.push(key.clone());
        }
        if run_time > HOLD_MAX {
            self.slow_runs += 1;
            self.slow_time += run_time;
        }
    }

    fn check_patience(&self) -> Result<(), Error> {
        let is_too_slow = self.slow_runs >= SLOW_RUNS_MAX && self.slow_time >= SLOW_TIME_MAX;
        if self.runs >= RUNS_MAX || is_too_slow { Err(Error::Contended) } else { Ok(()) }
    }
}
