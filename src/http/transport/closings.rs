//! Logs why the server has closed a connection, because many clients reconnect without a word.
//!
//! Idle connections and a shutdown are routine, and are not logged. `tls.rs` reports refused
//! certificates itself.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::problem::notices;

/// Each [`Cause`] gets at most one line in this time, so that clients cannot flood the log.
const LINE_INTERVAL: Duration = Duration::from_secs(60);

/// The causes are limited separately, so that a port scanner cannot hide a stalled client.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// The client has stopped reading a response.
    Stalled,
    /// The head of an HTTP/1 request is invalid or too large.
    RefusedHead,
    /// The client has broken a rule or a limit of HTTP/2.
    #[cfg(feature = "v3")]
    Http2,
}

/// The log of one server. Clones refer to the same log.
#[derive(Clone, Default)]
pub(crate) struct ClosingLog(Arc<Mutex<[LastLine; 3]>>);

/// The latest line about one [`Cause`].
#[derive(Default)]
struct LastLine {
    time: Option<Instant>,
    /// How many connections were closed since then.
    unlogged: u64,
}

impl ClosingLog {
    /// Logs that the connection of the client at `address` was closed. `None` stands for a Unix socket.
    pub(super) fn report(&self, address: Option<IpAddr>, cause: Cause, reason: fmt::Arguments<'_>) {
        let Some(unlogged) = self.0.lock()[cause as usize].take_turn(Instant::now()) else { return };
        let client = address.map_or("a Unix socket".to_owned(), |address| address.to_string());
        let others = match unlogged {
            0 => String::new(),
            count => format!(" (and {count} more of this kind since the previous line)"),
        };
        notices::print(format!("closed the connection of a client at {client}: {reason}{others}"));
    }

    /// Logs that a client has read nothing of a response for `limit`.
    pub(super) fn report_stall(&self, address: Option<IpAddr>, limit: Duration) {
        self.report(address, Cause::Stalled, format_args!("it has not read its response within {limit:?}"));
    }
}

impl LastLine {
    /// If another line may be logged `now`, returns how many connections have got no line.
    fn take_turn(&mut self, now: Instant) -> Option<u64> {
        if self.time.is_some_and(|time| now - time < LINE_INTERVAL) {
            self.unlogged += 1;
            return None;
        }
        self.time = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_the_connections_that_got_none() {
        let start = Instant::now();
        let mut line = LastLine::default();
        let turns = [0, 1, 59, 60, 61, 200, 300].map(|at| line.take_turn(start + Duration::from_secs(at)));
        assert_eq!(turns, [Some(0), None, None, Some(2), None, Some(1), Some(0)]);
    }
}
