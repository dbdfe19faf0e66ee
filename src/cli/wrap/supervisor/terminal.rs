//! Job control for a supervised command.
//!
//! The user's shell only knows the wrapper's process group, but the command runs in a separate group. This
//! module makes keyboard input, Ctrl-C and Ctrl-Z work as if the shell had started the command directly.
//!
//! A suspended wrapper renews nothing. Once a command under `register` has read or configured the terminal, only
//! the command receives Ctrl-C, so the key stays until the command exits. Starting it with `< /dev/null` avoids
//! that.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal as _};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use signal_hook::consts::{SIGTSTP, SIGTTIN, SIGTTOU};

use crate::base::os::calls::unix::{group_and_session, ignore};

/// The controlling terminal. Only its foreground process group may read from it, so the supervisor *lends*
/// the terminal to the command, by putting the command's group in the foreground in place of the wrapper's.
pub(super) struct Terminal {
    file: File,
    /// The wrapper's process group.
    wrapper: Pid,
    /// The command's process group.
    command: Pid,
    is_lent: Cell<bool>,
}

impl Terminal {
    /// Opens the controlling terminal, if there is one. This also makes the process ignore SIGTTOU, so call
    /// it only after spawning the command, which would otherwise inherit the signal disposition.
    pub(super) fn open(wrapper: i32, command: Pid) -> Option<Self> {
        // The supervisor is a background process, so SIGTTOU would suspend it when it changes the foreground
        // group.
        ignore(SIGTTOU);
        let file = File::open("/dev/tty").ok()?;
        let wrapper = Pid::from_raw(wrapper)?;
        Some(Self { file, wrapper, command, is_lent: Cell::new(false) })
    }

    /// Puts the command in the foreground if both stdin and stdout are terminals. In a pipeline, the other
    /// programs stay in the foreground until the command tries to use the terminal.
    pub(super) fn lend_if_interactive(&self) {
        if io::stdin().is_terminal() && io::stdout().is_terminal() {
            self.lend();
        }
    }

    /// Reacts after `signal` has suspended the command.
    ///
    /// If the command tried to use the terminal from the background, it is put in the foreground and resumed,
    /// if possible. Otherwise, as after Ctrl-Z, the wrapper's process group is suspended too, so that the
    /// shell sees a stopped job.
    pub(super) fn handle_suspension(&self, signal: i32) {
        let needs_terminal = matches!(signal, SIGTTIN | SIGTTOU);
        // If the wrapper's group leads the session, no shell exists that could resume a suspended job.
        let (_, session) = group_and_session();
        let has_shell = self.wrapper.as_raw_pid() != session;

        if (needs_terminal && self.lend()) || (signal == SIGTSTP && !has_shell) {
            let _ = kill_process_group(self.command, Signal::CONT);
        } else if has_shell && (self.reclaim_foreground() || needs_terminal) {
            self.signal_wrapper(if needs_terminal { Signal::TTIN } else { Signal::TSTP });
        }
    }

    /// If the command was put in the foreground, gives the foreground back to the wrapper, unless another
    /// live process group has taken it since. Returns true if the foreground was given back.
    pub(super) fn reclaim_foreground(&self) -> bool {
        let is_ours = |group| group == self.command || test_kill_process_group(group) == Err(Errno::SRCH);
        self.is_lent.take() && self.move_foreground(is_ours, self.wrapper)
    }

    /// Sends the wrapper's process group a signal that the terminal would have sent it if the command ran in
    /// that group.
    pub(super) fn signal_wrapper(&self, signal: Signal) {
        // Never signal process group 1, because `kill(-1, …)` signals all processes.
        if !self.wrapper.is_init() {
            let _ = kill_process_group(self.wrapper, signal);
        }
    }

    /// If the wrapper is in the foreground, puts the command there instead. Returns true if the command is
    /// now in the foreground.
    fn lend(&self) -> bool {
        self.is_lent
            .set(self.move_foreground(|group| group == self.wrapper || group == self.command, self.command));
        self.is_lent.get()
    }

    /// Makes `to` the foreground process group, provided that `from` accepts the current foreground group.
    /// Returns true on success.
    fn move_foreground(&self, from: impl FnOnce(Pid) -> bool, to: Pid) -> bool {
        tcgetpgrp(&self.file).is_ok_and(from) && tcsetpgrp(&self.file, to).is_ok()
    }
}
