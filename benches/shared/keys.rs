//! Keys and values of the benchmarks: `/svc/NNNN/MMMM`, with 64 bytes each.

// The file is included because `benches/compare` also builds with versions that do not export it.
#[allow(unreachable_pub, unused_imports, reason = "the file belongs to the library, and has its unit tests")]
#[path = "../../src/base/model/random.rs"]
mod random;

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use random::Random;

/// Initial value of all keys.
pub(crate) const VALUE: [u8; 64] = [b'v'; 64];

/// Returns the key with this number. A directory has 1,000 keys.
pub(crate) fn key(number: usize) -> String {
    format!("/svc/{:04}/{:04}", number / 1_000, number % 1_000)
}

/// Returns the first `count` keys in a random order, which is the same in each run.
///
/// They are in memory in this order, so iterating over them causes no cache misses.
pub(crate) fn shuffled(count: usize) -> Vec<String> {
    shuffled_numbers(count).into_iter().map(key).collect()
}

/// Returns the numbers below `count` in a random order, which is the same in each run.
pub(crate) fn shuffled_numbers(count: usize) -> Vec<usize> {
    Random::new(count as u64).shuffled(&Vec::from_iter(0..count))
}

/// Generator of values that differ from [`VALUE`] and from each other. Some stores, such as SQLite, neither
/// write nor fsync if a set changes nothing.
pub(crate) struct Values(u64);

impl Values {
    /// Starts a new sequence. Its values are unique in this process, and most probably in others.
    pub(crate) fn new() -> Self {
        static SERIES: AtomicU64 = AtomicU64::new(0);
        Self(SERIES.fetch_add(1, Ordering::Relaxed) << 48 | u64::from(std::process::id()) << 28)
    }

    /// Returns the next value.
    pub(crate) fn next(&mut self) -> [u8; 64] {
        self.0 += 1;
        let mut value = VALUE;
        value[..8].copy_from_slice(&self.0.to_le_bytes());
        value
    }
}
