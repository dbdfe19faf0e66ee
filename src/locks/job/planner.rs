//! The planner decides what one service replica does next for a periodic job.
//!
//! It is a state machine without threads, a clock or a store. Its caller, the *driver*, carries out one
//! [`JobAction`] at a time, and reports the outcome as a [`JobEvent`]. The first action is always a read.
//!
//! ```text
//!   Sleep ◄──► Read ── due ──► Acquire ──► Read ── still due ──► Work ──► Commit
//!               ▲                           │                     │         │
//!               └───────────────────────────┴─────────────────────┴─────────┘
//! ```
//!
//! A period is identified by the time at which it begins. The job's *record* is a key that names the last
//! completed period.
//!
//! # Why no period is completed twice
//!
//! A replica reads the record again after it has acquired the job's lock, and its commit applies only while it
//! still holds that lock. So no other replica can complete a period between that read and the commit. The
//! commit also deletes the holder's key, so it cannot apply twice if it is retried after a lost response.
//! None of this depends on a clock.

use std::mem;
use std::time::Duration;

use super::Schedule;
use crate::base::model::ids::{ClusterId, Timestamp, millis};

/// Backoff after a request to the store has failed, and after the first failed run of a period.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The backoff after a failed run doubles up to this limit, so that a daily job still recovers within minutes.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Longest sleep between two reads. A sleep is measured by the local clock, which stops while the machine is
/// suspended, and the cluster's clock can jump after an outage.
const SLEEP_MAX: Duration = Duration::from_secs(30);

/// A record that lies further in the future than this comes from a wrong clock or a typo, and is replaced.
/// A record that is less far ahead is accepted, because this replica's estimate of the cluster's time may be
/// late.
const RECORD_LEAD_MAX: Duration = Duration::from_secs(300);

/// A single run that starts at most this long before a period is meant for that period, because the clock of
/// its host is ahead. Cron starts commands at whole minutes, so half a minute is furthest from any real start.
const EARLY_START_MAX: Duration = Duration::from_secs(30);

/// How many periods a service replica runs the job for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobSpan {
    /// All periods, as a service does.
    Forever,
    /// Only the period in which the replica starts, as a command in a crontab does.
    OnePeriod,
}

/// The result of a linearizable read.
#[derive(Clone, Copy, Debug)]
pub struct JobReading {
    /// The period that the record names, or `None` if the record is missing or unreadable.
    pub done: Option<Timestamp>,
    /// The cluster's time.
    pub now: Timestamp,
    /// The id of the cluster, which changes when a backup is restored.
    pub cluster: ClusterId,
}

/// What the driver has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    /// Read the record and the cluster's time by a linearizable read.
    Read,
    /// Wait for this long, or until the record changes.
    Sleep(Duration),
    /// Set the record to this period, unless the record has changed since the last read.
    Repair(Timestamp),
    /// Wait for the job's lock.
    Acquire,
    /// Run the user's work for this period.
    Work(Timestamp),
    /// In one transaction, check the lock, apply the user's writes, record this period and release the lock.
    Commit(Timestamp),
    /// Report that the work has succeeded, but its period could not be recorded.
    ReportUnrecorded,
    /// Stop, because the one period that this replica was started for is complete.
    Finish,
}

/// The outcome of a [`JobAction`].
#[derive(Clone, Copy, Debug)]
pub enum JobEvent {
    /// A read has succeeded.
    Read(JobReading),
    /// Any other action has succeeded.
    Succeeded,
    /// The action has failed.
    Failed,
    /// A commit has failed because the cluster was unavailable, and the lock still seems to be held.
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobPhase {
    /// Sleeping, reading or repairing the record, without the lock.
    Idle,
    Acquiring,
    /// Holding the lock, and reading whether an earlier holder has completed the period.
    Rechecking,
    Working(Timestamp),
    Committing(Timestamp),
    /// Sleeping before the next attempt to commit.
    AwaitingCluster(Timestamp),
    /// Reading whether a commit that has failed was applied nevertheless.
    Verifying(Timestamp),
}

/// The backoff of a service replica after a failed run, which lets the other replicas try.
#[derive(Clone, Copy, Debug)]
struct JobBackoff {
    period: Timestamp,
    delay: Duration,
    /// The end of the backoff, as the time since this replica has started the job.
    until: Duration,
}

/// The state machine of one job on one service replica.
#[derive(Debug)]
pub struct Planner {
    schedule: Schedule,
    span: JobSpan,
    phase: JobPhase,
    /// The last valid content of the record, from which a deleted or corrupt record is repaired.
    last_valid_record: Option<Timestamp>,
    cluster: ClusterId,
    backoff: Option<JobBackoff>,
}

impl Planner {
    /// Creates a planner for a valid schedule. It expects the outcome of a [`JobAction::Read`] first.
    #[must_use]
    pub fn new(schedule: Schedule, span: JobSpan) -> Self {
        let cluster = ClusterId::default();
        Self { schedule, span, phase: JobPhase::Idle, last_valid_record: None, cluster, backoff: None }
    }

    /// Returns false if the driver must release the job's lock before it carries out the next action.
    #[must_use]
    pub fn needs_lock(&self) -> bool {
        !matches!(self.phase, JobPhase::Idle | JobPhase::Verifying(_))
    }

