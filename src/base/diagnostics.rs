//! The diagnostic log, from which an operator can explain an election or a delay afterwards.
//!
//! Its events go to `tracing`, and to the log of `spinney serve --log-level debug`. They name members, terms
//! and log indexes, but never a key, a value or a secret. No event belongs to an ordinary read or write.

use std::fmt;
use std::sync::OnceLock;

use super::model::ids::Term;

/// The event sink of the `spinney` binary. If the binary used the feature `tracing` instead, it would also
/// check for problems after each write, and would need a subscriber.
static PRINTER: OnceLock<fn(fmt::Arguments<'_>)> = OnceLock::new();

/// Passes each further event of this process to `print`, which must not block.
pub(crate) fn set_printer(print: fn(fmt::Arguments<'_>)) {
    PRINTER.get_or_init(|| print);
}

/// Emits an event of the member with this name. `message` is formatted only if the event has a receiver.
#[cfg_attr(not(feature = "tracing"), expect(unused_variables, reason = "the program runs only one member"))]
pub(crate) fn emit(member: &str, term: Term, message: fmt::Arguments<'_>) {
    #[cfg(feature = "tracing")]
    tracing::debug!(target: "spinney::cluster", member, term = term.get(), "{message}");
    if let Some(print) = PRINTER.get() {
        print(format_args!("term {term}: {message}"));
    }
}
