//! Failure of a command: the text for stderr, and the exit code.

use std::fmt::Display;
use std::io;

use super::client::{ClientError, ClusterClient};
pub(crate) use crate::error::explain;
use crate::error::{Error, ErrorKind::Unavailable};

/// The CLI's exit codes. Codes up to 5 mean the same as in etcdctl. The higher codes are used by `run`,
/// `lock` and `register`, which run another program.
pub(crate) mod exit {
    /// Invalid arguments, and all failures without a code of their own.
    pub(crate) const BAD_ARGUMENTS: u8 = 1;
    /// No server can be reached.
    pub(crate) const BAD_CONNECTION: u8 = 2;
    /// Unknown command.
    pub(crate) const UNKNOWN_COMMAND: u8 = 3;
    /// The server returned an error.
    pub(crate) const SERVER_ERROR: u8 = 4;
    /// A member of the cluster is not healthy.
    pub(crate) const NOT_HEALTHY: u8 = 5;
    /// `lock --try` gave up because the lock was not free.
    pub(crate) const LOCK_BUSY: u8 = 123;
    /// The command was stopped because the lock was lost.
    pub(crate) const LOCK_LOST: u8 = 124;
    /// `run`, `lock` or `register` failed itself, as opposed to the program that it runs. `env` and `timeout`
    /// use the codes 125 to 127 in the same way.
    pub(crate) const WRAPPER_FAILED: u8 = 125;
    /// The program to run exists, but could not be started.
    pub(crate) const CANNOT_RUN: u8 = 126;
    /// The program to run was not found.
    pub(crate) const NOT_FOUND: u8 = 127;
}

/// The advice of [`CommandFailure::with_outcome`] for a write of keys.
pub(crate) const SEE_HISTORY: &str = "`spinney history` shows it";

/// The error with which a command exits: a text for stderr, and an exit code.
#[derive(Debug)]
pub(crate) struct CommandFailure {
    /// Text for stderr, with its line breaks; may be empty.
    text: String,
    code: u8,
}

impl CommandFailure {
    /// Creates the failure for invalid arguments, in the format `Error:  …` that etcdctl uses for `get`,
    /// `set` and the like.
    pub(crate) fn arguments(what: &str) -> Self {
        Self { text: format!("Error:  {what}\n"), code: exit::BAD_ARGUMENTS }
    }

    /// Creates the failure for an unsuccessful request, in the format `Error:  …` that etcdctl uses for
    /// `get`, `set` and the like.
    pub(crate) fn server(error: &ClientError) -> Self {
        Self::client(error, exit::SERVER_ERROR)
    }

    /// Like [`CommandFailure::server`], but exits with `code`.
    pub(crate) fn client(error: &ClientError, code: u8) -> Self {
        let detail = error.detail().map(|detail| format!("{detail}\n")).unwrap_or_default();
        Self { text: format!("Error:  {error}\n{detail}"), code }
    }

    /// Creates a failure that prints `what` without a prefix and exits with code 1, as etcdctl's commands for
    /// members, users and roles do.
    pub(crate) fn plain(what: impl Display) -> Self {
        Self::with_code(what, exit::BAD_ARGUMENTS)
    }

    /// Creates a failure that prints `what` without a prefix, and exits with `code`.
    pub(crate) fn with_code(what: impl Display, code: u8) -> Self {
        Self { text: format!("{what}\n"), code }
    }

    /// Creates a failure that only sets the exit code, for a command that has already printed its error.
    pub(crate) fn silent(code: u8) -> Self {
        Self { text: String::new(), code }
    }

    /// If `path` names the subcommand `run`, `lock` or `register`, adds the prefix `spinney:` and sets the
    /// exit code to 125. Otherwise, a failure of these commands could be mistaken for a failure of the
    /// program that they run. Failures of other commands are returned unchanged.
    pub(crate) fn for_command(self, path: &[String]) -> Self {
        if !path.first().is_some_and(|name| matches!(name.as_str(), "run" | "lock" | "register")) {
            return self;
        }
        Self { text: format!("spinney: {}", self.text), code: exit::WRAPPER_FAILED }
    }

    /// Adds that the change may have been made, if the failed write to `cluster` leaves that open. `advice` tells
    /// the user how to find out.
    pub(crate) fn with_outcome(mut self, cluster: &ClusterClient, advice: &str) -> Self {
        if cluster.has_unconfirmed_write() {
            self.text.extend(["The change may have been made; ", advice, ".\n"]);
        }
        self
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }
}

impl From<Error> for CommandFailure {
    fn from(error: Error) -> Self {
        let code = if error.kind() == Unavailable { exit::BAD_CONNECTION } else { exit::SERVER_ERROR };
        Self::with_code(explain(&error), code)
    }
}

/// Converts an I/O error, typically from writing to stdout. A broken pipe fails without a message, because it
/// only means that the reader, such as `head`, needs no more output.
impl From<io::Error> for CommandFailure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(exit::BAD_ARGUMENTS),
            _ => Self::plain(error),
        }
    }
}
