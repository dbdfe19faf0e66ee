//! The supervisor: a helper process that starts the user's command for a wrapper such as `spinney lock`, and
//! makes sure that the command stops in time.
//!
//! The wrapper starts it as `spinney --supervise SOCKET PROGRAM…`, where `SOCKET` is the number of an
//! inherited file descriptor. The two processes exchange JSON over that socket. The wrapper sends a
//! [`SupervisorSetup`], and then any number of [`ControlMessage`]s. The supervisor responds once, with the
//! command's [`CommandExit`]. If the socket closes, the wrapper is gone, and the supervisor stops the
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
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};
use serde_json::Deserializer;
use signal_hook::consts::{SIGCONT, SIGINT, SIGKILL, SIGTERM};

use super::events::{EventQueue, WrapEvent};
use super::process_tree::{self, ProcessTree, SystemProcesses};
use super::{cannot_run, note, now};
use crate::base::os::calls::unix::{die_with_parent, group_and_session, inherited, send_signal};
use crate::base::os::threads::spawn;
use crate::cli::output;
use machine::{
    CommandExit, ControlMessage, Forwarding, ShutdownPhase, SupervisorMachine, SupervisorStep, TimeLimits,
};
use terminal::Terminal;

/// If this is the first argument of `spinney`, the process runs as a supervisor.
pub(crate) const FLAG: &str = "--supervise";

/// While a command is shutting down, the supervisor scans for its remaining processes at this interval.
/// Polling is necessary because SIGCHLD only reports the exit of direct children.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// On a system where orphans are not adopted, the supervisor scans for new descendants at this interval while
/// the command runs, so that it still knows them after their parents have exited.
const TRACKING_INTERVAL: Duration = Duration::from_secs(1);

/// A longer wait for the processes that a command has left behind is reported, because it could look like a hang.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The first message from a wrapper to its supervisor.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct SupervisorSetup {
    pub(super) limits: TimeLimits,
    /// The ID of the wrapper's process group.
    pub(super) wrapper_group: i32,
    /// The signal that asks the command to stop.
    pub(super) stop_signal: i32,
    /// If true, the command gets the terminal only when it tries to use the terminal, so that Ctrl-C reaches
    /// the wrapper.
    pub(super) wrapper_keeps_terminal: bool,
    /// If true, daemons survive even if the command is interrupted. For example, a reload that hangs must not
    /// take down the server that it has started.
    pub(super) always_spares_daemons: bool,
}

impl SupervisorSetup {
    /// Returns the default setup for a supervisor that this process starts.
    pub(super) fn new(limits: TimeLimits) -> Self {
        let (wrapper_group, _) = group_and_session();
        Self {
            limits,
            wrapper_group,
            stop_signal: SIGTERM,
            wrapper_keeps_terminal: false,
            always_spares_daemons: false,
        }
    }
}

/// Runs this process as a supervisor. `words` are the arguments after [`FLAG`]: the socket's file descriptor,
/// the program to run, and the program's arguments.
pub(crate) fn run(words: &[OsString]) -> io::Result<()> {
    let misuse = || io::Error::other(format!("{FLAG} is internal; use run, lock or register"));
    let [socket, program, arguments @ ..] = words else { return Err(misuse()) };
    let socket = socket.to_str().and_then(|number| inherited(number.parse().ok()?)).ok_or_else(misuse)?;
    let socket = UnixStream::from(socket);
    let mut messages = Deserializer::from_reader(BufReader::new(socket.try_clone()?));
    let setup = SupervisorSetup::deserialize(&mut messages)?;

    // When the wrapper is gone, the command is normally stopped gracefully. But wrappers can be nested, and
    // on a system where orphans cannot be found, an outer supervisor would not wait for this command. In that
    // case, the command is killed at once, by a deadline in the past.
    let adopts_orphans = process_tree::adopt_orphans();
    let last_message =
        if adopts_orphans { ControlMessage::Stop } else { ControlMessage::Deadline(Duration::ZERO) };
    let events = EventQueue::new()?;
    let queue = events.sender.clone();
    spawn("spinney-orders", move || {
        for message in messages.into_iter().map_while(Result::ok) {
            if queue.send(WrapEvent::ControlMessage(message)).is_err() {
                return;
            }
        }
        let _ = queue.send(WrapEvent::ControlMessage(last_message));
    })?;

    let mut command = Command::new(program);
    die_with_parent(command.args(arguments).process_group(0));
    let supervisor = Supervisor {
        setup,
        machine: SupervisorMachine::new(setup.limits),
        tree: ProcessTree::new(SystemProcesses, setup.wrapper_group),
        adopts_orphans,
        events,
        child: None,
        terminal: None,
        has_killed: false,
        report_wait_at: None,
        printers: Vec::new(),
    };
    let exit_status = supervisor.run(command);

    // Send the result in a single write, so that the wrapper never reads half of it. If the write fails, the
    // wrapper is gone, and nobody needs the result.
    let _ = (&socket).write_all(output::json(&exit_status).as_bytes());
    Ok(())
}

