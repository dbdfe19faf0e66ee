//! Shared code of `spinney run`, `spinney lock` and `spinney register`.
//!
//! These three are called *wrappers*, because each runs a program of the user, the *command*. A wrapper must
//! be able to stop its command reliably: for example, a command must not keep running after its lock has
//! expired. Three processes are involved:
//!
//! ```text
//!   wrapper ─── messages ──► supervisor ──── signals ───► command, and what it starts
//!   talks to the store       has no store                 a process group of its own
//! ```
//!
//! The *supervisor* is a separate process, so that it can stop the command even if the wrapper is killed or
//! frozen. If the supervisor is killed instead, the wrapper kills the command.
//!
//! Start reading at [`Wrapper`], then [`Job`], which is the wrapper's handle to a [`supervisor`].
//! [`process_tree`] finds the processes that a command has started. [`variables`] converts keys to
//! environment variables, and adapts the environment of a wrapped etcdctl. [`debounce`] merges a burst of
//! changes into one reaction.

pub(super) mod debounce;
mod events;
mod job;
mod process_tree;
pub(super) mod supervisor;
#[cfg(test)]
mod tests;
pub(super) mod variables;

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;
use std::pin::Pin;
use std::process::{self, Command};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGTERM, SIGTSTP};

use super::args::Supervision;
use super::context::CommandContext;
use super::failure::{CommandFailure, exit};
use super::signals::{self, Signal};
use crate::base::os::calls::unix::suspend;
use crate::base::os::links;
use crate::base::problem::ProblemKind;
use crate::engine::mirror::client::Cache;
use crate::store::Store;
use events::{EventQueue, WrapEvent};
pub(super) use job::Job;
pub(super) use process_tree::reap;
use supervisor::SupervisorSetup;
use supervisor::machine::is_shutdown_signal;
pub(super) use supervisor::machine::{CommandExit, ControlMessage, TimeLimits};
use variables::Variables;

/// How long to wait before retrying a request that failed because the cluster was unavailable.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the event loops of `run`, `lock` and `register` have in common. While it waits, it forwards
/// signals to the user's command and reaps exited child processes.
pub(super) struct Wrapper<'a> {
    context: &'a CommandContext,
    flags: &'a Supervision,
    events: Arc<EventQueue>,
    /// The connection problem that was last printed, remembered so that it is not printed again. `None` while
    /// there is no problem.
    problem: Option<(ProblemKind, String)>,
    /// The number of the first signal that asked this process to stop, if any.
    pub(super) stopped_by: Option<i32>,
    /// If true, the command gets the terminal only when it tries to use the terminal. Set this if the wrapper
    /// has to react to Ctrl-C, because the terminal signals only its foreground process group.
    pub(super) keeps_terminal: bool,
}

impl<'a> Wrapper<'a> {
    /// Creates the wrapper, and installs its signal handlers. Call this only after connecting to the cluster,
    /// so that a signal such as Ctrl-C still simply terminates the process while it connects.
    pub(super) fn new(context: &'a CommandContext, flags: &'a Supervision) -> Result<Self, CommandFailure> {
        // When running as PID 1, the CLI has installed a handler that exits on SIGINT and SIGTERM. Disable
        // that handler, because the wrapper forwards these signals.
        signals::handle(|_| {})?;
        process_tree::adopt_orphans();
        Ok(Self {
            context,
            flags,
            events: EventQueue::new()?,
            problem: None,
            stopped_by: None,
            keeps_terminal: false,
        })
    }

    /// Prepares the `Command` for a [`Job`] that will run `program`. Its environment contains the options for
    /// connecting to the same cluster.
    pub(super) fn command(&self, program: &OsStr) -> Result<Command, CommandFailure> {
        let mut command = Job::command()?;
        self.context.share_connection(&mut command, self.flags.passes_password_to(program))?;
        Ok(command)
    }

    /// Starts the command that the user gave on the command line, with `variables` added to its environment.
    /// `--kill-after` and `--wait-for-all` override the matching fields of `limits`.
    pub(super) fn start(&self, variables: &Variables, limits: TimeLimits) -> Result<Job, CommandFailure> {
        let mut command = self.command(&self.flags.command[0])?;
        command.envs(variables);
        variables::adapt_for_etcdctl(&mut command, &self.flags.command);

        let wait_for_all = self.flags.wait_for_all.or(limits.wait_for_all);
        let limits = TimeLimits { grace: self.flags.kill_after, wait_for_all, ..limits };
        let setup = SupervisorSetup {
            stop_signal: self.flags.stop_signal.unwrap_or(SIGTERM),
            wrapper_keeps_terminal: self.keeps_terminal,
            ..SupervisorSetup::new(limits)
        };
        Ok(Job::start_with(command, &self.flags.command, setup)?)
    }

