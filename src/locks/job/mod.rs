//! [`Job`]: work that one replica of a service completes in each period.
//!
//! A job is a lock, plus a hidden key in the lock's directory that records the last completed period.
//! `planner.rs` makes all decisions, and `driver.rs` carries them out and reports problems to the store.
//! This file contains the public API.

pub(crate) mod driver;
pub(crate) mod planner;
mod schedule;

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
pub use schedule::Schedule;

use super::{Lock, TTL_DEFAULT, contenders};
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::problem::notices;
use crate::error::Error;
use crate::state::tree::AttributedTransaction;
use crate::store::{IntoValue, Store, Transaction};
use driver::{JobDriver, catch_panic, poll_work};
use planner::JobSpan;

/// The result of the user's work. The error is boxed, so that the work can use `?` on errors of any type.
type WorkResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

type ErrorCallback = Box<dyn Fn(&str) + Send + Sync>;

/// Work that one replica of a service completes in each period, from [`Store::job`].
///
/// Every replica calls [`run`](Job::run) or [`run_blocking`](Job::run_blocking). When a period begins, one of
/// them does the work. If it returns an error, panics or dies, another replica takes over. Periods that were
/// missed entirely are skipped.
///
/// **Work outside the store can run again.** If a replica crashes after it has sent an email, but before the
/// period is recorded as done, the next replica sends that email again. Only the writes that you pass to
/// [`JobRun::write_when_done`] are applied exactly once.
///
/// ```
/// # #[cfg(feature = "http")]
/// # fn start(store: spinney::Store) -> Result<(), spinney::Error> {
/// let job = store.job("/jobs/report", "daily at 02:00 UTC".parse()?)?;
/// tokio::spawn(job.run(async move |run| {
///     let report = format!("42 invoices until {}", run.period());
///     run.write_when_done(store.txn().set("/reports/latest", report))?;
///     Ok(())
/// }));
/// # Ok(())
/// # }
/// ```
///
/// # The record
///
/// The hidden key `_done` in the job's directory is its *record*: the start of the last period that needs no run.
/// It has a TTL of ten years, and counts as kept alive. So it adds nothing to the [edits](Store::edits), and a revert leaves it alone.
///
/// | situation | what happens |
/// | --- | --- |
/// | A run fails | That replica backs off for 1 s, and twice as long after each further failure, up to 5 minutes. The next period ends the backoff |
/// | A run outlasts its period | It completes the period in which it began. Then the current period runs at once |
/// | Replicas have different schedules, as during a deploy | Each runs its current period if that period began after the recorded one. So both schedules apply, but runs never overlap |
/// | A deploy changes the time of a daily job | A starting replica catches up on its current period only if that period began at least 12 hours after the recorded one |
/// | The record is deleted, unreadable, or more than 5 minutes in the future | A running replica writes back the last value that it saw, so the current period may run again. If it saw none, the job starts as a new one |
/// | A backup is restored | The record is rolled back together with the job's results, so the current period runs unless the backup contains it |
///
/// To run the current period again, set the record to an earlier period, such as `2026-03-01T02:00:00Z`. To
/// keep the job from running, hold the ordinary [lock](Store::lock) at the job's key. To remove a job, stop
/// it on all replicas, and then delete its directory.
#[must_use = "call `run` or `run_blocking` to take part in the job"]
pub struct Job {
    store: Store,
    key: Key,
    record_key: Key,
    schedule: Schedule,
    ttl: Duration,
    holder: Vec<u8>,
    on_error: Option<ErrorCallback>,
    /// By how much a test had advanced the store's time when the job was created. Later jumps count as time for which the
    /// job has run, even if its thread or task has not started yet.
    skipped_before: Duration,
}

impl Job {
    pub(super) fn new(store: &Store, key: &str, schedule: Schedule) -> Result<Self, Error> {
        let schedule = schedule.check()?;
        let key = super::parse(key)?;
        if key.is_root() {
            let reason = "a job needs a directory of its own, such as /jobs/report".to_owned();
            return Err(Error::InvalidLock { key: Some(key), reason });
        }
        store.engine().check_mirrored(&key)?;
        contenders::check(&store.view(), &key)?;

        // Build a write and discard it, only to check the key against the store's limits.
        let record_key = key.join(contenders::JOB_RECORD_NAME)?;
        store.txn().put(&key, |put| put.in_order()).into_command()?;

        let (_, skipped_before) = store.engine().now_and_skipped();
        let store = store.clone();
        Ok(Self {
            store,
            key,
            record_key,
            schedule,
            ttl: TTL_DEFAULT,
            holder: Vec::new(),
            on_error: None,
            skipped_before,
        })
    }

    /// Time after which another replica takes over from one that has crashed. Default: 10 s. It does not limit
    /// how long the work may take. For the minimum, see [`LockBuilder::ttl`](super::LockBuilder::ttl).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets a label, such as a host name, that shows operators who runs the job. It is empty by default.
    pub fn value(mut self, holder: impl IntoValue) -> Self {
        self.holder = holder.into_value();
        self
    }

    /// Passes a message to `report` whenever a run fails, or the store keeps the job from running. By default,
    /// these messages are [printed](crate::set_notice_handler), so that a job never fails unnoticed.
    ///
    /// Either way, [`Status::warnings`](crate::Status::warnings) lists the failure until the job works again. It also
    /// lists a run that takes longer than a period. Such an overrun is not a failure, so it is not passed to
    /// `report`.
    pub fn on_error(mut self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_error = Some(Box::new(report));
        self
    }

