//! Decides when a supervisor starts, terminates and kills its command.
//!
//! [`SupervisorMachine`] touches no process and reads no clock, so that tests can simulate it. With the limits in a
//! [`TimeLimits`], it guarantees the following:
//!
//! - The command starts only if more than `margin` is left before the deadline.
//! - The command's processes receive the stop signal at the earliest of three moments: `margin` before the
//!   deadline, when the wrapper requests a stop, or [`DETACH_TIME`] after the main process has exited. If
//!   that process has finished by itself, `wait_for_all` takes the place of [`DETACH_TIME`].
//! - They receive SIGKILL at the deadline, or `grace` after the stop signal if that is earlier.
//! - The supervisor finishes only when all of these processes are gone. Daemons are exempt if the main
//!   process has finished by itself, and `wait_for_all` is not set.
//! - A command does not count as successful if it has left processes behind that had to be stopped.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGTSTP};

use crate::cli::failure::exit;

/// After a command exits, the processes that it leaves behind are terminated with this delay. The delay lets
/// a daemon that was just forked start its own session, which exempts it from being terminated.
pub(crate) const DETACH_TIME: Duration = Duration::from_millis(200);

/// The time limits that a supervisor enforces on its command.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TimeLimits {
    /// The longest time between the stop signal and SIGKILL.
    pub(crate) grace: Duration,
    /// When the command is killed at the latest, for example because its lock may expire then. This is an
    /// absolute time on the monotonic clock, so that a message that arrives late cannot extend it.
    pub(crate) deadline: Option<Duration>,
    /// How long before the deadline the command receives the stop signal.
    pub(crate) margin: Duration,
    /// How long all other processes, including daemons, may continue after the main process has finished.
    pub(crate) wait_for_all: Option<Duration>,
}

/// A message from the wrapper process to the supervisor of its command.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum ControlMessage {
    /// Moves the command's deadline to this time on the monotonic clock.
    Deadline(Duration),
    /// Sends the stop signal, and kills the command if it outlasts [`TimeLimits::grace`].
    Stop,
    /// Forwards the signal with this number to the command.
    Signal(i32),
}

/// The exit status of a supervised command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandExit {
    /// The command exited with this exit code.
    Code(u8),
    /// The command was killed by the signal with this number.
    Signal(i32),
    /// The supervisor stopped the command, or never started it, because its deadline was too close.
    Expired,
}

impl CommandExit {
    /// Returns true if the command was probably interrupted. A shell reports that a signal has killed its
    /// child with 128 plus the signal's number, and `timeout` and a nested `spinney lock` exit with 124.
    fn is_abrupt(self) -> bool {
        matches!(self, Self::Signal(_) | Self::Expired | Self::Code(exit::LOCK_LOST | 129..=192))
    }
}

/// Returns true if `signal` asks a wrapper and its command to shut down.
pub(crate) fn is_shutdown_signal(signal: i32) -> bool {
    matches!(signal, SIGINT | SIGQUIT | SIGTERM)
}

/// How the supervisor passes on a signal that the wrapper has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// Send the stop signal to the command's process group, unless the supervisor has already done so.
    Stop,
    /// Send the stop signal to the command's process group again, because the wrapper has received another
    /// SIGTERM.
    StopAgain,
    ToGroup(i32),
    ToMainProcess(i32),
}

/// What happens to the remaining processes of a command that is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownPhase {
    /// The processes may still finish or detach.
    Linger,
    /// Each process receives the stop signal once.
    Terminate,
    Kill,
}

/// What the supervisor has to do next. All times are absolute times on the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SupervisorStep {
    /// Start the command.
    Start,
    /// Let the command run, and wait for an event. If a time is given, wake up then at the latest.
    Wait(Option<Duration>),
    /// The command is shutting down. Treat its remaining processes as `phase` says. Then wait
    /// for an event, but wake up at `until` at the latest.
    ShutDown { phase: ShutdownPhase, until: Duration },
    /// No process of the command is left. Report this result to the wrapper, and exit.
    Finish(CommandExit),
}

/// The state machine of a supervisor. The caller reports what has happened, and asks [`SupervisorMachine::next`] what
/// to do.
#[derive(Debug, Default)]
pub(crate) struct SupervisorMachine {
    limits: TimeLimits,
    has_started: bool,
    /// When the stop signal is due. `None` while there is no reason to stop the command.
    terminate_at: Option<Duration>,
    /// The result to report: the command's exit status or [`CommandExit::Expired`], whichever occurred first.
    exit_status: Option<CommandExit>,
    /// True once all processes of the command have exited.
    all_gone: bool,
    /// True once the wrapper has requested a stop, or has forwarded a shutdown signal.
    is_interrupted: bool,
    has_forwarded_sigterm: bool,
    has_forwarded_sigint: bool,
    /// True if the main process has exited without being interrupted or killed.
    has_finished_by_itself: bool,
    /// True if other processes had to be stopped after the main process had finished by itself.
    has_stopped_leftovers: bool,
}

