//! The simulator's random streams and distributions.

use std::ops::RangeInclusive;

use spinney::internals::Random;

pub(crate) trait RandomExt {
    /// Creates the stream `name` of `seed`. Draws from one stream do not affect the others.
    fn stream(seed: u64, name: &str) -> Self;

    fn in_range(&mut self, range: RangeInclusive<u64>) -> u64;

    /// Returns `true` `per_mille` times in a thousand.
    fn chance(&mut self, per_mille: u64) -> bool;

    /// Returns a duration with this mean. Most are short, and some are several times as long.
    fn exponential(&mut self, mean: u64) -> u64;
}

impl RandomExt for Random {
    fn stream(seed: u64, name: &str) -> Self {
        let mix = |number| Self::new(number).next_u64();
        Self::new(name.bytes().fold(mix(seed), |state, byte| mix(state ^ u64::from(byte))))
    }

    fn in_range(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.below(range.end() - range.start() + 1)
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    fn exponential(&mut self, mean: u64) -> u64 {
        // Each further leading zero of a random number is half as likely. This is a coarse exponential
        // distribution without floats, which might differ between machines.
        let zeros = u64::from(self.next_u64().leading_zeros().min(8));
        (mean * zeros + self.below(mean.max(1) * 2)) / 2
    }
}