/// Starts, signals and reaps the command's processes, as the [`SupervisorMachine`] decides.
struct Supervisor {
    setup: SupervisorSetup,
    machine: SupervisorMachine,
    tree: ProcessTree,
    adopts_orphans: bool,
    events: Arc<EventQueue>,
    /// The ID of the command's main process, which is also the ID of its process group. `None` before the
    /// process is started and after it has been reaped.
    child: Option<Pid>,
    terminal: Option<Terminal>,
    /// True once SIGKILL was sent. It is repeated until all processes are gone, but reported only once.
    has_killed: bool,
    /// When to report that the supervisor is still waiting. `None` before the main process has exited, and after
    /// the report.
    report_wait_at: Option<Duration>,
    /// The threads that print messages. There are at most three.
    printers: Vec<JoinHandle<()>>,
}

impl Supervisor {
    /// Runs `command`, and returns its exit status once all its processes are gone.
    fn run(mut self, mut command: Command) -> CommandExit {
        let exit_status = loop {
            self.reap();
            match self.machine.next(now()) {
                SupervisorStep::Start => self.start(&mut command),
                SupervisorStep::Wait(until) if self.adopts_orphans => self.wait(until),
                SupervisorStep::Wait(until) => {
                    self.tree.scan();
                    self.wait(Some(until.unwrap_or(Duration::MAX).min(now() + TRACKING_INTERVAL)));
                }
                SupervisorStep::ShutDown { phase, until } => {
                    if self.tree.scan() {
                        self.stop_remaining(phase);
                        self.wait(Some(until.min(now() + SCAN_INTERVAL)));
                    } else {
                        self.machine.mark_all_gone();
                    }
                }
                SupervisorStep::Finish(exit_status) => break exit_status,
            }
        };

        for printer in self.printers {
            let _ = printer.join();
        }

        if let Some(terminal) = self.terminal {
            let was_in_foreground = terminal.reclaim_foreground();
            if was_in_foreground && self.machine.may_have_died_of_ctrl_c() {
                // The terminal sent Ctrl-C only to the command, but the user also meant to interrupt the
                // script that called the wrapper.
                terminal.signal_wrapper(Signal::INT);
            }
        }
        exit_status
    }

    /// Spawns the command. If that fails, prints the error, and records it as the command's result.
    fn start(&mut self, command: &mut Command) {
        let child = match command.spawn() {
            Ok(child) => Pid::from_child(&child),
            Err(error) => {
                let exit_status = cannot_run(command.get_program(), &error);
                self.machine.record_exit(now(), exit_status);
                return;
            }
        };

        self.child = Some(child);
        self.tree.set_main(child.as_raw_pid());
        if self.setup.always_spares_daemons {
            self.tree.spare_daemons();
        }

        self.terminal = Terminal::open(self.setup.wrapper_group, child);
        self.offer_terminal();
    }

    fn offer_terminal(&self) {
        if !self.setup.wrapper_keeps_terminal
            && let Some(terminal) = &self.terminal
        {
            terminal.lend_if_interactive();
        }
    }

