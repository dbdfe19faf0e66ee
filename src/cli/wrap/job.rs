//! [`Job`]: the wrapper's end of a supervisor.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize as _;

use super::family::{self, Family};
use super::{Ending, Order, Plan, supervisor};
use crate::base::os::calls::unix::group_and_session;
use crate::cli::failure::Failure;
use crate::cli::output;

/// Command under a supervisor. Dropping it stops the command, and waits for its end.
pub(crate) struct Job {
    supervisor: Pid,
    socket: UnixStream,
}

impl Job {
    /// Returns the command line of a supervisor. The job inherits its environment and its standard streams.
    pub(crate) fn command() -> io::Result<Command> {
        // This link still leads to the running version after an upgrade has replaced the file.
        Ok(Command::new(if family::has_proc() { "/proc/self/exe".into() } else { env::current_exe()? }))
    }

    /// Starts the program in `words` with `command`, which is from [`Job::command`].
    pub(crate) fn start(mut command: Command, words: &[OsString], plan: Plan) -> io::Result<Self> {
        let (mut socket, other_end) = UnixStream::pair()?;
        // Only this thread starts processes, so no other one inherits the socket.
        fcntl_setfd(&other_end, FdFlags::empty())?;
        socket.write_all(output::json(&(plan, group_and_session().0)).as_bytes())?;
        socket.set_nonblocking(true)?;
        command.arg0("spinney").args([supervisor::FLAG, &other_end.as_raw_fd().to_string()]).args(words);
        Ok(Self { supervisor: Pid::from_child(&command.process_group(0).spawn()?), socket })
    }

    /// Sends an order. Call [`Job::ending`] between a wait and this, since the supervisor's id is free after its end.
    pub(crate) fn send(&self, order: Order) {
        // A frozen supervisor would miss its deadline.
        let _ = kill_process(self.supervisor, Signal::CONT);
        // If this fails, the supervisor has ended.
        let _ = (&self.socket).write_all(output::json(&order).as_bytes());
    }

    /// Returns how the command has ended, once all its processes are gone. Do not call this again afterwards.
    pub(crate) fn ending(&self) -> Result<Option<Ending>, Failure> {
        match Ending::deserialize(&mut serde_json::Deserializer::from_reader(&self.socket)) {
            Ok(ending) => return Ok(Some(ending)),
            Err(error) if error.io_error_kind() == Some(io::ErrorKind::WouldBlock) => return Ok(None),
            Err(_) => {}
        }
        let mut family = Family::new(None, group_and_session().0);
        while family.end(Some(Signal::KILL)) {
            thread::sleep(Duration::from_millis(10));
            while family::reap().is_some() {}
        }
        Err(Failure::plain("the supervisor of the command was killed, so the command was killed, too"))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = (self.socket.shutdown(Shutdown::Write), self.socket.set_nonblocking(false));
        let _ = self.socket.read_to_end(&mut Vec::new());
    }
}
