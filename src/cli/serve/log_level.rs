//! The flag `--log-level`, which adds the [diagnostic log](crate::base::diagnostics) to the server's log.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use super::log;
use crate::base::diagnostics;
use crate::base::model::ids::Timestamp;
use crate::base::problem::notices;

/// Applies the value of the flag. No value is an error, because configurations for etcd name other levels.
pub(super) fn apply(level: &str) {
    match level.to_ascii_lowercase().as_str() {
        "" | "info" => {}
        "debug" => diagnostics::set_printer(print_event),
        _ => log("note: --log-level is ignored: the only levels are info and debug"),
    }
}

/// Queues the line as a notice, because a blocked stderr must not stall Raft.
#[allow(clippy::disallowed_methods, reason = "timestamps in the log do not affect the store")]
fn print_event(event: fmt::Arguments<'_>) {
    let now = Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    notices::print(format!("{now} debug: {event}"));
}
