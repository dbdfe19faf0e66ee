//! [`Machine`]: the decisions of a supervisor, without processes or a clock.
//!
//! Invariants:
//! - The command starts only while more than `margin` is left before the deadline.
//! - Its processes get SIGTERM `margin` before the deadline, after a stop, and [`DETACH_TIME`] after the command's own end.
//! - They get SIGKILL at the deadline, or `grace` after SIGTERM if that is earlier.
//! - The supervisor finishes only when all of them are gone.

use std::time::Duration;

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

/// Time for a daemon that the command has just forked to start its own session.
pub(crate) const DETACH_TIME: Duration = Duration::from_millis(200);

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
    /// Sends this signal, if any, to the processes that are left, and waits, but not beyond this time.
    End(Option<Signal>, Duration),
    Finish(Ending),
}

/// State of a supervisor.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    plan: Plan,
    has_started: bool,
    /// Time of SIGTERM. `None` until the command has to end.
    terminate_at: Option<Duration>,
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
        self.stop(if ending == Ending::Expired { now } else { now + DETACH_TIME });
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
        let kill_at = |at: Duration| {
            at.saturating_add(self.plan.grace).min(self.plan.deadline.unwrap_or(Duration::MAX))
        };
        match (self.ending, self.terminate_at) {
            (Some(ending), _) if self.is_empty || !self.has_started => Step::Finish(ending),
            _ if !std::mem::replace(&mut self.has_started, true) => Step::Start,
            (_, Some(at)) if kill_at(at) <= now => Step::End(Some(Signal::KILL), Duration::MAX),
            (_, Some(at)) if at <= now => Step::End(Some(Signal::TERM), kill_at(at)),
            (_, Some(at)) => Step::End(None, at.min(stop_at.unwrap_or(at))),
            (_, None) => Step::Wait(stop_at),
        }
    }

    fn stop(&mut self, at: Duration) {
        self.terminate_at = Some(self.terminate_at.map_or(at, |earlier| earlier.min(at)));
    }
}
