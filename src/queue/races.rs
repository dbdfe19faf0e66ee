//! [`Races`]: keeps the stores of a cluster from all claiming the same task. This module uses no thread, clock or store.
//!
//! Each store tries the first task of the line, and the conditions of the write decide who gets it. That needs no write while
//! a worker waits, but has two costs, which a store reduces once it loses races:
//!
//! - **With a backlog,** a store that is further from the leader would lose each time. So it picks at random among the first
//!   few tasks, and takes as many into account as it needs to win most races.
//! - **With idle workers,** every store would send a claim for each new task. So a loser waits briefly before it wakes a worker.

use std::time::Duration;

use crate::base::model::ids::Timestamp;
use crate::base::model::random::Random;

/// A loss widens the choice by this many tasks, and a win narrows it by one. So a store loses one race in 17, and
/// each loss costs its worker a commit.
const WIDTH_PER_LOSS: usize = 16;
const WIDTH_MAX: usize = 256;

/// After this long without a loss, tasks go out in their exact order again.
const CALM: Duration = Duration::from_secs(1);

const HESITATION_MAX_MS: u64 = 50;

pub(super) struct Races {
    random: Random,
    /// The number of tasks to choose from.
    width: usize,
    last_loss: Timestamp,
    /// The losses since the last win.
    losses: u32,
}

impl Races {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), width: 1, last_loss: Timestamp::default(), losses: 0 }
    }

    /// Picks one of the `ready` tasks.
    pub(super) fn choose<T: Copy>(
        &mut self,
        mut ready: impl Iterator<Item = T>,
        now: Timestamp,
    ) -> Option<T> {
        if now.since(self.last_loss) > CALM {
            self.width = 1;
        }
        if self.width == 1 {
            return ready.next();
        }
        let mut first = Vec::with_capacity(self.width);
        first.extend(ready.take(self.width));
        (!first.is_empty()).then(|| *self.random.pick(&first))
    }

    pub(super) fn note_win(&mut self) {
        self.losses = 0;
        self.width = self.width.saturating_sub(1).max(1);
    }

    /// `is_repeated` tells whether the same call has lost before. A first loss may only mean that the view was stale.
    pub(super) fn note_loss(&mut self, is_repeated: bool, now: Timestamp) {
        self.losses = self.losses.saturating_add(1);
        self.last_loss = now;
        if is_repeated || self.width > 1 {
            self.width = (self.width + WIDTH_PER_LOSS).min(WIDTH_MAX);
        }
    }

    /// Returns how long to leave a new task to the other stores.
    pub(super) fn hesitation(&mut self) -> Duration {
        let bound = 2_u64.saturating_pow(self.losses).min(HESITATION_MAX_MS);
        Duration::from_millis(self.random.below(bound))
    }
}
