//! [`JobDriver`] carries out the decisions of the [`Planner`] on a store. It leaves only the user's work to
//! its caller, so threads, async tasks and the CLI all share this code.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::planner::{JobAction, JobEvent, JobReading, JobSpan, Planner};
use super::{Job, JobRun, WorkResult};
use crate::base::model::ids::Timestamp;
use crate::base::model::{duration, rfc3339};
use crate::base::node::Node;
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::engine::{Clock, TimerHandle};
use crate::error::{Error, ErrorKind, Loss, explain};
use crate::locks::{Lock, contenders, service};
use crate::state::tree::{AttributedTransaction, Role};
use crate::state::watch::Watch;
use crate::store::{Transaction, Waiter, block_on};

/// The TTL of a job's record, about ten years. The record is not meant to expire. It has a TTL because only
/// such a key can count as kept alive.
const RECORD_TTL: Duration = Duration::from_secs(3650 * 24 * 3600);

/// Runs one job on one service replica. Dropping the driver releases the job's lock.
pub(crate) struct JobDriver {
    job: Job,
    span: JobSpan,
    planner: Planner,
    /// The action that has to be carried out next.
    action: JobAction,
    started: Instant,
    /// The store's time when the planner chose `action`.
    planned_at: Timestamp,
    /// Ends a sleep when the record changes or the store closes.
    watch: Watch,
    /// The record as it was last read, or `None` if it was missing.
    record: Option<Node>,
    /// True once a read has shown that the job's directory is not used for other data.
    has_checked_directory: bool,
    lock: Option<Arc<Lock>>,
    /// The thread that does the work, or `None` if the job is async.
    thread: Option<ThreadId>,
    /// The writes that the current run wants to commit together with the record.
    writes: Arc<Mutex<AttributedTransaction>>,
    /// The error of the last failed commit. It is reported only if the period turns out to be incomplete.
    commit_error: Option<Error>,
    /// True if an attempt to commit the current run has ended with an unknown outcome.
    may_have_committed: bool,
    /// The kind of the store's error that was last reported, so that an outage is reported only once.
    reported: Option<ErrorKind>,
    problems: JobProblems,
}

impl JobDriver {
    pub(crate) fn new(job: Job, span: JobSpan) -> Result<Self, Error> {
        if let Err(error) = service::check_ttl(&job.store, job.ttl, Some(&job.key)) {
            // A service may never check the result of a spawned task, whereas the CLI prints the error.
            if span == JobSpan::Forever {
                report_and_flush(&job, format_args!("cannot start: {error:#}"));
            }
            return Err(error);
        }

        Ok(Self {
            span,
            planner: Planner::new(job.schedule, span),
            action: JobAction::Read,
            started: Clock::instant(),
            planned_at: Timestamp::default(),
            watch: job.store.watch(&job.record_key).signal().start()?,
            record: None,
            has_checked_directory: false,
            lock: None,
            thread: None,
            writes: Arc::default(),
            commit_error: None,
            may_have_committed: false,
            reported: None,
            problems: JobProblems::new(&job),
            job,
        })
    }

    /// Commits the previous run if it has succeeded, and waits until this replica has to do the work again.
    /// Returns `None` when the job is over. Pass the outcome of the work to [`JobDriver::end_run`].
    pub(crate) async fn next_run(&mut self) -> Result<Option<JobRun>, Error> {
        loop {
            let outcome = match self.action {
                JobAction::Read => self.read().await,
                JobAction::Sleep(duration) => self.sleep(duration).await,
                JobAction::Repair(period) => self.repair(period).await,
                JobAction::Acquire => self.acquire().await,
                JobAction::Work(period) => match self.held_lock().begin_work(self.thread) {
                    Ok(()) => return Ok(Some(self.start_run(period))),
                    Err(error) => Err(error),
                },
                JobAction::Commit(period) => Ok(self.commit(period).await),
                JobAction::ReportUnrecorded => self.report_unrecorded(),
                JobAction::Finish => return Ok(None),
            };

            match outcome {
                Ok(event) => self.advance(event),
                // Errors are expected during a shutdown, for example because the member leaves its cluster.
                Err(_) if self.job.store.is_closing() => return Ok(None),
                Err(error) if self.can_retry(&error) => {
                    self.report_once(&error);
                    self.advance(JobEvent::Failed);
                }
                Err(error) if self.span == JobSpan::OnePeriod => return Err(error),
                Err(error) if matches!(error.root_cause(), Error::Closed) => return Ok(None),
                Err(error) => {
                    // Report the error as well, because the application might never check the result of a
                    // spawned task.
                    report_and_flush(&self.job, format_args!("has stopped: {error:#}"));
                    return Err(error);
                }
            }
        }
    }

