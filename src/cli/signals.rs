//! Handlers for SIGTERM and SIGINT.
//!
//! A command installs a handler if it has work to finish before it exits. When `spinney` is the first process
//! of a container (PID 1), every command installs a handler, because the kernel discards signals that PID 1
//! does not handle.

use std::io;
use std::process;
use std::sync::Once;

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::failure::CommandFailure;
use crate::base::os::threads::spawn;

/// A signal that stops the process.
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

    /// Terminates the process as the signal would without a handler.
    pub(super) fn exit_process(self) {
        if !is_pid_1() {
            let _ = emulate_default_handler(self as i32);
        }
        // The exit code that shells report for a process that was killed by a signal.
        process::exit(128 + self as i32);
    }
}

/// Returns whether this is the first process of a container.
pub(super) fn is_pid_1() -> bool {
    process::id() == 1
}

type SignalHandler = Box<dyn FnOnce(Signal) + Send>;

/// The function to call at the next SIGINT or SIGTERM. It is removed when it runs.
static HANDLER: Mutex<Option<SignalHandler>> = Mutex::new(None);

/// Sets the function to call at the next SIGINT or SIGTERM, replacing any previous handler. The function runs
/// once, on a background thread. Further signals are ignored until a new handler is set.
pub(super) fn handle(handler: impl FnOnce(Signal) + Send + 'static) -> Result<(), CommandFailure> {
    static STARTED: Once = Once::new();
    *HANDLER.lock() = Some(Box::new(handler));
    let mut outcome = Ok(());
    STARTED.call_once(|| outcome = start());
    outcome.map_err(|error| CommandFailure::plain(format_args!("cannot handle signals: {error}")))
}

/// Starts the thread that waits for signals and runs their handlers.
fn start() -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let run_handlers = move || {
        for number in signals.forever() {
            let signal = if number == SIGINT { Signal::Interrupt } else { Signal::Terminate };

            // Release the lock before calling the handler, which may install the next handler.
            let handler = HANDLER.lock().take();
            if let Some(handler) = handler {
                handler(signal);
            }
        }
    };
    spawn("spinney-signal", run_handlers).map(drop)
}

/// Makes the process exit with code 0 on Ctrl-C, as etcdctl does. SIGTERM has its default effect.
pub(super) fn exit_on_interrupt() -> Result<(), CommandFailure> {
    handle(|signal| match signal {
        Signal::Interrupt => process::exit(0),
        Signal::Terminate => signal.exit_process(),
    })
}

/// Ignores Ctrl-C while an editor runs. The terminal sends SIGINT to this process, too, but the editor
/// decides what the signal means. SIGTERM has its default effect.
pub(super) fn leave_interrupt_to_editor() -> Result<(), CommandFailure> {
    fn ignore_interrupt(signal: Signal) {
        match signal {
            // A handler runs only once, so install it again for the next signal. This cannot fail, because
            // the signal thread is already running.
            Signal::Interrupt => drop(handle(ignore_interrupt)),
            Signal::Terminate => signal.exit_process(),
        }
    }
    handle(ignore_interrupt)
}

/// Makes SIGINT and SIGTERM print `text` to stderr before they terminate the process.
pub(super) fn print_before_exit(text: String) -> Result<(), CommandFailure> {
    handle(move |signal| {
        eprintln!("{text}");
        signal.exit_process();
    })
}
