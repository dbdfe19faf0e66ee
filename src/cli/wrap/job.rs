//! [`Job`]: the handle with which a wrapper starts a supervisor process and talks to it.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{env, thread};

use rustix::io::{FdFlags, fcntl_setfd};
use serde::Deserialize as _;
use signal_hook::consts::SIGCONT;

use super::process_tree::{self, ProcessIdentity, ProcessTable as _, ProcessTree, SystemProcesses};
use super::supervisor::SupervisorSetup;
use super::{CommandExit, ControlMessage, TimeLimits, note, supervisor};
use crate::base::os::calls::unix::group_and_session;
use crate::cli::failure::CommandFailure;
use crate::cli::output;

/// A command that runs under a supervisor process. Dropping the job stops the command, and blocks until it
/// has exited.
pub(crate) struct Job {
    /// `None` on a system where processes cannot be listed.
    supervisor: Option<ProcessIdentity>,
    socket: UnixStream,
}

impl Job {
    /// Returns a `Command` for this executable, to be passed to [`Job::start`]. The caller may set its
    /// environment and standard streams, which the supervised program inherits.
    pub(crate) fn command() -> io::Result<Command> {
        // Prefer `/proc/self/exe`, which refers to the running version even after an upgrade has replaced the
        // file.
        Ok(Command::new(if process_tree::has_proc() { "/proc/self/exe".into() } else { env::current_exe()? }))
    }

    /// Spawns a supervisor that runs `words`, a program and its arguments, within the time `limits`.
    /// `command` must come from [`Job::command`].
    ///
    /// This is meant for checks and reloads. They hold no lock, so their daemons always keep running.
    pub(crate) fn start(command: Command, words: &[OsString], limits: TimeLimits) -> io::Result<Self> {
        let setup = SupervisorSetup { always_spares_daemons: true, ..SupervisorSetup::new(limits) };
        Self::start_with(command, words, setup)
    }

    /// Like [`Job::start`], but with all options of the supervisor.
    pub(super) fn start_with(
        mut command: Command,
        words: &[OsString],
        setup: SupervisorSetup,
    ) -> io::Result<Self> {
        let (mut socket, other_end) = UnixStream::pair()?;
        // Clear close-on-exec, so that the supervisor inherits its end of the socket. No other child can
        // inherit it by accident, because only this thread spawns processes.
        fcntl_setfd(&other_end, FdFlags::empty())?;
        socket.write_all(output::json(&setup).as_bytes())?;
        socket.set_nonblocking(true)?;

        command.arg0("spinney").args([supervisor::FLAG, &other_end.as_raw_fd().to_string()]).args(words);
        let supervisor = command.process_group(0).spawn()?;
        let supervisor = SystemProcesses.find(supervisor.id().cast_signed()).map(|process| process.identity);
        Ok(Self { supervisor, socket })
    }

    /// Sends a control message to the supervisor.
    pub(crate) fn send(&self, message: ControlMessage) {
        // Resume the supervisor in case it was suspended, because it could not enforce the deadline
        // otherwise.
        if let Some(supervisor) = self.supervisor {
            SystemProcesses.signal_process(supervisor, SIGCONT);
        }

        // A write error is ignored, because it means that the supervisor has already exited.
        let _ = (&self.socket).write_all(output::json(&message).as_bytes());
    }

    /// Returns the command's exit status, or `None` while any of its processes is still running. Does not
    /// wait for the command. Fails if the supervisor was killed. Do not call this again after a result or an
    /// error.
    pub(crate) fn exit_status(&self) -> Result<Option<CommandExit>, CommandFailure> {
        match CommandExit::deserialize(&mut serde_json::Deserializer::from_reader(&self.socket)) {
            Ok(exit_status) => return Ok(Some(exit_status)),
            Err(error) if error.io_error_kind() == Some(io::ErrorKind::WouldBlock) => return Ok(None),
            Err(_) => {}
        }

        // The supervisor died without sending a result, so this process has to kill the command.
        self.kill_orphans();
        Err(CommandFailure::plain("the supervisor of the command was killed, so the command was killed, too"))
    }

    /// Kills the processes that this process has adopted from the supervisor, and waits until they are gone.
    fn kill_orphans(&self) {
        let Some(mut tree) = self.process_tree() else { return };
        let mut has_reported = false;
        while tree.scan() {
            let refused = tree.kill();
            if !refused.is_empty() && !has_reported {
                note(process_tree::describe_refusal(&refused));
                has_reported = true;
            }

            thread::sleep(supervisor::SCAN_INTERVAL);
            while process_tree::reap().is_some() {}
        }
    }

    fn process_tree(&self) -> Option<ProcessTree> {
        let (own_group, _) = group_and_session();
        Some(ProcessTree::new(SystemProcesses, own_group).starting_with(self.supervisor?))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // Shutting down the write half of the socket makes the supervisor stop the command. The supervisor
        // exits when the command is gone, which ends the read.
        let _ = self.socket.shutdown(Shutdown::Write);
        let _ = self.socket.set_nonblocking(false);
        let _ = self.socket.read_to_end(&mut Vec::new());
    }
}