    /// Prints a line to stderr when `store` reports a new problem, such as a lost connection, and when it has
    /// recovered. Call this about once per second.
    pub(super) fn report(&mut self, store: &Store) {
        // A problem with the connection comes first in the list, and matters most.
        let mut problems = store.engine().problems().into_iter();
        let mut problem =
            problems.find(|problem| !problem.kind.is_warning()).map(|problem| (problem.kind, problem.text));
        if let Some((ProblemKind::NotCaughtUp, text)) = &mut problem {
            // The library's text is meant for applications that read from a mirror, which a wrapper's user
            // does not.
            let Some(cause) = store.engine().mirror().and_then(|mirror| mirror.why_behind()) else { return };
            *text = format!("waiting for the cluster: {cause}");
        }
        if problem == self.problem {
            return;
        }

        match (&problem, &self.problem) {
            (Some((_, text)), _) => note(text),
            (None, Some((ProblemKind::CacheFailed, _))) => note("the cache is up to date again"),
            (None, _) => note("connected again"),
        }
        self.problem = problem;
    }

    /// Prints new problems as [`Wrapper::report`] does. If the mirror `store` has stopped permanently because
    /// the cluster lost data, tries to replace it with a new mirror of `key`. Returns true if `store` was
    /// replaced.
    pub(super) fn reconnect(&mut self, store: &mut Store, key: &str, cache: Option<&Path>) -> bool {
        self.report(store);
        let has_stopped = matches!(self.problem, Some((ProblemKind::Stopped, _)));
        if !has_stopped {
            return false;
        }

        // The cache would tie the new mirror to the lost data. A file that is not a cache must stay.
        if let Some(path) = cache
            && Cache::is_valid_file(path)
        {
            let _ = links::resolve(path).and_then(std::fs::remove_file);
        }
        let Ok(new) = connect(self.context, &[key], cache) else { return false };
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
            (WrapEvent::Signal(SIGCHLD), _) => while process_tree::reap().is_some() {},
            (WrapEvent::Signal(SIGTSTP), None) => suspend(),
            (WrapEvent::Signal(SIGTSTP), Some(job)) => {
                job.send(ControlMessage::Signal(SIGTSTP));
                suspend();
                // Without a shell, this process is not suspended, so no SIGCONT arrives to be forwarded.
                job.send(ControlMessage::Signal(SIGCONT));
            }
            (WrapEvent::Signal(signal), Some(job)) => {
                if is_shutdown_signal(signal) {
                    self.stopped_by.get_or_insert(signal);
                }
                job.send(ControlMessage::Signal(signal));
            }
            (WrapEvent::Signal(signal), None) if signal == SIGHUP || is_shutdown_signal(signal) => {
                self.stopped_by.get_or_insert(signal);
            }
            (WrapEvent::Signal(_) | WrapEvent::ControlMessage(_) | WrapEvent::Wake, _) => {}
        }
    }
}

/// Opens a mirror of `keys`. With a `cache` file from an earlier run, this succeeds while the cluster is down.
pub(super) fn connect(
    context: &CommandContext,
    keys: &[&str],
    cache: Option<&Path>,
) -> Result<Store, CommandFailure> {
    let Some(cache) = cache else { return context.mirror(keys) };
    if cache.is_dir() || cache.file_name().is_none() {
        return Err(CommandFailure::plain("--cache names a directory; give the path of a file in it"));
    }

    let mut connector = context.connector()?.cache(cache);
    for key in keys {
        connector = connector.mirror(key);
    }
    let store = connector.connect()?;

    for warning in store.status().warnings {
        note(warning);
    }
    Ok(store)
}

/// Returns true if the mirror `store` has started during an outage, and has not heard from a leader since.
pub(super) fn awaits_cluster(store: &Store) -> bool {
    store.engine().mirror().is_some_and(|mirror| mirror.awaits_first_leader())
}

/// Returns the time of the monotonic clock, which is the same for all processes of a machine.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

/// Prints a line to stderr. The prefix `spinney:` distinguishes it from the output of the user's command.
pub(super) fn note(what: impl Display) {
    // `eprintln!` would panic if stderr is closed, and the command would lose its supervision. A single write
    // keeps the line from interleaving with the command's output.
    let _ = io::stderr().write_all(format!("spinney: {what}\n").as_bytes());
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

/// Exits this process with a status that reflects how the user's command exited.
pub(super) fn exit_as(exit_status: CommandExit) -> ! {
    if exit_status == CommandExit::Signal(SIGINT) {
        // Die of SIGINT instead of exiting with a code, because only then does a shell abort the loop from
        // which it called us.
        Signal::Interrupt.exit_process();
    }
    process::exit(match exit_status {
        CommandExit::Code(code) => code.into(),
        CommandExit::Signal(signal) => 128 + signal,
        CommandExit::Expired => exit::LOCK_LOST.into(),
    })
}
