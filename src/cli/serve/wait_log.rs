//! Shows what a member waits for before it serves clients: at once in `/health`, and in the log if the wait
//! lasts.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::log;
use crate::engine::Clock;
use crate::http::NotReadyReason;
use crate::lineage::WaitReason;

/// Delay before the first log line about a wait, and minimum interval between such lines. Shorter waits are
/// not worth logging, because members that start together always wait for each other a little.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// Publishes the reason why a starting member is not ready yet, in `/health` and in the log.
pub(super) struct WaitLog {
    health: NotReadyReason,
    /// The line that was logged last, and the earliest time at which the next line may be logged.
    logged: Mutex<(String, Instant)>,
}

impl WaitLog {
    pub(super) fn new(health: NotReadyReason) -> Self {
        Self { health, logged: Mutex::new((String::new(), Clock::deadline(LOG_INTERVAL))) }
    }

    /// Publishes what the member is waiting for, or `None` if nothing. Call this repeatedly during the wait,
    /// because log lines are rate-limited, and a suppressed line is only written by a later call.
    pub(super) fn report(&self, reason: Option<&WaitReason>) {
        let text = reason.map(WaitReason::to_string);
        self.health.set(text.clone());

        let (last_line, next_at) = &mut *self.logged.lock();
        if let Some(text) = text
            && text != *last_line
            && Clock::until(*next_at).is_zero()
        {
            log(&text);
            *last_line = text;
            *next_at = Clock::deadline(LOG_INTERVAL);
        }
    }
}
