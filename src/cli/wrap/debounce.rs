//! [`Debounce`]: one reaction to changes that come together.

use std::time::Duration;

/// Timer that is due after a quiet period without changes, or at the latest `max` after the first change.
///
/// It reads no clock: times are durations from any origin.
#[derive(Debug)]
pub(crate) struct Debounce {
    quiet: Duration,
    max: Duration,
    /// Times of the first and the last change without a reaction.
    changes: Option<(Duration, Duration)>,
}

impl Debounce {
    pub(crate) fn new(quiet: Duration, max: Duration) -> Self {
        Self { quiet, max, changes: None }
    }

    /// Records a change.
    pub(crate) fn change(&mut self, now: Duration) {
        self.changes.get_or_insert((now, now)).1 = now;
    }

    /// Returns the time at which the reaction is due, if there was a change.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.changes.map(|(first, last)| last.saturating_add(self.quiet).min(first.saturating_add(self.max)))
    }

    /// Returns whether the reaction is due, and then forgets the changes.
    pub(crate) fn take(&mut self, now: Duration) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now) && self.changes.take().is_some()
    }
}
