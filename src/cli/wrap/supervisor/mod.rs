//! The supervisor: the process `spinney --supervise SOCKET PROGRAM…`, which is the parent of a wrapper's command.
//!
//! It reads a plan and then orders from the socket, as JSON, and answers with the ending. The end of the socket means
//! that the wrapper is gone.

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

use super::events::{Event, Events};
use super::family::{self, Family};
use super::{cannot_run, now};
use crate::base::os::calls::unix::{die_with_parent, inherited};
use crate::base::os::threads::spawn;
use crate::cli::output;
use machine::{Ending, Machine, Order, Plan, Step};
use terminal::Terminal;

/// First argument of a supervisor.
pub(crate) const FLAG: &str = "--supervise";

/// Interval between searches for processes that have to end. Only the end of a child causes a signal.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a supervisor with the arguments after [`FLAG`].
pub(crate) fn run(words: &[OsString]) -> io::Result<()> {
    let misuse = || io::Error::other(format!("{FLAG} is internal; use run, lock or register"));
    let [socket, program, arguments @ ..] = words else { return Err(misuse()) };
    let socket = socket.to_str().and_then(|number| inherited(number.parse().ok()?)).ok_or_else(misuse)?;
    let socket = UnixStream::from(socket);
    let mut orders = Deserializer::from_reader(BufReader::new(socket.try_clone()?));
    let (plan, wrapper) = <(Plan, i32)>::deserialize(&mut orders)?;

    // If an outer supervisor cannot find this command, it does not wait for it either.
    let last_order = if family::adopt_orphans() { Order::Stop } else { Order::Deadline(Duration::ZERO) };
    let events = Events::new()?;
    let queue = events.sender.clone();
    spawn("spinney-orders", move || {
        let mut orders = orders.into_iter().map_while(Result::ok).chain([last_order]);
        let _ = orders.try_for_each(|order| queue.send(Event::Order(order)));
    })?;

    let mut command = Command::new(program);
    die_with_parent(command.args(arguments).process_group(0));
    let ending =
        Supervisor { machine: Machine::new(plan), events, wrapper, child: None, terminal: None }.run(command);
    // One write, so that the wrapper reads all or nothing. A wrapper that is gone needs no answer.
    let _ = (&socket).write_all(output::json(&ending).as_bytes());
    Ok(())
}

/// Carries out the steps of a [`Machine`].
struct Supervisor {
    machine: Machine,
    events: Arc<Events>,
    /// Process group of the wrapper.
    wrapper: i32,
    /// The command's first process and its group, until it is reaped.
    child: Option<Pid>,
    terminal: Option<Terminal>,
}

impl Supervisor {
    fn run(mut self, mut command: Command) -> Ending {
        let mut family = Family::new(None, self.wrapper);
        let ending = loop {
            self.reap();
            match self.machine.next(now()) {
                Step::Start => family = Family::new(self.start(&mut command), self.wrapper),
                Step::Wait(until) => self.wait(until),
                Step::End(signal, until) if family.end(signal) => {
                    self.wait(Some(until.min(now() + SEARCH_INTERVAL)))
                }
                // The first process has joined the wrapper's group, which the family spares.
                Step::End(..) if self.child.is_some() => self.forward(SIGKILL),
                Step::End(..) => self.machine.emptied(),
                Step::Finish(ending) => break ending,
            }
        };
        if let Some(terminal) =
            self.terminal.filter(|tty| tty.take_back() && ending == Ending::Signal(SIGINT))
        {
            // Ctrl-C was meant for the script around the wrapper, too.
            terminal.signal_wrapper(Signal::INT);
        }
        ending
    }

    fn start(&mut self, command: &mut Command) -> Option<Pid> {
        let started = command.spawn().map_err(|error| cannot_run(command.get_program(), &error));
        let child = Pid::from_child(&started.map_err(|ending| self.machine.exited(now(), ending)).ok()?);
        self.terminal = Terminal::open(self.wrapper, child).inspect(Terminal::offer);
        self.child = Some(child);
        self.child
    }

    fn reap(&mut self) {
        while let Some((process, status)) = family::reap() {
            match (status.stopping_signal(), status.terminating_signal()) {
                _ if Some(process) != self.child => {}
                (Some(signal), _) => self.terminal.iter().for_each(|terminal| terminal.stopped(signal)),
                (None, signal) => {
                    let code = Ending::Code(status.exit_status().unwrap_or_default() as u8);
                    self.machine.exited(now(), signal.map_or(code, Ending::Signal));
                    self.child = None;
                }
            }
        }
    }

    /// Waits for an event. Signals to this process have no effect: the wrapper gets them too, and forwards them.
    fn wait(&mut self, until: Option<Duration>) {
        match self.events.next(until) {
            Event::Order(Order::Signal(signal)) => self.forward(signal),
            Event::Order(order) => self.machine.order(now(), order),
            Event::Signal(_) | Event::Wake => {}
        }
    }

    /// Forwards a signal. Those that end or continue a command go to its group, and others to its first process.
    fn forward(&mut self, signal: i32) {
        let (Some(child), Some(signal)) = (self.child, Signal::from_named_raw(signal)) else { return };
        match signal {
            Signal::INT | Signal::TERM => family::signal_and_continue(child, signal),
            Signal::CONT => {
                self.terminal.iter().for_each(Terminal::offer);
                kill_process_group(child, signal).unwrap_or_default();
            }
            _ => kill_process(child, signal).unwrap_or_default(),
        }
    }
}
