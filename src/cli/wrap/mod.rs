//! Shared code of `spinney run`, `spinney lock` and `spinney register`.
//!
//! These three are called *wrappers*, because each runs a program of the user, the *command*. A wrapper must
//! be able to stop its command reliably: for example, a command must not keep running after its lock has
//! expired. Three processes are involved:
//!
//! ```text
//!   wrapper ──── orders ───► supervisor ──── signals ───► command, and what it starts
//!   talks to the store       has no store                 a process group of its own
//! ```
//!
//! The *supervisor* is a separate process, so that it can stop the command even if the wrapper is killed or
//! frozen. If the supervisor is killed instead, the wrapper kills the command.
//!
//! Start reading at [`Wrapper`], then [`Job`], which is the wrapper's handle to a [`supervisor`]. [`family`]
//! finds the processes that a command has started. [`variables`] converts keys to environment variables, and
//! [`debounce`] merges a burst of changes into one reaction.

pub(super) mod debounce;
mod events;
mod family;
mod job;
pub(super) mod supervisor;
#[cfg(test)]
mod tests;
pub(super) mod variables;

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::process::{self, Command};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::args::Supervision;
use super::context::CommandContext;
use super::failure::{CommandFailure, exit, with_flags};
use super::signals::{self, Signal};
use crate::base::problem::ProblemKind;
use crate::store::Store;
use events::{Events, WrapEvent};
pub(super) use family::reap;
pub(super) use job::Job;
pub(super) use supervisor::machine::{CommandExit, Order, TimeLimits};
use variables::Variables;

/// How long to wait before retrying a request that failed because the cluster was unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The state that the event loops of `run`, `lock` and `register` have in common. While it waits, it forwards
/// signals to the user's command and reaps exited child processes.
pub(super) struct Wrapper<'a> {
    context: &'a CommandContext,
    flags: &'a Supervision,
    events: Arc<Events>,
    /// The connection problem that was last printed, remembered so that it is not printed again. `None` while
    /// there is no problem.
    problem: Option<(ProblemKind, String)>,
    /// The number of the first signal that asked this process to stop, if any.
    pub(super) stopped_by: Option<i32>,
}

impl<'a> Wrapper<'a> {
    /// Creates the wrapper, and installs its signal handlers. Call this only after connecting to the cluster,
    /// so that a signal such as Ctrl-C still simply ends the process while it connects.
    pub(super) fn new(context: &'a CommandContext, flags: &'a Supervision) -> Result<Self, CommandFailure> {
        // When running as PID 1, the program has installed a handler that exits on SIGINT and SIGTERM.
        // Disable that handler, because the wrapper forwards these signals.
        signals::handle(|_| {})?;
        family::adopt_orphans();
        Ok(Self { context, flags, events: Events::new()?, problem: None, stopped_by: None })
    }

    /// Prepares the `Command` for a [`Job`] that will run `program`. Its environment contains the settings
    /// for connecting to the same cluster.
    pub(super) fn command(&self, program: &OsStr) -> Result<Command, CommandFailure> {
        let mut command = Job::command()?;
        self.context.share_connection(&mut command, self.flags.passes_password_to(program))?;
        Ok(command)
    }

    /// Starts the command that the user gave on the command line, with `variables` added to its environment.
    /// `--kill-after` overrides the grace period in `plan`.
    pub(super) fn start(&self, variables: &Variables, plan: TimeLimits) -> Result<Job, CommandFailure> {
        let mut command = self.command(&self.flags.command[0])?;
        command.envs(variables);
        Ok(Job::start(command, &self.flags.command, TimeLimits { grace: self.flags.kill_after, ..plan })?)
    }

    /// Prints a line to stderr when `store` reports a new problem, such as a lost connection, and when it has
    /// recovered. Call this about once per second.
    pub(super) fn report(&mut self, store: &Store) {
        let (_, mut problems) = store.engine().log_status();
        let problem = problems.pop().map(|problem| (problem.kind, problem.text));
        if problem != self.problem {
            note(with_flags(problem.as_ref().map_or("connected again", |(_, text)| text)));
            self.problem = problem;
        }
    }

    /// Prints new problems as [`Wrapper::report`] does. If the mirror `store` has stopped for good because
    /// the cluster lost data, tries to replace it with a new mirror of `key`. Returns true if `store` was
    /// replaced.
    pub(super) fn reconnect(&mut self, store: &mut Store, key: &str) -> bool {
        self.report(store);
        let has_stopped = matches!(self.problem, Some((ProblemKind::Stopped, _)));
        if !has_stopped {
            return false;
        }

        let Ok(new) = self.context.mirror(&[key]) else { return false };
        *store = new;
        true
    }

    /// Polls `future` once. If it is pending, [`Wrapper::wait`] returns when it should be polled again. Do
    /// not poll a future that has completed.
    pub(super) fn poll<F: Future + Unpin>(&self, mut future: F) -> Poll<F::Output> {
        let waker = Waker::from(Arc::clone(&self.events));
        Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
    }

    /// Waits for one event, or until the monotonic clock reaches `until`. A signal is forwarded to `job`, if
    /// there is one. A signal that asks this process to stop is also recorded in `stopped_by`.
    pub(super) fn wait(&mut self, job: Option<&Job>, until: Option<Duration>) {
        match (self.events.next(until), job) {
            (WrapEvent::Signal(SIGCHLD), _) => while family::reap().is_some() {},
            (WrapEvent::Signal(signal), Some(job)) => {
                if matches!(signal, SIGINT | SIGTERM) {
                    self.stopped_by.get_or_insert(signal);
                }
                job.send(Order::Signal(signal));
            }
            (WrapEvent::Signal(signal @ (SIGHUP | SIGINT | SIGQUIT | SIGTERM)), None) => {
                self.stopped_by.get_or_insert(signal);
            }
            (WrapEvent::Signal(_) | WrapEvent::Order(_) | WrapEvent::Wake, _) => {}
        }
    }
}

/// Returns the time of the monotonic clock, which is the same for all processes of a machine.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

/// Prints a line to stderr. The prefix `spinney:` distinguishes it from the output of the user's command.
pub(super) fn note(what: impl Display) {
    // `eprintln!` would panic if stderr is closed, and the command would lose its supervision.
    let _ = writeln!(io::stderr(), "spinney: {what}");
}

/// Prints that `program` could not be started, and returns the exit code that a shell would use: 127 if it
/// was not found, and 126 otherwise.
pub(super) fn cannot_run(program: &OsStr, error: &io::Error) -> CommandExit {
    note(format_args!("cannot run {}: {error}", program.display()));
    CommandExit::Code(if error.kind() == io::ErrorKind::NotFound {
        exit::NOT_FOUND
    } else {
        exit::CANNOT_RUN
    })
}

/// Exits this process with a status that reflects how the user's command ended.
pub(super) fn exit_as(ending: CommandExit) -> ! {
    if ending == CommandExit::Signal(SIGINT) {
        // Die of SIGINT instead of exiting with a code, because only then does a shell abort the loop from
        // which it called us.
        Signal::Interrupt.end();
    }
    process::exit(match ending {
        CommandExit::Code(code) => code.into(),
        CommandExit::Signal(signal) => 128 + signal,
        CommandExit::Expired => exit::LOCK_LOST.into(),
    })
}
