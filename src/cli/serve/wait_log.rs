//! Shows what a member waits for before it serves clients: at once in `/health`, and in the log if the wait lasts.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::log;
use super::store_limits::with_flags;
use crate::engine::Clock;
use crate::http::NotReadyReason;
use crate::lineage::WaitReason;

/// Time before the first line, and between two. Members that start together always wait for each other a little.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct WaitLog {
    health: NotReadyReason,
    /// The last line, and the earliest time for the next one.
    logged: Mutex<(String, Instant)>,
}

impl WaitLog {
    pub(super) fn new(health: NotReadyReason) -> Self {
        Self { health, logged: Mutex::new((String::new(), Clock::deadline(LOG_INTERVAL))) }
    }

    /// Reports what the member waits for now. The caller repeats this for as long as it waits.
    pub(super) fn report(&self, reason: Option<&WaitReason>) {
        let text = reason.map(|reason| with_flags(&reason.to_string()));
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
