//! [`Debounce`] merges a burst of changes into a single reaction, such as one restart of a program.

use std::time::Duration;

/// A timer that fires once no change has occurred for the time `quiet`, but no later than `max` after the
/// first change.
///
/// It reads no clock. The caller passes the current time, as a duration since any fixed origin.
#[derive(Debug)]
pub(crate) struct Debounce {
    quiet: Duration,
    max: Duration,
    /// The changes to which the caller has not yet reacted, if any.
    changes: Option<Burst>,
}

/// The times of the first and the most recent change in a series of changes.
#[derive(Clone, Copy, Debug)]
struct Burst {
    first: Duration,
    last: Duration,
}

impl Debounce {
    pub(crate) fn new(quiet: Duration, max: Duration) -> Self {
        Self { quiet, max, changes: None }
    }

    /// Records a change at the time `now`, which starts or postpones the timer.
    pub(crate) fn change(&mut self, now: Duration) {
        let burst = self.changes.get_or_insert(Burst { first: now, last: now });
        burst.last = now;
    }

    /// Returns when the timer fires, or `None` if no change is pending.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let Burst { first, last } = self.changes?;
        Some(last.saturating_add(self.quiet).min(first.saturating_add(self.max)))
    }

    /// Returns true if it is time to react to the pending changes. In that case, the timer is also reset.
    pub(crate) fn take(&mut self, now: Duration) -> bool {
        let is_due = self.deadline().is_some_and(|deadline| deadline <= now);
        if is_due {
            self.changes = None;
        }
        is_due
    }
}
