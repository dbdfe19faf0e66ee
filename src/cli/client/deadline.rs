//! The deadline that limits the total time of a command's requests.

use std::time::{Duration, Instant};

/// Time after which a command sends no more requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// Returns the deadline that is `timeout` from now.
    #[allow(clippy::disallowed_methods, reason = "the timeout of a command does not affect a store")]
    pub(crate) fn after(timeout: Duration) -> Self {
        Self(Instant::now().checked_add(timeout))
    }

    /// A deadline that never passes. Watches use it, because they may wait indefinitely.
    pub(crate) const NEVER: Self = Self(None);

    /// Returns the remaining time, or `None` without a deadline.
    #[allow(clippy::disallowed_methods, reason = "the timeout of a command does not affect a store")]
    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }
}
