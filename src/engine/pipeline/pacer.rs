//! [`Pacer`]: makes a store leave a contended key to the other stores now and then. This module uses no thread, clock or store.
//!
//! A chain that never ends would starve all other stores, because their view of the key would always be stale. So in a cluster
//! or on a mirror, a chain is a *burst*: it ends with its first result, and a pause follows. As on an Ethernet, the pauses are
//! random, and grow with the collisions. A store that has won pauses longest, and one that keeps losing hardly at all.
//!
//! A standalone store has no bursts. But like a member, it sees the writes of its mirrors and clients, and pauses if they conflict.

use std::time::{Duration, Instant};

use crate::base::model::random::Random;

/// After a win, a store pauses for a round trip, and for its *backoff* on top, in percent of a round trip. The first loss after a
/// win raises the backoff by a step, to at least the minimum. Each win lowers it by a fraction. `tests/pacer.rs` has tuned these.
const BACKOFF_MIN: u32 = 150;
const BACKOFF_STEP: u32 = 60;
const BACKOFF_MAX: u32 = 600;
const BACKOFF_DECAY_DIVISOR: u32 = 8;

/// After its first loss, a store pauses for up to this percentage of a round trip, so that two losers do not collide again.
const LOSS_PAUSE_PERCENT: u32 = 50;

/// A client has to get its result, and its next write has to arrive. That takes at least this many round trips, and this long.
const CLIENT_ROUND_TRIPS: u32 = 3;
const CLIENT_PAUSE_MIN: Duration = Duration::from_millis(1);

/// No pause is longer, so the callers of this store do not time out for a distant or broken client.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A write that has a result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trip {
    pub(super) sent: Instant,
    pub(super) done: Instant,
    pub(super) has_conflicted: bool,
    /// Whether it has read the predicted result of another write.
    pub(super) is_chained: bool,
}

pub(super) struct Pacer {
    random: Random,
    has_bursts: bool,
    resumes_at: Option<Instant>,
    /// A moving average of how long a write of this store takes.
    round_trip: Duration,
    /// The time of the last burst's first result. The writes that were sent before it belong to that burst.
    burst_end: Option<Instant>,
    burst_pause: Duration,
    /// The bursts that were lost since the last win.
    losses: u32,
    backoff: u32,
    /// The beginning and the length of the last pause for a client. Each success of a client halves that length.
    client_pause: Option<(Instant, Duration)>,
}

impl Pacer {
    pub(super) fn new(has_bursts: bool, seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            has_bursts,
            resumes_at: None,
            round_trip: Duration::ZERO,
            burst_end: None,
            burst_pause: Duration::ZERO,
            losses: 0,
            backoff: 0,
            client_pause: None,
        }
    }

    /// Returns the end of the pause, if there is one at the time that `now` returns.
    pub(super) fn pause(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        self.resumes_at.filter(|end| *end > now())
    }

    /// Notes the result of a closure's write.
    pub(super) fn note_own(&mut self, Trip { sent, done, has_conflicted, is_chained }: Trip) {
        if self.burst_end.is_none_or(|end| sent >= end) {
            self.burst_end = Some(done);
            let latest = done - sent;
            self.round_trip =
                if self.round_trip.is_zero() { latest } else { (3 * self.round_trip + latest) / 4 };
            self.burst_pause = self.pause_after_burst(has_conflicted).min(PAUSE_MAX);
        }
        // Writes that wait for each other leave gaps by themselves.
        if self.has_bursts && (is_chained || self.backoff > 0) {
            self.resumes_at = self.resumes_at.max(Some(done + self.burst_pause));
        }
    }

    fn pause_after_burst(&mut self, is_lost: bool) -> Duration {
        self.losses = if is_lost { self.losses + 1 } else { 0 };
        if self.losses == 1 {
            self.backoff = (self.backoff + BACKOFF_STEP).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
        let percent = if is_lost {
            self.random.between(0, LOSS_PAUSE_PERCENT) / self.losses
        } else {
            self.backoff -= self.backoff.div_ceil(BACKOFF_DECAY_DIVISOR);
            100 + self.random.between(self.backoff / 2, self.backoff * 3 / 2)
        };
        self.round_trip * percent / 100
    }

    /// Notes the result of a conditional write that has not waited for a turn, such as that of a mirror.
    pub(super) fn note_client(&mut self, Trip { done, has_conflicted, .. }: Trip) {
        let shortest = (CLIENT_ROUND_TRIPS * self.round_trip).max(CLIENT_PAUSE_MIN);
        if !has_conflicted {
            self.client_pause = self
                .client_pause
                .map(|(began, last)| (began, last / 2))
                .filter(|(_, half)| *half >= shortest);
            return;
        }
        let pause = match self.client_pause {
            None => shortest,
            // The client may be far away. But if it can never succeed, it must not stop this store for more than half of the time.
            Some((began, last)) if done >= began + 2 * last => 2 * last,
            Some(_) => return,
        };
        let pause = pause.min(PAUSE_MAX);
        self.client_pause = Some((done, pause));
        self.resumes_at = self.resumes_at.max(Some(done + pause));
    }
}
