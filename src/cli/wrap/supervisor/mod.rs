//! The supervisor: a helper process that starts the user's command for a wrapper such as `spinney lock`, and
//! makes sure that the command stops in time.
//!
//! The wrapper starts it as `spinney --supervise SOCKET PROGRAM…`, where `SOCKET` is the number of an
//! inherited file descriptor. The two processes exchange JSON over that socket. The wrapper sends a
//! [`TimeLimits`] with the time limits, and then any number of [`Order`]s. The supervisor replies once, with
//! the command's [`CommandExit`]. If the socket closes, the wrapper is gone, and the supervisor stops the
//! command.
//!
//! Start reading at [`machine`], which makes the decisions. This file carries them out, and [`terminal`]
//! handles job control.

pub(super) mod machine;
mod terminal;

use std::ffi::OsString;
use std::io::{self, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::Deserialize as _;
use serde_json::Deserializer;
use signal_hook::consts::{SIGINT, SIGKILL};

use super::events::{Events, WrapEvent};
use super::family::{self, Family};
use super::{cannot_run, now};
use crate::base::os::calls::unix::{die_with_parent, inherited};
use crate::base::os::threads::spawn;
use crate::cli::output;
use machine::{CommandExit, Order, SupervisorMachine, SupervisorStep, TimeLimits};
use terminal::Terminal;

/// If this is the first argument of `spinney`, the process runs as a supervisor.
pub(crate) const FLAG: &str = "--supervise";

/// While a command is shutting down, the supervisor looks for its remaining processes at this interval.
/// Polling is necessary because SIGCHLD only reports the exit of direct children.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// Runs this process as a supervisor. `words` are the arguments after [`FLAG`]: the socket's file descriptor,
/// the program to run, and the program's arguments.
pub(crate) fn run(words: &[OsString]) -> io::Result<()> {
    let misuse = || io::Error::other(format!("{FLAG} is internal; use run, lock or register"));
    let [socket, program, arguments @ ..] = words else { return Err(misuse()) };
    let socket = socket.to_str().and_then(|number| inherited(number.parse().ok()?)).ok_or_else(misuse)?;
    let socket = UnixStream::from(socket);
    let mut orders = Deserializer::from_reader(BufReader::new(socket.try_clone()?));
    let (plan, wrapper_group) = <(TimeLimits, i32)>::deserialize(&mut orders)?;

    // When the wrapper is gone, the command is normally stopped gracefully. But wrappers can be nested, and
    // on a system where orphans cannot be found, an outer supervisor would not wait for this command. In that
    // case, the command is killed at once, by a deadline in the past.
    let last_order = if family::adopt_orphans() { Order::Stop } else { Order::Deadline(Duration::ZERO) };
    let events = Events::new()?;
    let queue = events.sender.clone();
    spawn("spinney-orders", move || {
        for order in orders.into_iter().map_while(Result::ok) {
            if queue.send(WrapEvent::Order(order)).is_err() {
                return;
            }
        }
        let _ = queue.send(WrapEvent::Order(last_order));
    })?;

    let mut command = Command::new(program);
    die_with_parent(command.args(arguments).process_group(0));
    let supervisor = Supervisor {
        machine: SupervisorMachine::new(plan),
        events,
        wrapper_group,
        child: None,
        terminal: None,
    };
    let ending = supervisor.run(command);

    // Send the result in a single write, so that the wrapper never reads half of it. If the write fails, the
    // wrapper is gone, and nobody needs the result.
    let _ = (&socket).write_all(output::json(&ending).as_bytes());
    Ok(())
}

/// Starts, signals and reaps the command's processes, as the [`SupervisorMachine`] decides.
struct Supervisor {
    machine: SupervisorMachine,
    events: Arc<Events>,
    /// The ID of the wrapper's process group.
    wrapper_group: i32,
    /// The ID of the command's main process, which is also the ID of its process group. `None` before the
    /// process is started and after it has been reaped.
    child: Option<Pid>,
    terminal: Option<Terminal>,
}

impl Supervisor {
    /// Runs `command`, and returns how it ended once all its processes are gone.
    fn run(mut self, mut command: Command) -> CommandExit {
        let mut family = Family::new(None, self.wrapper_group);
        let ending = loop {
            self.reap();
            match self.machine.next(now()) {
                SupervisorStep::Start => family = Family::new(self.start(&mut command), self.wrapper_group),
                SupervisorStep::Wait(until) => self.wait(until),
                SupervisorStep::End { signal, until } => {
                    let any_left = family.signal_remaining(signal);
                    if any_left {
                        self.wait(Some(until.min(now() + SEARCH_INTERVAL)));
                    } else if self.child.is_some() {
                        // The main process has moved into the wrapper's process group. That group is never
                        // signalled as a whole, so kill the process individually.
                        self.forward(SIGKILL);
                    } else {
                        self.machine.mark_all_gone();
                    }
                }
                SupervisorStep::Finish(ending) => break ending,
            }
        };

        if let Some(terminal) = self.terminal {
            let was_in_foreground = terminal.take_back();
            if was_in_foreground && ending == CommandExit::Signal(SIGINT) {
                // The terminal sent Ctrl-C only to the command, but the user also meant to interrupt the
                // script that called the wrapper.
                terminal.signal_wrapper(Signal::INT);
            }
        }
        ending
    }

    /// Spawns the command, and returns its process ID. If that fails, prints the error, records it as the
    /// command's result, and returns `None`.
    fn start(&mut self, command: &mut Command) -> Option<Pid> {
        let child = match command.spawn() {
            Ok(child) => Pid::from_child(&child),
            Err(error) => {
                let ending = cannot_run(command.get_program(), &error);
                self.machine.record_ending(now(), ending);
                return None;
            }
        };

        self.terminal = Terminal::open(self.wrapper_group, child);
        if let Some(terminal) = &self.terminal {
            terminal.lend_if_interactive();
        }
        self.child = Some(child);
        self.child
    }

    /// Reaps all children that have exited, and reacts if the command's main process has exited or was
    /// suspended.
    fn reap(&mut self) {
        while let Some((process, status)) = family::reap() {
            if Some(process) != self.child {
                continue;
            }
            if let Some(signal) = status.stopping_signal() {
                if let Some(terminal) = &self.terminal {
                    terminal.handle_suspension(signal);
                }
                continue;
            }

            let ending = match status.terminating_signal() {
                Some(signal) => CommandExit::Signal(signal),
                None => CommandExit::Code(status.exit_status().unwrap_or_default() as u8),
            };
            self.machine.record_ending(now(), ending);
            self.child = None;
        }
    }

    /// Waits for one event, or until the time `until`, and handles the event. Signals that are sent to the
    /// supervisor itself are ignored, because the wrapper receives them too and forwards them.
    fn wait(&mut self, until: Option<Duration>) {
        match self.events.next(until) {
            WrapEvent::Order(Order::Signal(signal)) => self.forward(signal),
            WrapEvent::Order(order) => self.machine.order(now(), order),
            WrapEvent::Signal(_) | WrapEvent::Wake => {}
        }
    }

    /// Forwards a signal to the command. SIGINT, SIGTERM and SIGCONT go to its whole process group, and all
    /// other signals only to its main process.
    fn forward(&mut self, signal: i32) {
        let (Some(child), Some(signal)) = (self.child, Signal::from_named_raw(signal)) else { return };
        match signal {
            Signal::INT | Signal::TERM => family::signal_and_continue(child, signal),
            Signal::CONT => {
                if let Some(terminal) = &self.terminal {
                    terminal.lend_if_interactive();
                }
                kill_process_group(child, signal).unwrap_or_default();
            }
            _ => kill_process(child, signal).unwrap_or_default(),
        }
    }
}
