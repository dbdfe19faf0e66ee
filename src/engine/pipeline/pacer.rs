//! [`Pacer`]: makes a store leave a contended key to the other stores now and then. This module uses no thread, clock or store.
//!
//! A chain that never ends would starve all other stores, because their view of the key would always be stale. So in a cluster
//! or on a mirror, a chain is a *wave*: it ends with its first result, and a pause follows. As on an Ethernet, the pauses are
//! random, and grow with the collisions. A store that has won pauses longest, and one that keeps losing hardly at all.
//!
//! A standalone store has no waves. But like a member, it sees the writes of its mirrors and clients, and pauses if they conflict.

use std::time::{Duration, Instant};

use crate::base::model::random::Random;

/// After a win, a store pauses for a round trip, and for its *courtesy* on top, in percent of a round trip. The first loss after a
/// win raises the courtesy by a step, to at least the minimum. Each win lowers it by a fraction. `tests/pacer.rs` has tuned these.
const COURTESY_MIN: u32 = 150;
const COURTESY_STEP: u32 = 60;
const COURTESY_MAX: u32 = 600;
const COURTESY_DECAY_DIVISOR: u32 = 8;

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
    has_waves: bool,
    resumes_at: Option<Instant>,
    /// A moving average of how long a write of this store takes.
    round_trip: Duration,
    /// The time of the last wave's first result. The writes that were sent before it belong to that wave.
    wave_end: Option<Instant>,
    wave_pause: Duration,
    /// The waves that were lost since the last win.
    losses: u32,
    courtesy: u32,
    /// The beginning and the length of the last pause for a client. Each success of a client halves that length.
    client_pause: Option<(Instant, Duration)>,
}

impl Pacer {
    pub(super) fn new(has_waves: bool, seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            has_waves,
            resumes_at: None,
            round_trip: Duration::ZERO,
            wave_end: None,
            wave_pause: Duration::ZERO,
            losses: 0,
            courtesy: 0,
            client_pause: None,
        }
    }

    /// Returns the end of the pause, if there is one at the time that `now` returns.
    pub(super) fn pause(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        self.resumes_at.filter(|end| *end > now())
    }

    /// Notes the result of a closure's write.
    pub(super) fn note_own(&mut self, Trip { sent, done, has_conflicted, is_chained }: Trip) {
        if self.wave_end.is_none_or(|end| sent >= end) {
            self.wave_end = Some(done);
            let latest = done - sent;
            self.round_trip =
                if self.round_trip.is_zero() { latest } else { (3 * self.round_trip + latest) / 4 };
            self.wave_pause = self.pause_after_wave(has_conflicted).min(PAUSE_MAX);
        }
        // Writes that wait for each other leave gaps by themselves.
        if self.has_waves && (is_chained || self.courtesy > 0) {
            self.resumes_at = self.resumes_at.max(Some(done + self.wave_pause));
        }
    }

    fn pause_after_wave(&mut self, is_lost: bool) -> Duration {
        self.losses = if is_lost { self.losses + 1 } else { 0 };
        if self.losses == 1 {
            self.courtesy = (self.courtesy + COURTESY_STEP).clamp(COURTESY_MIN, COURTESY_MAX);
        }
        let percent = if is_lost {
            self.random.between(0, LOSS_PAUSE_PERCENT) / self.losses
        } else {
            self.courtesy -= self.courtesy.div_ceil(COURTESY_DECAY_DIVISOR);
            100 + self.random.between(self.courtesy / 2, self.courtesy * 3 / 2)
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