    /// Like [`JobDriver::next_run`], but blocks this thread, which must also do the work.
    pub(crate) fn wait_for_next_run(&mut self) -> Result<Option<JobRun>, Error> {
        self.thread = Some(thread::current().id());
        let mut next = pin!(self.next_run());
        block_on(|context| next.as_mut().poll(context))
    }

    /// Takes the outcome of the work. After a failure, this releases the lock.
    pub(crate) fn end_run(&mut self, outcome: WorkResult) {
        self.problems.end_run();
        let Err(error) = outcome else { return self.advance(JobEvent::Succeeded) };
        match error.downcast_ref::<Loss>() {
            Some(Loss::Closed) => {}
            Some(loss) => {
                self.report_failure(format_args!("was cancelled, because its lock is lost: {loss}"))
            }
            None => self.report_failure(format_args!("has failed: {}", explain(&*error))),
        }
        self.advance(JobEvent::Failed);
    }

    fn advance(&mut self, mut event: JobEvent) {
        let (now, skipped) = self.job.store.engine().now_and_skipped();
        let elapsed = Clock::since(self.started) + skipped.saturating_sub(self.job.skipped_before);
        if let JobEvent::Read(reading) = &mut event {
            reading.now = reading.now.max(now);
        }
        self.planned_at = now;
        self.action = self.planner.step(event, elapsed);
        if !self.planner.needs_lock() {
            self.release();
        }

        // The job is working normally again, so the next error must be reported.
        if let (JobEvent::Read(reading), JobAction::Sleep(_) | JobAction::Work(_)) = (event, self.action) {
            self.reported = None;
            self.problems.note_progress(reading.done, matches!(self.action, JobAction::Sleep(_)));
        }
    }

    /// Releases the lock, even if the user's work has kept its [`JobRun`].
    fn release(&mut self) {
        if let Some(lock) = self.lock.take() {
            lock.release_in_background();
        }
    }

    /// Returns true if the job continues after the current action has failed with `error`.
    fn can_retry(&self, error: &Error) -> bool {
        // A failed sleep cannot be retried after a backoff, and an unrecorded run is not a failed request.
        if matches!(self.action, JobAction::Sleep(_) | JobAction::ReportUnrecorded) {
            return false;
        }
        if self.span == JobSpan::OnePeriod {
            return matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::LeaseLost);
        }

        match (error, error.root_cause()) {
            // This error does not tell why the store has stopped. The next action finds out.
            (Error::LeaseLost { .. }, _) => true,
            // A mirror resumes when its servers get their data back.
            (_, Error::Stopped { .. }) => self.job.store.engine().is_mirror(),
            _ => error.kind() != ErrorKind::Stopped,
        }
    }

    fn report_once(&mut self, error: &Error) {
        if self.reported != Some(error.kind()) && !matches!(error.root_cause(), Error::Closed) {
            self.reported = Some(error.kind());
            self.problems.note_blocked(self.job.report(format_args!("is waiting: {error:#}")));
        }
    }

    fn report_failure(&self, what: fmt::Arguments<'_>) {
        self.problems.note_failure(self.job.report(what));
    }
}

/// Carrying out the planner's actions.
impl JobDriver {
    async fn read(&mut self) -> Result<JobEvent, Error> {
        // The read includes all changes that the watch has seen so far, so they need not end the next sleep.
        while self.watch.try_recv().is_ok() {}

        let store = &self.job.store;
        let view = store.latest().await?;
        if !self.has_checked_directory {
            contenders::check(&view, &self.job.key)?;
            self.has_checked_directory = true;
        }

        self.record = view.root().descendant(&self.job.record_key).cloned();
        let text = self.record.as_ref().and_then(Node::text);
        Ok(JobEvent::Read(JobReading {
            done: text.and_then(|text| rfc3339::parse(text.trim())),
            now: view.time(),
            cluster: store.engine().identity().cluster,
        }))
    }

