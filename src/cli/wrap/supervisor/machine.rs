//! [`Machine`]: the decisions of a supervisor, without processes or a clock.
//!
//! Invariants:
//! - The command starts only while more than `margin` is left before the deadline.
//! - Its processes get SIGTERM `margin` before the deadline, after a stop, and after the command's own end.
//! - They get SIGKILL at the deadline, or `grace` after SIGTERM if that is earlier.
//! - The supervisor finishes only when all of them are gone.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Limits of a command. Deadlines are times of the monotonic clock, so a late message extends none.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) grace: Duration,
    pub(crate) deadline: Option<Duration>,
    pub(crate) margin: Duration,
}

/// Message of the wrapper.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Replaces the deadline.
    Deadline(Duration),
    /// Ends the command, with the grace of the plan.
    Stop,
    /// Forwards a signal.
    Signal(i32),
}

/// End of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Code(u8),
    Signal(i32),
    /// The deadline has stopped the command, or has prevented its start.
    Expired,
}

/// Next thing for the supervisor to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Start,
    /// Waits for an event, but not beyond this time.
    Wait(Option<Duration>),
    /// Sends SIGTERM to the processes that have not had it, and waits, but not beyond this time.
    Terminate(Duration),
    Kill,
    Finish(Ending),
}

/// State of a supervisor.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    plan: Plan,
    has_started: bool,
    /// End of the grace period. `None` until the command has to end.
    kill_at: Option<Duration>,
    /// The first of the command's own end and its expiry.
    ending: Option<Ending>,
    is_empty: bool,
}

impl Machine {
    pub(crate) fn new(plan: Plan) -> Self {
        Self { plan, ..Self::default() }
    }

    pub(crate) fn order(&mut self, now: Duration, order: Order) {
        match order {
            Order::Deadline(deadline) => self.plan.deadline = Some(deadline),
            Order::Stop => self.stop(now),
            Order::Signal(_) => {}
        }
    }

    /// Records that the command's first process has ended, or could not be started.
    pub(crate) fn exited(&mut self, now: Duration, ending: Ending) {
        self.ending.get_or_insert(ending);
        self.stop(now);
    }

    /// Records that no process is left.
    pub(crate) fn emptied(&mut self) {
        self.is_empty = true;
    }

    pub(crate) fn next(&mut self, now: Duration) -> Step {
        let stop_at = self.plan.deadline.map(|deadline| deadline.saturating_sub(self.plan.margin));
        if stop_at.is_some_and(|stop_at| stop_at <= now) {
            self.exited(now, Ending::Expired);
        }
        let kill_at = self.kill_at.map(|kill_at| kill_at.min(self.plan.deadline.unwrap_or(kill_at)));
        match (self.ending, kill_at) {
            (Some(ending), _) if self.is_empty || !self.has_started => Step::Finish(ending),
            _ if !std::mem::replace(&mut self.has_started, true) => Step::Start,
            (_, Some(kill_at)) if kill_at <= now => Step::Kill,
            (_, Some(kill_at)) => Step::Terminate(kill_at),
            (_, None) => Step::Wait(stop_at),
        }
    }

    fn stop(&mut self, now: Duration) {
        self.kill_at.get_or_insert(now.saturating_add(self.plan.grace));
    }
}
