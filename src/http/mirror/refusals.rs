//! Counts and logs the mirrors that are refused because of wrong credentials or missing permissions.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::context::ApiContext;

/// Minimum interval between two log lines about refused mirrors. There can be thousands of them, and they
/// keep retrying.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts the mirrors that the server has refused since it started, and limits how often that is logged.
#[derive(Default)]
pub(super) struct Refusals(Mutex<RefusalCounts>);

#[derive(Default)]
struct RefusalCounts {
    total: u64,
    logged_at: Option<Instant>,
}

impl Refusals {
    pub(super) fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// Counts a refusal. Returns the new total if it should be logged, or `None` if one was logged recently.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut counts = self.0.lock();
        counts.total += 1;
        if counts.logged_at.is_some_and(|logged_at| now < logged_at + LOG_INTERVAL) {
            return None;
        }
        counts.logged_at = Some(now);
        Some(counts.total)
    }
}

/// Counts a refused mirror, and logs it unless one was logged recently. `client` describes its user and
/// address.
pub(super) fn record(context: &ApiContext, client: &str, reason: &str) {
    let Some(total) = context.mirrors().refusals.count(Instant::now()) else { return };
    // The reason can quote a key chosen by the client. Replace control characters, so that the client cannot
    // forge a log line.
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
