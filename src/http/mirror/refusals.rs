//! [`Refusals`]: counts and logs the mirrors that a server refuses for their credentials or rights.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::context::ApiContext;

/// Minimum interval between two lines in the log. Refused mirrors keep trying, and there can be thousands of them.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The refusals since the start of a server.
#[derive(Default)]
pub(super) struct Refusals(Mutex<Tally>);

#[derive(Default)]
struct Tally {
    total: u64,
    logged_at: Option<Instant>,
}

impl Refusals {
    pub(super) fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// Counts a refusal. Returns the total if this one is to be logged.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut tally = self.0.lock();
        tally.total += 1;
        if tally.logged_at.is_some_and(|logged_at| now < logged_at + LOG_INTERVAL) {
            return None;
        }
        tally.logged_at = Some(now);
        Some(tally.total)
    }
}

/// Records that the mirror of `client` was refused for `reason`.
pub(super) fn record(context: &ApiContext, client: &str, reason: &str) {
    let Some(total) = context.mirrors().refusals.count(Instant::now()) else { return };
    // The reason can name a key of the client's choice, which must not start a line of its own.
    let reason = reason.replace(char::is_control, " ");
    let line = format!("refused a mirror of {client}: {reason} (refusals so far: {total})");
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "spinney::mirrors", "{line}");
    if let Some(log) = context.info().log {
        log(&line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_refusals_are_counted_and_few_are_logged() {
        let refusals = Refusals::default();
        let start = Instant::now();
        let logged = (0..25).filter_map(|second| refusals.count(start + Duration::from_secs(second)));
        assert_eq!(logged.collect::<Vec<_>>(), [1, 11, 21]);
        assert_eq!(refusals.total(), 25);
    }
}
