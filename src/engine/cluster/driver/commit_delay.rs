//! Decides whether a leader with a slow disk delays its next batch of writes, so that all callers share one
//! fsync.
//!
//! ```text
//!   without a delay   │ fsync of A │ fsync of B │ fsync of A │ fsync of B │
//!   with a delay      │ fsync of A │··│ fsync of A, B │··│ fsync of A, B │
//! ```
//! The callers A get their results just after their fsync, when the next one has already begun for the
//! callers B. So two groups form, and each write takes two fsyncs. A short wait for A joins the groups. A
//! single caller never waits.

use std::time::Duration;

/// With faster fsyncs, waking the callers takes as long as the fsync that a delay could save.
const FSYNC_MIN: Duration = Duration::from_millis(2);

/// A delay lasts for half an fsync, and at most this long.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// A batch that lacks over a quarter of the callers adds this much to the penalty, and any other batch
/// subtracts 1. So the end of a burst does not reach [`PENALTY_MAX`], but a miss in every second batch does.
const MISS_PENALTY: u32 = 3;
const PENALTY_MAX: u32 = 9;

/// Number of fsyncs without a delay once the penalty is at its maximum. Callers that are far away, or write
/// only once, thus lose only a few percent.
const BACKOFF_FSYNCS: u32 = 32;

/// All times are those of the member's monotonic clock.
#[derive(Default)]
pub(super) struct CommitDelay {
    /// The most writes that were pending at once since the last batch began.
    callers: usize,
    /// End of the time in which writes may be delayed. Set from the end of an fsync until the next batch.
    deadline: Option<Duration>,
    is_delaying: bool,
    penalty: u32,
    fsyncs_to_skip: u32,
}

impl CommitDelay {
    pub(super) fn fsync_ended(&mut self, now: Duration, fsync_time: Duration) {
        if self.fsyncs_to_skip > 0 {
            self.fsyncs_to_skip -= 1;
        } else if fsync_time >= FSYNC_MIN {
            self.deadline = Some(now + (fsync_time / 2).min(DELAY_MAX));
        }
    }

    /// Records the number of writes that are queued or in progress.
    pub(super) fn count_pending(&mut self, writes: usize) {
        // During a delay, new writes are attributed to returning callers.
        if !self.is_delaying {
            self.callers = self.callers.max(writes);
        }
    }

    /// Whether the `queued` writes should wait for more.
    pub(super) fn should_delay(&mut self, now: Duration, queued: usize) -> bool {
        let Some(deadline) = self.deadline else { return false };
        if now < deadline && queued < self.callers {
            self.is_delaying = true;
            return true;
        }

        if 4 * queued < 3 * self.callers {
            self.penalty = PENALTY_MAX.min(self.penalty + MISS_PENALTY);
        } else {
            self.penalty = self.penalty.saturating_sub(1);
        }
        if self.penalty == PENALTY_MAX {
            self.fsyncs_to_skip = BACKOFF_FSYNCS;
        }
        false
    }

    /// Records that a batch has begun. `pending` includes its writes.
    pub(super) fn batch_began(&mut self, pending: usize) {
        self.callers = pending;
        self.deadline = None;
        self.is_delaying = false;
    }

    /// Returns the time until the current delay ends, if there is one.
    pub(super) fn time_left(&self, now: Duration) -> Option<Duration> {
        self.deadline?.checked_sub(now).filter(|_| self.is_delaying)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(100);
    const FSYNC_STEPS: u32 = 100;
    const FSYNCS: u32 = 400;

    /// Returns the writes of each caller per fsync. Caller `n` writes again `away + n` steps after its fsync.
    fn writes_per_fsync(callers: u32, away: u32) -> f64 {
        let mut delay = CommitDelay::default();
        let mut next_write: Vec<_> = (0..callers).collect();
        let (mut queued, mut syncing) = (Vec::new(), Vec::new());
        let (mut sync_end, mut writes) = (0, 0);
        for step in 0..FSYNCS * FSYNC_STEPS {
            if !syncing.is_empty() && step == sync_end {
                delay.fsync_ended(step * STEP, FSYNC_STEPS * STEP);
                for caller in syncing.drain(..) {
                    next_write[caller as usize] = step + away + caller;
                    writes += 1;
                }
            }
            queued.extend((0..callers).filter(|caller| next_write[*caller as usize] == step));
            delay.count_pending(queued.len() + syncing.len());
            if syncing.is_empty() && !queued.is_empty() && !delay.should_delay(step * STEP, queued.len()) {
                delay.batch_began(queued.len());
                syncing.append(&mut queued);
                sync_end = step + FSYNC_STEPS;
            }
        }
        f64::from(writes) / f64::from(callers * FSYNCS)
    }

    #[test]
    fn a_single_caller_never_waits() {
        assert!(writes_per_fsync(1, 0) > 0.99);
    }

    #[test]
    fn callers_that_return_soon_share_each_fsync() {
        assert!(writes_per_fsync(2, 5) > 0.9);
        assert!(writes_per_fsync(16, 5) > 0.8);
    }

    #[test]
    fn distant_callers_lose_little() {
        for away in 30..=80 {
            let share = writes_per_fsync(16, away);
            assert!(share > 0.47, "{share} instead of 0.5 with {away} steps");
        }
    }

    #[test]
    fn the_end_of_one_burst_does_not_slow_down_the_next() {
        let (fsync_time, pause) = (FSYNC_STEPS * STEP, Duration::from_secs(1));
        let mut delay = CommitDelay::default();
        delay.batch_began(64);
        delay.fsync_ended(fsync_time, fsync_time);

        assert!(!delay.should_delay(pause, 1));
        delay.batch_began(1);
        delay.count_pending(64);
        delay.fsync_ended(pause + fsync_time, fsync_time);
        assert!(delay.should_delay(pause + fsync_time, 63));
    }

    #[test]
    fn a_fast_disk_causes_no_delay() {
        let mut delay = CommitDelay::default();
        delay.count_pending(64);
        delay.fsync_ended(STEP, FSYNC_MIN / 2);
        assert!(!delay.should_delay(STEP, 1));
    }
}