    /// Takes the outcome of the last action, and returns the next action. `elapsed` is the time since this
    /// replica has started the job, by its monotonic clock.
    pub fn step(&mut self, mut event: JobEvent, elapsed: Duration) -> JobAction {
        if let JobEvent::Read(reading) = &mut event {
            self.observe(reading);
        }

        match (mem::replace(&mut self.phase, JobPhase::Idle), event) {
            (JobPhase::Acquiring, JobEvent::Succeeded) => self.enter(JobPhase::Rechecking, JobAction::Read),

            (JobPhase::Working(period) | JobPhase::AwaitingCluster(period), JobEvent::Succeeded) => {
                self.enter(JobPhase::Committing(period), JobAction::Commit(period))
            }
            (JobPhase::Working(period), _) => {
                self.back_off(period, elapsed);
                JobAction::Read
            }

            (JobPhase::Committing(period), JobEvent::Succeeded) => self.complete(period),
            (JobPhase::Committing(period), JobEvent::Interrupted) => {
                self.enter(JobPhase::AwaitingCluster(period), JobAction::Sleep(BACKOFF_MIN))
            }
            (JobPhase::Committing(period), _) => self.enter(JobPhase::Verifying(period), JobAction::Read),

            (JobPhase::Verifying(period), JobEvent::Read(reading)) if reading.done >= Some(period) => {
                self.complete(period)
            }
            (JobPhase::Verifying(period), _) => {
                self.back_off(period, elapsed);
                JobAction::ReportUnrecorded
            }

            (phase, JobEvent::Read(reading)) => self.decide(reading, phase == JobPhase::Rechecking, elapsed),
            (_, JobEvent::Succeeded) => JobAction::Read,
            (_, JobEvent::Failed | JobEvent::Interrupted) => JobAction::Sleep(BACKOFF_MIN),
        }
    }

    /// Remembers the record of `reading`, or removes it from `reading` if it lies too far in the future.
    fn observe(&mut self, reading: &mut JobReading) {
        // A restore rolls back the results of the job, so what this replica remembers is no longer true.
        if reading.cluster != self.cluster {
            self.cluster = reading.cluster;
            self.last_valid_record = None;
        }

        let is_plausible = |done: &Timestamp| done.since(reading.now) <= RECORD_LEAD_MAX;
        reading.done = reading.done.filter(is_plausible);
        self.last_valid_record = reading.done.or(self.last_valid_record.filter(is_plausible));
    }

    fn enter(&mut self, phase: JobPhase, action: JobAction) -> JobAction {
        self.phase = phase;
        action
    }

    /// Decides whether the current period has to be run. Earlier periods are never considered, so missed
    /// ones do not pile up.
    fn decide(&mut self, reading: JobReading, holds_lock: bool, elapsed: Duration) -> JobAction {
        let JobReading { done, now, .. } = reading;
        let started = earlier_by(now, elapsed);
        let length = self.schedule.period_length();

        let Some(done) = done else {
            return JobAction::Repair(self.last_valid_record.unwrap_or(self.first_record(started)));
        };

        if self.span == JobSpan::OnePeriod {
            let intended = self.schedule.period_at(started.after(EARLY_START_MAX.min(length / 2)));
            if done >= intended {
                return JobAction::Finish;
            }
            if now < intended {
                return JobAction::Sleep(intended.since(now));
            }
        }

        let period = self.schedule.period_at(now);
        let sleep_max = period.after(length).since(now).min(SLEEP_MAX);
        if !self.is_due(period, done, started) {
            return JobAction::Sleep(sleep_max);
        }
        if let Some(backoff) = self.backoff
            && backoff.period == period
            && elapsed < backoff.until
        {
            return JobAction::Sleep(sleep_max.min(backoff.until - elapsed));
        }

        if holds_lock {
            self.enter(JobPhase::Working(period), JobAction::Work(period))
        } else {
            self.enter(JobPhase::Acquiring, JobAction::Acquire)
        }
    }

    /// Returns true if `period` needs a run, given that the record names the period `done`.
    fn is_due(&self, period: Timestamp, done: Timestamp, started: Timestamp) -> bool {
        // Suppose that a deploy at noon moves a job from 02:00 to 03:00. The period of 03:00 was not missed,
        // because the job ran an hour earlier. So that period must not get a catch-up run in the middle of
        // the day.
        if self.waits_for_time_of_day() && period < started {
            return period.since(done) >= self.schedule.period_length() / 2;
        }
        period > done
    }

    /// Returns the record of a new job, which names the last period that needs no run.
    fn first_record(&self, started: Timestamp) -> Timestamp {
        let period = self.schedule.period_at(started);
        if self.waits_for_time_of_day() { period } else { earlier_by(period, self.schedule.period_length()) }
    }

    /// Returns true if the job waits for its time of day, instead of running as soon as a replica starts.
    fn waits_for_time_of_day(&self) -> bool {
        self.schedule.is_daily() && self.span == JobSpan::Forever
    }

    fn complete(&mut self, period: Timestamp) -> JobAction {
        self.last_valid_record = self.last_valid_record.max(Some(period));
        self.backoff = None;
        match self.span {
            JobSpan::Forever => JobAction::Read,
            JobSpan::OnePeriod => JobAction::Finish,
        }
    }

    fn back_off(&mut self, period: Timestamp, elapsed: Duration) {
        let delay = match self.backoff {
            Some(backoff) if backoff.period == period => BACKOFF_MAX.min(2 * backoff.delay),
            _ => BACKOFF_MIN,
        };
        self.backoff = Some(JobBackoff { period, delay, until: elapsed + delay });
    }
}

fn earlier_by(time: Timestamp, duration: Duration) -> Timestamp {
    Timestamp::new(time.get().saturating_sub(millis(duration)))
}