impl SupervisorMachine {
    pub(crate) fn new(limits: TimeLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Applies a control message from the wrapper. If it is a signal, returns how the caller has to forward
    /// it.
    pub(crate) fn handle_message(&mut self, now: Duration, message: ControlMessage) -> Option<Forwarding> {
        match message {
            ControlMessage::Deadline(deadline) => self.limits.deadline = Some(deadline),
            ControlMessage::Stop => {
                self.is_interrupted = true;
                self.stop(now);
            }
            ControlMessage::Signal(signal) => return Some(self.receive_signal(now, signal)),
        }
        None
    }

    fn receive_signal(&mut self, now: Duration, signal: i32) -> Forwarding {
        if is_shutdown_signal(signal) {
            self.is_interrupted = true;
            // A running main process decides itself how long its shutdown takes.
            if self.exit_status.is_some() {
                self.stop(now);
            }
        }

        match signal {
            SIGTERM if self.has_forwarded_sigterm => Forwarding::StopAgain,
            SIGTERM => {
                self.has_forwarded_sigterm = true;
                Forwarding::Stop
            }
            SIGINT => {
                self.has_forwarded_sigint = true;
                Forwarding::ToGroup(SIGINT)
            }
            SIGTSTP | SIGCONT => Forwarding::ToGroup(signal),
            _ => Forwarding::ToMainProcess(signal),
        }
    }

    /// Records that the command's main process has exited, could not be started, or has run out of time, and
    /// schedules the stop of the remaining processes. If this is called again, the first `exit_status` is
    /// kept.
    pub(crate) fn record_exit(&mut self, now: Duration, exit_status: CommandExit) {
        if self.exit_status.is_none() {
            self.exit_status = Some(exit_status);
            self.has_finished_by_itself = !self.is_interrupted && !exit_status.is_abrupt();
        }

        let delay = match self.limits.wait_for_all {
            _ if exit_status == CommandExit::Expired => Duration::ZERO,
            Some(limit) if self.has_finished_by_itself => limit,
            _ => DETACH_TIME,
        };
        self.stop(now.saturating_add(delay));
    }

    /// Returns true if daemons may outlive the command. The result is final once the main process has exited.
    ///
    /// After an interruption, a daemon cannot be distinguished from the job itself, because `su` also runs
    /// its command in a new session.
    pub(crate) fn spares_daemons(&self) -> bool {
        self.has_finished_by_itself && self.limits.wait_for_all.is_none()
    }

    /// Returns true if the main process has finished, and only a signal or the deadline limits the wait for the
    /// other processes.
    pub(crate) fn waits_without_limit(&self) -> bool {
        self.terminate_at == Some(Duration::MAX)
    }

    /// Returns true if the main process has died of SIGINT, which Ctrl-C sends to its whole process group.
    pub(crate) fn has_died_of_sigint(&self) -> bool {
        self.exit_status == Some(CommandExit::Signal(SIGINT))
    }

    /// Returns true if the main process has died of a SIGINT that did not come from the wrapper.
    pub(crate) fn may_have_died_of_ctrl_c(&self) -> bool {
        self.has_died_of_sigint() && !self.has_forwarded_sigint
    }

    /// Records that running processes are being stopped. Returns true if the user has to be told now, because
    /// they are work that a finished command has left behind.
    pub(crate) fn record_stopping(&mut self) -> bool {
        if !self.has_finished_by_itself || self.has_stopped_leftovers {
            return false;
        }
        self.has_stopped_leftovers = true;
        true
    }

    /// Returns true if the user has to be told about a SIGKILL, because no other message explains it.
    pub(crate) fn reports_kill(&self) -> bool {
        self.exit_status != Some(CommandExit::Expired) && !self.has_stopped_leftovers
    }

    /// Records that all processes of the command have exited.
    pub(crate) fn mark_all_gone(&mut self) {
        self.all_gone = true;
    }

    /// Returns what the supervisor has to do at the time `now`.
    pub(crate) fn next(&mut self, now: Duration) -> SupervisorStep {
        // The command expires ahead of its deadline, so that it has time to shut down cleanly.
        let expires_at = self.limits.deadline.map(|deadline| deadline.saturating_sub(self.limits.margin));
        if expires_at.is_some_and(|expires_at| expires_at <= now) {
            self.record_exit(now, CommandExit::Expired);
        }

        if let Some(exit_status) = self.exit_status
            && (self.all_gone || !self.has_started)
        {
            if self.has_stopped_leftovers && exit_status == CommandExit::Code(0) {
                return SupervisorStep::Finish(CommandExit::Code(exit::WRAPPER_FAILED));
            }
            return SupervisorStep::Finish(exit_status);
        }
        if !self.has_started {
            self.has_started = true;
            return SupervisorStep::Start;
        }
        let Some(terminate_at) = self.terminate_at else { return SupervisorStep::Wait(expires_at) };

        let deadline = self.limits.deadline.unwrap_or(Duration::MAX);
        let kill_at = terminate_at.saturating_add(self.limits.grace).min(deadline);
        if kill_at <= now {
            SupervisorStep::ShutDown { phase: ShutdownPhase::Kill, until: Duration::MAX }
        } else if terminate_at <= now {
            SupervisorStep::ShutDown { phase: ShutdownPhase::Terminate, until: kill_at }
        } else {
            SupervisorStep::ShutDown {
                phase: ShutdownPhase::Linger,
                until: terminate_at.min(expires_at.unwrap_or(Duration::MAX)),
            }
        }
    }

    /// Schedules the stop signal for the time `at`, unless it is already scheduled for an earlier time.
    fn stop(&mut self, at: Duration) {
        self.terminate_at = Some(self.terminate_at.map_or(at, |earlier| earlier.min(at)));
    }
}