    async fn sleep(&self, duration: Duration) -> Result<JobEvent, Error> {
        // The store's time can jump ahead, and it can stand still. So the sleep ends as soon as either clock says so.
        let engine = self.job.store.engine();
        let mut timer = pin!(engine.timers().sleep(duration));
        let mut store_timer = pin!(engine.sleep_until(self.planned_at + duration));
        let woken = poll_fn(|context| match self.watch.poll_recv(context) {
            Poll::Ready(Some(_)) => Poll::Ready(Ok(())),
            Poll::Ready(None) => Poll::Ready(Err(Error::Closed)),
            Poll::Pending if let Poll::Ready(result) = timer.as_mut().poll(context) => Poll::Ready(result),
            Poll::Pending => store_timer.as_mut().poll(context),
        });

        if let Err(error) = woken.await {
            // A watch also ends if this member was removed or has failed. A read then returns the reason.
            self.job.store.latest().await?;
            return Err(error);
        }
        Ok(JobEvent::Succeeded)
    }

    async fn repair(&self, period: Timestamp) -> Result<JobEvent, Error> {
        let key = &self.job.record_key;
        let check = self.job.store.txn().check(key);
        let transaction = match &self.record {
            Some(node) if node.is_dir() => {
                return Err(Error::NotAFile { key: key.clone(), index: self.job.store.index() });
            }
            Some(node) => check.is(node.value()),
            None => check.absent(),
        };

        match self.with_record(transaction, period).await {
            Ok(_) if self.record.is_some() => {
                self.job
                    .report(format_args!("has reset {key} to {period}, because it held no time in the past"));
            }
            // If the condition has failed, another replica was faster.
            Ok(_) | Err(Error::CompareFailed { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(JobEvent::Succeeded)
    }

    async fn acquire(&mut self) -> Result<JobEvent, Error> {
        let Job { store, key, ttl, holder, .. } = &self.job;
        let lock = store.lock(key).ttl(*ttl).value(holder).acquire().await?;
        self.lock = Some(Arc::new(lock));
        Ok(JobEvent::Succeeded)
    }

    fn start_run(&mut self, period: Timestamp) -> JobRun {
        self.writes = Arc::default();
        self.may_have_committed = false;
        // A command that runs once has no later period to miss.
        if self.span == JobSpan::Forever {
            self.problems.begin_run(&self.job, period);
        }
        JobRun { period, lock: self.held_lock(), writes: Arc::clone(&self.writes) }
    }

    async fn commit(&mut self, period: Timestamp) -> JobEvent {
        let lock = self.held_lock();
        let writes = self.writes.lock().clone();
        let transaction = Transaction::resume(&self.job.store, writes).check_held(&lock).delete(lock.key());

        let result = self.with_record(transaction, period).await;
        self.may_have_committed |= result.as_ref().is_err_and(Error::may_have_applied);
        match result {
            Ok(_) => JobEvent::Succeeded,
            Err(error) if is_outage(&error) && lock.is_held() => JobEvent::Interrupted,
            Err(error) => {
                // If the lock is lost, report the loss, which is easier to understand than the failed
                // condition.
                self.commit_error = Some(match lock.loss() {
                    Some(loss) => Error::LeaseLost { key: lock.key().clone(), loss },
                    None => error,
                });
                JobEvent::Failed
            }
        }
    }

    fn report_unrecorded(&mut self) -> Result<JobEvent, Error> {
        let error = self.commit_error.take().expect("the planner reports only after a failed commit");
        if self.span == JobSpan::OnePeriod {
            return Err(error);
        }
        let outcome = if self.may_have_committed {
            "may run again, because its completion was not confirmed"
        } else {
            "has failed to commit, and will run again"
        };
        self.report_failure(format_args!("{outcome}: {error:#}"));
        Ok(JobEvent::Succeeded)
    }

    /// Adds the operations that set the record to `period`. The record is kept alive, so that the history, reverts
    /// and imports leave it alone. The refresh tells that to members of 0.11.
    fn with_record<'a>(&self, transaction: Transaction<'a>, period: Timestamp) -> Transaction<'a> {
        transaction
            .put(&self.job.record_key, |put| {
                put.value(period.to_string()).ttl(RECORD_TTL).role(Role::KeptAlive)
            })
            .put(&self.job.record_key, |put| put.refresh().if_exists().ttl(RECORD_TTL))
    }

    fn held_lock(&self) -> Arc<Lock> {
        self.lock.clone().expect("the planner works and commits only after it has acquired the lock")
    }
}

impl Drop for JobDriver {
    fn drop(&mut self) {
        self.release();
    }
}

/// The problems that one service replica reports for a job. They end at the latest when the replica stops
/// taking part.
struct JobProblems {
    blocked: ProblemSlot,
    failed: ProblemSlot,
    /// The period of the newest run of this replica.
    period: Option<Timestamp>,
    overrun: Arc<ProblemSlot>,
    /// Posts `overrun`. This needs a timer, because work that hangs never returns to the driver.
    overrun_timer: Option<TimerHandle>,
}

impl JobProblems {
    fn new(job: &Job) -> Self {
        let slot = |kind| job.store.engine().problem_slot(kind);
        Self {
            blocked: slot(ProblemKind::JobBlocked),
            failed: slot(ProblemKind::JobFailed),
            period: None,
            overrun: Arc::new(slot(ProblemKind::JobOverrun)),
            overrun_timer: None,
        }
    }

