//! The clocks and the chance that a simulation gives to the stores on its thread.
//!
//! [`Clock`](super::clock::Clock) and [`random`](super::ids::random) look here first. All code of a store goes through
//! them, so none of it can escape the simulation. Without the feature `testing`, that costs nothing.

use std::cell::Cell;
use std::time::Instant;

use crate::base::model::ids::Timestamp;
use crate::base::model::random::Random;

/// What a simulated machine sees at one moment.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "only that feature exports it"))]
pub struct Surroundings {
    /// The reading of the monotonic clock.
    pub monotonic: Instant,
    /// The reading of the wall clock.
    pub wall: Timestamp,
    /// The source of the next random numbers.
    pub seed: u64,
}

thread_local! {
    static SURROUNDINGS: Cell<Option<Surroundings>> = const { Cell::new(None) };
}

/// Replaces the clocks and the chance of this thread, or with `None` returns to the real ones.
#[cfg(feature = "testing")]
pub fn simulate(surroundings: Option<Surroundings>) {
    SURROUNDINGS.set(surroundings);
}

pub(super) fn surroundings() -> Option<Surroundings> {
    if cfg!(feature = "testing") { SURROUNDINGS.get() } else { None }
}

/// Returns the next random number of the simulation, or `None` if there is no simulation.
pub(super) fn random() -> Option<u64> {
    let surroundings = surroundings()?;
    let seed = Random::new(surroundings.seed).next_u64();
    SURROUNDINGS.set(Some(Surroundings { seed, ..surroundings }));
    Some(seed)
}
