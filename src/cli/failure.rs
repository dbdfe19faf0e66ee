//! Failure of a command: the text for stderr, and the exit code.

use std::fmt::Display;
use std::io;

use super::client::ClientError;
pub(crate) use crate::error::explain;
use crate::error::{Error, ErrorKind::Unavailable};

/// Exit codes, which are those of etcdctl up to 5. The higher ones belong to commands that run another one.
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
    /// `lock --try` has not found the lock free.
    pub(crate) const LOCK_BUSY: u8 = 123;
    /// The command was stopped because the lock was lost.
    pub(crate) const LOCK_LOST: u8 = 124;
    /// Any failure of the wrapper itself. This and the next two are as in `env` and `timeout`.
    pub(crate) const WRAPPER_FAILED: u8 = 125;
    pub(crate) const CANNOT_RUN: u8 = 126;
    pub(crate) const NOT_FOUND: u8 = 127;
}

/// Failure of a command.
#[derive(Debug)]
pub(crate) struct Failure {
    /// Text for stderr, with its line breaks; may be empty.
    text: String,
    code: u8,
}

impl Failure {
    /// Invalid arguments of a command about keys, in etcdctl's format.
    pub(crate) fn arguments(what: &str) -> Self {
        Self { text: format!("Error:  {what}\n"), code: exit::BAD_ARGUMENTS }
    }

    /// Error of a server or of the connection, in the format of etcdctl's commands about keys.
    pub(crate) fn server(error: &ClientError) -> Self {
        Self::client(error, exit::SERVER_ERROR)
    }

    /// As [`Failure::server`], with another exit code.
    pub(crate) fn client(error: &ClientError, code: u8) -> Self {
        let detail = error.detail().map(|detail| format!("{detail}\n")).unwrap_or_default();
        Self { text: format!("Error:  {error}\n{detail}"), code }
    }

    /// A single line, in the format of etcdctl's commands about members, users and roles.
    pub(crate) fn plain(what: impl Display) -> Self {
        Self::with_code(what, exit::BAD_ARGUMENTS)
    }

    /// As [`Failure::plain`], with another exit code.
    pub(crate) fn with_code(what: impl Display, code: u8) -> Self {
        Self { text: format!("{what}\n"), code }
    }

    /// A failure without text, since the command has printed it already.
    pub(crate) fn silent(code: u8) -> Self {
        Self { text: String::new(), code }
    }

    /// Adapts this to the command at `path`. A failure of a wrapper must not look like one of the program that it runs.
    pub(crate) fn of_command(self, path: &[String]) -> Self {
        if !path.first().is_some_and(|name| matches!(name.as_str(), "run" | "lock" | "register")) {
            return self;
        }
        Self { text: format!("spinney: {}", self.text), code: exit::WRAPPER_FAILED }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }
}

/// Replaces the options of the library in a mirror's message by the flags of the program.
pub(crate) fn with_flags(text: &str) -> String {
    text.replace("`Connector::user`", "--username").replace("`ClientTls::with_client_auth`", "--cert-file")
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = if error.kind() == Unavailable { exit::BAD_CONNECTION } else { exit::SERVER_ERROR };
        Self::with_code(with_flags(&explain(&error)), code)
    }
}

/// Error of a write to stdout. A closed pipe is no error to report: its reader needs no more output.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(exit::BAD_ARGUMENTS),
            _ => Self::plain(error),
        }
    }
}
