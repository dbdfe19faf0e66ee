//! Handlers for SIGTERM and SIGINT.
//!
//! Commands with something to finish install a handler. In a container, every command does: the kernel
//! ignores signals to the first process (PID 1) that it has no handler for.

use std::io;
use std::process;
use std::sync::Once;

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::failure::Failure;
use crate::base::os::threads::spawn;

/// A signal that stops the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub(super) enum Signal {
    Interrupt = SIGINT,
    Terminate = SIGTERM,
}

impl Signal {
    #[cfg(feature = "cli")]
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        }
    }

    /// Ends the process as the signal would without a handler.
    pub(super) fn end(self) {
        if !is_first_process() {
            let _ = emulate_default_handler(self as i32);
        }
        // The exit code that shells report for a process that was killed by a signal.
        process::exit(128 + self as i32);
    }
}

/// Returns whether this is the first process of a container.
pub(super) fn is_first_process() -> bool {
    process::id() == 1
}

type Action = Box<dyn FnOnce(Signal) + Send>;

/// Handler of the next signal.
static ACTION: Mutex<Option<Action>> = Mutex::new(None);

/// Sets the handler of the next signal, in place of the previous one. Later signals are ignored.
pub(super) fn handle(action: impl FnOnce(Signal) + Send + 'static) -> Result<(), Failure> {
    static STARTED: Once = Once::new();
    *ACTION.lock() = Some(Box::new(action));
    let mut outcome = Ok(());
    STARTED.call_once(|| outcome = start());
    outcome.map_err(|error| Failure::plain(format_args!("cannot handle signals: {error}")))
}

fn start() -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let run_handlers = move || {
        for number in signals.forever() {
            let signal = if number == SIGINT { Signal::Interrupt } else { Signal::Terminate };
            let action = ACTION.lock().take();
            if let Some(action) = action {
                action(signal);
            }
        }
    };
    spawn("spinney-signal", run_handlers).map(drop)
}