    /// Calls `work` whenever it is this replica's turn, until the store is closed. It works on any async runtime.
    ///
    /// A period is done when `work` returns `Ok`. If this replica loses the job's lock in the meantime, the
    /// future of `work` is dropped. To stop taking part, drop the future of this call. Until then, the future
    /// keeps the store open, unless you call [`Store::shutdown`] or [`Store::close`]. Only a shutdown waits
    /// for the work to be dropped, so `close` can leave the lock to expire.
    ///
    /// Each run uses a clone of `work`. If the closure owns a value that cannot be cloned, put it into an [`Arc`].
    /// Give your helper functions the error type `Box<dyn Error + Send + Sync>`, because `?` cannot convert a plain
    /// `Box<dyn Error>` into it.
    ///
    /// # Errors
    ///
    /// Failed runs and outages do not end the job: see [`Job::on_error`]. The job fails only if its TTL is
    /// too short, if no thread can be started for its timer, or if the store can never write again, for
    /// example because its member was removed.
    pub async fn run(self, work: impl AsyncFn(JobRun) -> WorkResult + Clone) -> Result<(), Error> {
        let mut driver = JobDriver::new(self, JobSpan::Forever)?;
        while let Some(run) = driver.next_run().await? {
            // The work is dropped at the end of this block, so it has stopped before the lock is released.
            let outcome = {
                let mut lost = run.lock.lost();
                let mut running = pin!(call_once(work.clone(), run));
                poll_fn(|context| poll_work(running.as_mut(), &mut lost, context)).await
            };
            driver.end_run(outcome);
        }
        Ok(())
    }

    /// Like [`Job::run`], but blocks this thread. A thread cannot be cancelled, so long work should check
    /// `run.lock().is_held()` between its steps, and return when that is false.
    ///
    /// Closing the store makes `is_held` false at once, but the lock is released only when `work` has
    /// returned. If `work` takes more than three seconds, the store closes, and the lock is left to expire.
    ///
    /// # Errors
    ///
    /// The same as for [`Job::run`].
    pub fn run_blocking(self, mut work: impl FnMut(JobRun) -> WorkResult) -> Result<(), Error> {
        let mut driver = JobDriver::new(self, JobSpan::Forever)?;
        while let Some(run) = driver.wait_for_next_run()? {
            driver.end_run(catch_panic(|| work(run)).and_then(|outcome| outcome));
        }
        Ok(())
    }

    /// Tells the user what has happened, and returns that message. `what` continues a sentence that begins with the
    /// job's name.
    fn report(&self, what: fmt::Arguments<'_>) -> String {
        let message = format!("job {} {what}", self.key);
        match &self.on_error {
            Some(on_error) => on_error(&message),
            None => notices::print(message.clone()),
        }
        message
    }
}

/// Calls `work` by value. If an async closure that contains a reference is called by reference instead, the
/// compiler cannot prove that its future is `Send`, so the job could not be spawned.
async fn call_once(work: impl AsyncFnOnce(JobRun) -> WorkResult, run: JobRun) -> WorkResult {
    work(run).await
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("key", &self.key)
            .field("schedule", &self.schedule)
            .finish_non_exhaustive()
    }
}

/// One attempt to complete a period of a [`Job`]. It is valid until the work that received it returns.
pub struct JobRun {
    period: Timestamp,
    lock: Arc<Lock>,
    writes: Arc<Mutex<AttributedTransaction>>,
}

impl JobRun {
    /// The time at which the period began. All attempts at one period get the same value, so another system
    /// can use it as an idempotency key.
    #[must_use]
    pub fn period(&self) -> Timestamp {
        self.period
    }

    /// The lock that this replica holds during the run, for its [fencing token](Lock::token), for
    /// [`Lock::is_held`] and for [`Transaction::check_held`].
    pub fn lock(&self) -> &Lock {
        &self.lock
    }

    /// Keeps `transaction` until the work returns `Ok`, and then commits it together with the record that the
    /// period is done. Its writes are therefore applied exactly once for each completed period.
    ///
    /// Several calls add up to one transaction on the job's store. If the store refuses it, for example because
    /// a condition does not hold, the run has failed.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`] or [`Error::TooLarge`] if `transaction` is invalid, and [`Error::LeaseLost`] if the
    /// run is over.
    pub fn write_when_done(&self, transaction: Transaction<'_>) -> Result<(), Error> {
        let added = AttributedTransaction::from(transaction.into_command()?);
        if let Some(loss) = self.lock.loss() {
            return Err(Error::LeaseLost { key: self.lock.key().clone(), loss });
        }

        let mut writes = self.writes.lock();
        writes.transaction.checks.extend(added.transaction.checks);
        writes.transaction.operations.extend(added.transaction.operations);
        writes.advance_to = writes.advance_to.max(added.advance_to);
        if added.attribution.note.is_some() {
            writes.attribution = added.attribution;
        }
        Ok(())
    }
}

impl fmt::Debug for JobRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobRun")
            .field("period", &self.period)
            .field("lock", &self.lock)
            .finish_non_exhaustive()
    }
}
