//! [`JobProblems`]: when the problems of a job begin and end.

use std::sync::Arc;

use super::Job;
use crate::base::model::duration;
use crate::base::model::ids::Timestamp;
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::engine::Alarm;

/// The problems of one replica of a job. They end at the latest when the replica stops taking part.
pub(super) struct JobProblems {
    blocked: ProblemSlot,
    failed: ProblemSlot,
    /// The period of the newest run of this replica.
    period: Option<Timestamp>,
    overrun: Arc<ProblemSlot>,
    /// Posts `overrun`. This needs a timer, because work that hangs never returns to the driver.
    overrun_alarm: Option<Alarm>,
}

impl JobProblems {
    pub(super) fn new(job: &Job) -> Self {
        let slot = |kind| job.store.engine().problem_slot(kind);
        Self {
            blocked: slot(ProblemKind::JobBlocked),
            failed: slot(ProblemKind::JobFailed),
            period: None,
            overrun: Arc::new(slot(ProblemKind::JobOverrun)),
            overrun_alarm: None,
        }
    }

    /// Notes that the work for `period` begins.
    pub(super) fn begin_run(&mut self, job: &Job, period: Timestamp) {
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
        self.overrun_alarm = job.store.engine().alarms().after(length, post).ok();
    }

    pub(super) fn end_run(&mut self) {
        self.overrun_alarm = None;
    }

    /// Notes that the newest run has failed.
    pub(super) fn note_failure(&self, text: String) {
        self.failed.post(text);
    }

    /// Notes that a request to the store has failed.
    pub(super) fn note_blocked(&self, text: String) {
        self.blocked.post(text);
    }

    /// Notes that the store answers, and that `done` is the last period that any replica has completed. `is_idle`
    /// says that this replica has nothing to run now.
    pub(super) fn note_progress(&self, done: Option<Timestamp>, is_idle: bool) {
        self.blocked.end();
        if done < self.period {
            return;
        }

        self.failed.end();
        // After a long run, the next period is due at once. So the job is idle only after a run that was in time.
        if is_idle {
            self.overrun.end();
        }
    }
}
