//! Common part of the wrappers `run`, `lock` and `register`, which run another command.
//!
//! ```text
//!   wrapper ──── orders ───► supervisor ──── signals ───► command, and what it starts
//!   talks to the store       has no store                 a process group of its own
//! ```
//! The supervisor is a second process, so that it can end the command when the wrapper is killed or frozen. If the
//! supervisor is killed instead, the wrapper does that.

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
use super::failure::{Failure, exit, with_flags};
use super::signals::{self, Signal};
use crate::base::problem::ProblemKind;
use crate::store::Store;
use events::{Event, Events};
pub(super) use family::reap;
pub(super) use job::Job;
pub(super) use supervisor::machine::{Ending, Order, Plan};
use variables::Variables;

/// Pause before a request that found the cluster unavailable is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Event loop of a wrapper. It forwards signals to the command, and reaps orphans.
pub(super) struct Wrapper<'a> {
    context: &'a CommandContext,
    flags: &'a Supervision,
    events: Arc<Events>,
    /// Last problem of the mirror that was printed.
    problem: Option<(ProblemKind, String)>,
    /// First signal that has asked this process to stop.
    pub(super) stopped_by: Option<i32>,
}

impl<'a> Wrapper<'a> {
    /// Takes over the signals. Call this after connecting: until then, their default effect is the right one.
    pub(super) fn new(context: &'a CommandContext, flags: &'a Supervision) -> Result<Self, Failure> {
        // Replaces the handler that process 1 has.
        signals::handle(|_| {})?;
        family::adopt_orphans();
        Ok(Self { context, flags, events: Events::new()?, problem: None, stopped_by: None })
    }

    /// Returns the command line for a [`Job`] that runs `program`, with the connection settings in its environment.
    pub(super) fn command(&self, program: &OsStr) -> Result<Command, Failure> {
        let mut command = Job::command()?;
        self.context.share_connection(&mut command, self.flags.passes_password_to(program))?;
        Ok(command)
    }

    /// Starts the wrapper's own command, with further `variables`.
    pub(super) fn start(&self, variables: &Variables, plan: Plan) -> Result<Job, Failure> {
        let mut command = self.command(&self.flags.command[0])?;
        command.envs(variables);
        Ok(Job::start(command, &self.flags.command, Plan { grace: self.flags.kill_after, ..plan })?)
    }

    /// Prints a problem of the mirror when it begins, and when it is over. Call this about once per second.
    pub(super) fn report(&mut self, store: &Store) {
        let problem = store.engine().log_status().1.pop().map(|problem| (problem.kind, problem.text));
        if problem != self.problem {
            note(with_flags(problem.as_ref().map_or("connected again", |(_, text)| text)));
            self.problem = problem;
        }
    }

    /// Reports, and replaces `store` by a new mirror of `key` if the cluster has lost data. Returns whether it did.
    pub(super) fn reconnect(&mut self, store: &mut Store, key: &str) -> bool {
        self.report(store);
        let has_stopped = matches!(self.problem, Some((ProblemKind::Stopped, _)));
        let Some(Ok(new)) = has_stopped.then(|| self.context.mirror(&[key])) else { return false };
        *store = new;
        true
    }

    /// Polls `future`, whose waker then ends [`Wrapper::wait`]. Do not poll it again after its result.
    pub(super) fn poll<F: Future + Unpin>(&self, mut future: F) -> Poll<F::Output> {
        Pin::new(&mut future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&self.events))))
    }

    /// Waits for one event, or until the time `until`. A signal goes to `job`.
    pub(super) fn wait(&mut self, job: Option<&Job>, until: Option<Duration>) {
        match (self.events.next(until), job) {
            (Event::Signal(SIGCHLD), _) => while family::reap().is_some() {},
            (Event::Signal(signal), Some(job)) => {
                self.stopped_by = self.stopped_by.or(matches!(signal, SIGINT | SIGTERM).then_some(signal));
                job.send(Order::Signal(signal));
            }
            (Event::Signal(signal @ (SIGHUP | SIGINT | SIGQUIT | SIGTERM)), None) => {
                self.stopped_by.get_or_insert(signal);
            }
            (Event::Signal(_) | Event::Order(_) | Event::Wake, _) => {}
        }
    }
}

/// Returns the time of the monotonic clock, which is the same for all processes of a machine.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

/// Prints a line of the wrapper itself, among those of the command.
pub(super) fn note(what: impl Display) {
    // A closed stderr must not end the supervision.
    let _ = writeln!(io::stderr(), "spinney: {what}");
}

/// Reports that `program` cannot be started, and returns the status that shells have for that.
pub(super) fn cannot_run(program: &OsStr, error: &io::Error) -> Ending {
    note(format_args!("cannot run {}: {error}", program.display()));
    Ending::Code(if error.kind() == io::ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_RUN })
}

/// Ends this process as the command has ended.
pub(super) fn exit_as(ending: Ending) -> ! {
    if ending == Ending::Signal(SIGINT) {
        // A shell leaves its loop only if the process has died of the signal.
        Signal::Interrupt.end();
    }
    process::exit(match ending {
        Ending::Code(code) => code.into(),
        Ending::Signal(signal) => 128 + signal,
        Ending::Expired => exit::LOCK_LOST.into(),
    })
}
