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

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;
use std::pin::Pin;
use std::process::{self, Command};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::args::Supervision;
use super::context::CommandContext;
use super::failure::{Failure, exit};
use super::signals::{self, Signal};
use crate::error::Error;
use crate::store::Waiter;
use events::{Event, Events};
pub(super) use family::reap;
pub(super) use job::Job;
pub(super) use supervisor::machine::{Ending, Order, Plan};

/// Pause before a request that found the cluster unavailable is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Event loop of a wrapper. It forwards signals to the command, and reaps orphans.
pub(super) struct Wrapper {
    events: Events,
    /// First signal that has asked this process to stop.
    pub(super) stopped_by: Option<i32>,
}

impl Wrapper {
    /// Takes over the signals. Call this after connecting: until then, their default effect is the right one.
    pub(super) fn new() -> Result<Self, Failure> {
        // Replaces the handler that process 1 has.
        signals::handle(|_| {})?;
        family::adopt_orphans();
        Ok(Self { events: Events::new()?, stopped_by: None })
    }

    /// Calls `poll` with a context whose waker ends [`Wrapper::wait`].
    pub(super) fn poll<T>(&self, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        poll(&mut Context::from_waker(&self.events.waker))
    }

    /// Returns the result of `waiter`, if it has one. Do not call this again afterwards.
    pub(super) fn result<T>(&self, waiter: &mut Waiter<T>) -> Poll<Result<T, Error>> {
        self.poll(|context| Pin::new(waiter).poll(context))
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

/// Adds the connection settings to the environment of `command`, which is going to run `words`. The password goes only
/// to a nested `spinney`, unless a flag says otherwise.
pub(super) fn connected(
    mut command: Command,
    context: &CommandContext,
    flags: &Supervision,
    words: &[OsString],
) -> Result<Command, Failure> {
    let is_nested = Path::new(&words[0]).file_name() == Some(OsStr::new("spinney"));
    context.share_connection(&mut command, flags.pass_password || is_nested)?;
    Ok(command)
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