    /// Notes that the work for `period` begins.
    fn begin_run(&mut self, job: &Job, period: Timestamp) {
        self.period = Some(period);

        let length = job.schedule.period_length();
        let text = format!(
            "job {} takes longer than its period of {}, so periods may be skipped: check that its work does not hang, \
             or choose a longer period",
            job.key,
            duration::format(length)
        );
        let overrun = Arc::clone(&self.overrun);
        let may_print = job.on_error.is_none();
        let post = move || {
            if overrun.post(text.clone()) && may_print {
                notices::print(text);
            }
        };
        // If no thread can be started, the work matters more than this warning.
        self.overrun_timer = job.store.engine().timers().after(length, post).ok();
    }

    fn end_run(&mut self) {
        self.overrun_timer = None;
    }

    /// Notes that the newest run has failed.
    fn note_failure(&self, text: String) {
        self.failed.post(text);
    }

    /// Notes that a request to the store has failed.
    fn note_blocked(&self, text: String) {
        self.blocked.post(text);
    }

    /// Notes that the store responds, and that `done` is the last period that any replica has completed.
    /// `is_idle` says that this replica has nothing to run now.
    fn note_progress(&self, done: Option<Timestamp>, is_idle: bool) {
        self.blocked.end();
        if done < self.period {
            return;
        }

        self.failed.end();
        // After a long run, the next period is due at once. So the job is idle only after a run that finished
        // within its period.
        if is_idle {
            self.overrun.end();
        }
    }
}

/// Reports why `job` stops. The application may exit right afterwards, so this function waits briefly until
/// the line is printed.
fn report_and_flush(job: &Job, what: fmt::Arguments<'_>) {
    job.report(what);
    notices::flush();
}

/// Returns true if `error` is transient. [`Error::NotUpgraded`] is not, because a cluster upgrade takes too
/// long.
fn is_outage(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && !matches!(error, Error::NotUpgraded { .. })
}

/// Polls the user's `work`, unless its lock is `lost`. Turns a loss and a panic into an error.
pub(super) fn poll_work(
    work: Pin<&mut dyn Future<Output = WorkResult>>,
    lost: &mut Waiter<Loss>,
    context: &mut Context<'_>,
) -> Poll<WorkResult> {
    if let Poll::Ready(loss) = Pin::new(lost).poll(context) {
        return Poll::Ready(Err(loss.unwrap_or(Loss::Closed).into()));
    }

    catch_panic(|| work.poll(context))?
}

/// Calls the user's `work`, and turns a panic into an error with its message.
pub(super) fn catch_panic<T>(
    work: impl FnOnce() -> T,
) -> Result<T, Box<dyn std::error::Error + Send + Sync>> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        format!("it panicked: {message}").into()
    })
}
