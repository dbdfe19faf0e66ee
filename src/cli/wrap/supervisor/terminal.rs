//! [`Terminal`]: job control for a command in a process group of its own.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal as _};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use signal_hook::consts::{SIGTSTP, SIGTTIN, SIGTTOU};

use crate::base::os::calls::unix::{group_and_session, ignore};

/// Controlling terminal, which the command borrows from the wrapper's group. Only the foreground group may read it.
pub(super) struct Terminal {
    file: File,
    wrapper: Pid,
    command: Pid,
    is_lent: Cell<bool>,
}

impl Terminal {
    /// Opens the terminal, if there is one. Call this after the command's start, which must not inherit the ignored signal.
    pub(super) fn open(wrapper: i32, command: Pid) -> Option<Self> {
        // The supervisor is in the background, where changing the foreground group would stop it.
        ignore(SIGTTOU);
        let (file, wrapper) = (File::open("/dev/tty").ok()?, Pid::from_raw(wrapper)?);
        Some(Self { file, wrapper, command, is_lent: Cell::new(false) })
    }

    /// Lends the terminal to an interactive command. In a pipeline, it stays with the others until the command needs it.
    pub(super) fn offer(&self) {
        if io::stdin().is_terminal() && io::stdout().is_terminal() {
            self.lend();
        }
    }

    /// Handles a stop of the command: gives it the terminal that it has tried to use, or else stops the wrapper's group,
    /// so that the shell sees it.
    pub(super) fn stopped(&self, signal: i32) {
        let needs_terminal = matches!(signal, SIGTTIN | SIGTTOU);
        // Above the first group of a session, there is no shell that could continue it.
        let has_shell = self.wrapper.as_raw_pid() != group_and_session().1;
        if (needs_terminal && self.lend()) || (signal == SIGTSTP && !has_shell) {
            let _ = kill_process_group(self.command, Signal::CONT);
        } else if has_shell && (self.take_back() || needs_terminal) {
            self.signal_wrapper(if needs_terminal { Signal::TTIN } else { Signal::TSTP });
        }
    }

    /// Returns a lent terminal to the wrapper, unless another group that is alive has taken it. Returns whether it did.
    pub(super) fn take_back(&self) -> bool {
        let is_ours = |group| group == self.command || test_kill_process_group(group) == Err(Errno::SRCH);
        self.is_lent.take() && self.pass(is_ours, self.wrapper)
    }

    /// Sends the wrapper's group a signal that it would have got from the terminal.
    pub(super) fn signal_wrapper(&self, signal: Signal) {
        // To `kill`, group 1 means all processes.
        if !self.wrapper.is_init() {
            let _ = kill_process_group(self.wrapper, signal);
        }
    }

    /// Lends the terminal if the wrapper has it. Returns whether the command has it now.
    fn lend(&self) -> bool {
        self.is_lent.set(self.pass(|group| group == self.wrapper || group == self.command, self.command));
        self.is_lent.get()
    }

    fn pass(&self, from: impl FnOnce(Pid) -> bool, to: Pid) -> bool {
        tcgetpgrp(&self.file).is_ok_and(from) && tcsetpgrp(&self.file, to).is_ok()
    }
}