    /// Signals the processes that the latest scan has found, as `phase` requires.
    fn stop_remaining(&mut self, phase: ShutdownPhase) {
        if phase == ShutdownPhase::Linger {
            return self.report_long_wait();
        }

        if !self.tree.has_only_zombies() && self.machine.record_stopping() {
            let names = process_tree::describe(&self.tree.running());
            let advice = match self.setup.limits.wait_for_all {
                Some(Duration::MAX) => "the wait for them was cut short",
                Some(_) => "they have not finished within --wait-for-all, or the wait was cut short",
                None => "to let them finish, use --wait-for-all",
            };
            self.print(format!("stopping the processes that the command has left behind: {names}; {advice}"));
        }

        if phase == ShutdownPhase::Terminate {
            self.tree.terminate(self.setup.stop_signal, self.machine.has_died_of_sigint());
        } else {
            self.kill_remaining();
        }
    }

    fn report_long_wait(&mut self) {
        if self.machine.waits_without_limit() && self.report_wait_at.take_if(|at| *at <= now()).is_some() {
            let names = process_tree::describe(&self.tree.running());
            self.print(format!(
                "waiting for the processes that the command has left behind: {names}; if it starts a daemon on purpose, \
                 use --leave-daemons"
            ));
        }
    }

    fn kill_remaining(&mut self) {
        // Where processes cannot be listed, the process tree misses a main process that has left its group.
        if let Some(child) = self.child {
            send_signal(child, SIGKILL);
        }
        let refused = self.tree.kill();
        if self.has_killed {
            return;
        }
        self.has_killed = true;

        if !refused.is_empty() {
            let message = process_tree::describe_refusal(&refused);
            self.print(message);
        } else if self.machine.reports_kill() && !self.tree.has_only_zombies() {
            let names = process_tree::describe(&self.tree.running());
            self.print(format!("killed {names}, which did not stop in time"));
        }
    }

    /// Prints a message on another thread, because a full pipe on stderr must not delay SIGKILL.
    fn print(&mut self, message: String) {
        self.printers.extend(spawn("spinney-note", move || note(message)));
    }

    /// Reaps all children that have exited, and reacts if the command's main process has exited or was
    /// suspended.
    fn reap(&mut self) {
        while let Some((process, status)) = process_tree::reap() {
            if Some(process) != self.child {
                continue;
            }
            if let Some(signal) = status.stopping_signal() {
                if let Some(terminal) = &self.terminal {
                    terminal.handle_suspension(signal);
                }
                continue;
            }

            let exit_status = match status.terminating_signal() {
                Some(signal) => CommandExit::Signal(signal),
                None => CommandExit::Code(status.exit_status().unwrap_or_default() as u8),
            };
            self.machine.record_exit(now(), exit_status);
            self.report_wait_at = Some(now() + SILENT_WAIT_MAX);
            self.child = None;
            self.tree.mark_main_reaped();
            if self.machine.spares_daemons() {
                self.tree.spare_daemons();
            }
        }
    }

    /// Waits for one event, or until the time `until`, and handles the event. Signals that are sent to the
    /// supervisor itself are ignored, because the wrapper receives them too and forwards them.
    fn wait(&mut self, until: Option<Duration>) {
        if let WrapEvent::ControlMessage(message) = self.events.next(until)
            && let Some(forwarding) = self.machine.handle_message(now(), message)
        {
            self.forward(forwarding);
        }
    }

    fn forward(&mut self, forwarding: Forwarding) {
        // The signal may orphan processes, which could then no longer be found.
        if !self.adopts_orphans {
            self.tree.scan();
        }

        match forwarding {
            Forwarding::Stop => self.tree.terminate_main_group(self.setup.stop_signal),
            Forwarding::StopAgain => self.signal_and_continue(self.setup.stop_signal),
            Forwarding::ToGroup(SIGINT) => self.signal_and_continue(SIGINT),
            Forwarding::ToGroup(SIGCONT) => {
                self.offer_terminal();
                self.tree.signal_main_group(SIGCONT);
            }
            Forwarding::ToGroup(signal) => self.tree.signal_main_group(signal),
            Forwarding::ToMainProcess(signal) => {
                if let Some(child) = self.child {
                    send_signal(child, signal);
                }
            }
        }
    }

    /// Sends `signal` to the command's process group, followed by SIGCONT, because a suspended process would
    /// not run its signal handler.
    fn signal_and_continue(&mut self, signal: i32) {
        self.tree.signal_main_group(signal);
        self.tree.signal_main_group(SIGCONT);
    }
}
