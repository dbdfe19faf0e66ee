//! Handling of Ctrl-C for commands that run until they are interrupted, and for those that run an editor.

use std::process;

use crate::cli::failure::CommandFailure;
use crate::cli::signals::{self, Signal};

/// Makes the process exit with code 0 on Ctrl-C, as etcdctl does. SIGTERM has its default effect.
pub(super) fn exit_cleanly() -> Result<(), CommandFailure> {
    signals::handle(|signal| match signal {
        Signal::Interrupt => process::exit(0),
        Signal::Terminate => signal.end(),
    })
}

/// Ignores Ctrl-C while an editor runs. The terminal sends SIGINT to this process, too, but the editor
/// decides what the signal means. SIGTERM has its default effect.
pub(super) fn leave_to_editor() -> Result<(), CommandFailure> {
    fn handle(signal: Signal) {
        match signal {
            // A handler runs only once, so install it again for the next signal. This cannot fail, because
            // the signal thread is already running.
            Signal::Interrupt => drop(signals::handle(handle)),
            Signal::Terminate => signal.end(),
        }
    }
    signals::handle(handle)
}

/// Makes SIGINT and SIGTERM print `text` to stderr before they terminate the process.
pub(super) fn explain(text: String) -> Result<(), CommandFailure> {
    signals::handle(move |signal| {
        eprintln!("{text}");
        signal.end();
    })
}
