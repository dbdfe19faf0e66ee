//! Thread-local fake clock and RNG, for the simulator and for unit tests.
//!
//! A store gets all its time from [`Clock`](super::Clock), and all its seeds from
//! [`random`](crate::engine::ids::random). Both check this module first. Outside of tests, the check compiles
//! to nothing.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::base::model::ids::Timestamp;
use crate::base::model::random::Random;

/// The clocks and the RNG state of a simulated machine.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "only that feature exports it"))]
pub struct SimulatedEnvironment {
    /// The reading of the monotonic clock.
    pub monotonic: Instant,
    /// The reading of the wall clock.
    pub wall: Timestamp,
    /// How far the monotonic clock advances each time it is read, so that time can pass within an operation.
    pub step: Duration,
    /// The seed of the next random number.
    pub seed: u64,
}

thread_local! {
    static ENVIRONMENT: Cell<Option<SimulatedEnvironment>> = const { Cell::new(None) };
}

/// Replaces the clocks and the RNG of this thread. `None` restores the real ones.
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(feature = "testing"), expect(unreachable_pub, reason = "only that feature exports it"))]
pub fn simulate(environment: Option<SimulatedEnvironment>) {
    ENVIRONMENT.set(environment);
}

/// Returns `None` unless this thread runs a simulation.
pub(in crate::engine) fn environment() -> Option<SimulatedEnvironment> {
    if cfg!(any(test, feature = "testing")) { ENVIRONMENT.get() } else { None }
}

/// Advances the simulated monotonic clock by its step, and reads it.
pub(super) fn instant() -> Option<Instant> {
    let mut environment = environment()?;
    if !environment.step.is_zero() {
        environment.monotonic += environment.step;
        ENVIRONMENT.set(Some(environment));
    }
    Some(environment.monotonic)
}

/// Returns the next random number of the simulation.
pub(in crate::engine) fn random() -> Option<u64> {
    let mut environment = environment()?;
    environment.seed = Random::new(environment.seed).next_u64();
    ENVIRONMENT.set(Some(environment));
    Some(environment.seed)
}
