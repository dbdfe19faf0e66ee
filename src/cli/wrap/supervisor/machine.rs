//! Decides when a supervisor starts, terminates and kills its command.
//!
//! [`SupervisorMachine`] touches no process and reads no clock, so that tests can simulate it. With the limits in a
//! [`TimeLimits`], it guarantees the following:
//!
//! - The command starts only if more than `margin` is left before the deadline.
//! - The command's processes receive SIGTERM at the earliest of three moments: `margin` before the deadline,
//!   when the wrapper orders a stop, or [`DETACH_TIME`] after the main process has exited.
//! - They receive SIGKILL at the deadline, or `grace` after SIGTERM if that is earlier.
//! - The supervisor finishes only when all of these processes are gone.

use std::time::Duration;

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

/// After a command exits, the processes that it leaves behind are terminated with this delay. The delay lets
/// a daemon that was just forked start its own session, which exempts it from being terminated.
pub(crate) const DETACH_TIME: Duration = Duration::from_millis(200);

/// The time limits that a supervisor enforces on its command.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TimeLimits {
    /// The longest time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    /// When the command is killed at the latest, for example because its lock may expire then. This is an
    /// absolute time on the monotonic clock, so that a message that arrives late cannot extend it.
    pub(crate) deadline: Option<Duration>,
    /// How long before the deadline the command receives SIGTERM.
    pub(crate) margin: Duration,
}

/// A message from the wrapper process to the supervisor of its command.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Moves the command's deadline to this time on the monotonic clock.
    Deadline(Duration),
    /// Stops the command with SIGTERM, followed by SIGKILL if it outlasts [`TimeLimits::grace`].
    Stop,
    /// Forwards the signal with this number to the command.
    Signal(i32),
}

/// How a supervised command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandExit {
    /// The command exited with this exit code.
    Code(u8),
    /// The command was killed by the signal with this number.
    Signal(i32),
    /// The supervisor stopped the command, or never started it, because its deadline was too close.
    Expired,
}

/// What the supervisor has to do next. All times are absolute times on the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SupervisorStep {
    /// Start the command.
    Start,
    /// Let the command run, and wait for an event. If a time is given, wake up then at the latest.
    Wait(Option<Duration>),
    /// The command is shutting down. Send `signal`, if there is one, to its remaining processes. Then wait
    /// for an event, but wake up at `until` at the latest.
    End { signal: Option<Signal>, until: Duration },
    /// No process of the command is left. Report this result to the wrapper, and exit.
    Finish(CommandExit),
}

/// The state machine of a supervisor. The caller reports what has happened, and asks [`SupervisorMachine::next`] what
/// to do.
#[derive(Debug, Default)]
pub(crate) struct SupervisorMachine {
    plan: TimeLimits,
    has_started: bool,
    /// When SIGTERM is due. `None` while there is no reason to stop the command.
    terminate_at: Option<Duration>,
    /// The result to report: the command's exit status or [`CommandExit::Expired`], whichever occurred first.
    ending: Option<CommandExit>,
    /// True once all processes of the command have exited.
    all_gone: bool,
}

impl SupervisorMachine {
    pub(crate) fn new(plan: TimeLimits) -> Self {
        Self { plan, ..Self::default() }
    }

    /// Applies an order from the wrapper. Forwarding signals is left to the caller.
    pub(crate) fn order(&mut self, now: Duration, order: Order) {
        match order {
            Order::Deadline(deadline) => self.plan.deadline = Some(deadline),
            Order::Stop => self.stop(now),
            Order::Signal(_) => {}
        }
    }

    /// Records that the command's main process has exited, could not be started, or has run out of time, and
    /// schedules SIGTERM for the remaining processes. If this is called again, the first `ending` is kept.
    pub(crate) fn record_ending(&mut self, now: Duration, ending: CommandExit) {
        self.ending.get_or_insert(ending);
        let terminate_at = if ending == CommandExit::Expired { now } else { now + DETACH_TIME };
        self.stop(terminate_at);
    }

    /// Records that all processes of the command have exited.
    pub(crate) fn mark_all_gone(&mut self) {
        self.all_gone = true;
    }

    /// Returns what the supervisor has to do at the time `now`.
    pub(crate) fn next(&mut self, now: Duration) -> SupervisorStep {
        // The command expires ahead of its deadline, so that it has time to shut down cleanly.
        let expires_at = self.plan.deadline.map(|deadline| deadline.saturating_sub(self.plan.margin));
        if expires_at.is_some_and(|expires_at| expires_at <= now) {
            self.record_ending(now, CommandExit::Expired);
        }

        if let Some(ending) = self.ending
            && (self.all_gone || !self.has_started)
        {
            return SupervisorStep::Finish(ending);
        }
        if !self.has_started {
            self.has_started = true;
            return SupervisorStep::Start;
        }
        let Some(terminate_at) = self.terminate_at else { return SupervisorStep::Wait(expires_at) };

        let deadline = self.plan.deadline.unwrap_or(Duration::MAX);
        let kill_at = terminate_at.saturating_add(self.plan.grace).min(deadline);
        if kill_at <= now {
            SupervisorStep::End { signal: Some(Signal::KILL), until: Duration::MAX }
        } else if terminate_at <= now {
            SupervisorStep::End { signal: Some(Signal::TERM), until: kill_at }
        } else {
            // The main process has just exited, and the daemons that it forked still get time to detach.
            SupervisorStep::End { signal: None, until: terminate_at.min(expires_at.unwrap_or(Duration::MAX)) }
        }
    }

    /// Schedules SIGTERM for the time `at`, unless it is already scheduled for an earlier time.
    fn stop(&mut self, at: Duration) {
        self.terminate_at = Some(self.terminate_at.map_or(at, |earlier| earlier.min(at)));
    }
}
