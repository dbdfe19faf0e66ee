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
use serde_json::Deserializer;

use super::family::{self, Family};
use super::supervisor::{self, Report};
use super::{Ending, Order, Plan};
use crate::cli::failure::Failure;
use crate::os::calls::unix::group_and_session;

/// Command under a supervisor. Dropping it stops the command, and waits for its end.
pub(crate) struct Job {
    supervisor: Pid,
    socket: UnixStream,
    /// Bytes of the two reports that a supervisor sends.
    reports: Vec<u8>,
}

impl Job {
    /// Returns the command line of a supervisor. The job inherits its environment and its standard streams.
    pub(crate) fn command() -> io::Result<Command> {
        // This link still leads to the running version after an upgrade has replaced the file.
        let program = if family::has_proc() { "/proc/self/exe".into() } else { env::current_exe()? };
        let mut command = Command::new(program);
        command.arg0("spinney").arg(supervisor::FLAG).process_group(0);
        Ok(command)
    }

    /// Starts the program in `words` with `supervisor`, which is from [`Job::command`].
    pub(crate) fn start(mut supervisor: Command, words: &[OsString], plan: Plan) -> Result<Self, Failure> {
        let mut start = || {
            let (mut socket, other_end) = UnixStream::pair()?;
            // Only this thread starts processes, so no other one inherits the socket.
            fcntl_setfd(&other_end, FdFlags::empty())?;
            socket.write_all(&serde_json::to_vec(&(plan, group_and_session().0))?)?;
            socket.set_nonblocking(true)?;
            let child = supervisor.arg(other_end.as_raw_fd().to_string()).args(words).spawn()?;
            io::Result::Ok(Self { supervisor: Pid::from_child(&child), socket, reports: Vec::new() })
        };
        start().map_err(|error| Failure::plain(format_args!("cannot start the command: {error}")))
    }

    /// Sends an order. Call [`Job::ending`] between a wait and this, since the supervisor's id is free after its end.
    pub(crate) fn send(&self, order: Order) {
        // A frozen supervisor would miss its deadline.
        let _ = kill_process(self.supervisor, Signal::CONT);
        // If this fails, the supervisor has ended.
        let _ = (&self.socket).write_all(&serde_json::to_vec(&order).expect("an order is plain data"));
    }

    /// Returns how the command has ended, once all its processes are gone. Do not call this again afterwards.
    pub(crate) fn ending(&mut self) -> Result<Option<Ending>, Failure> {
        let read = self.socket.read_to_end(&mut self.reports);
        if read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Ok(None);
        }
        let mut group = None;
        for report in Deserializer::from_slice(&self.reports).into_iter().map_while(Result::ok) {
            match report {
                Report::Started(id) => group = Pid::from_raw(id),
                Report::Ended(ending) => return Ok(Some(ending)),
            }
        }
        let mut family = Family::new(group, group_and_session().0);
        while family.end(true) {
            thread::sleep(Duration::from_millis(10));
            while family::reap().is_some() {}
        }
        Err(Failure::plain("the supervisor of the command was killed, so the command was killed, too"))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = (self.socket.shutdown(Shutdown::Write), self.socket.set_nonblocking(false));
        let _ = self.socket.read_to_end(&mut self.reports);
    }
}
