//! The rule by which a resource counts as flat.
//!
//! Split the last third of the samples into two halves. The *floor* of a half is its 10th percentile. The resource is
//! *flat* if the floor of the second half exceeds the floor of the first half by at most a tolerance.
//!
//! The log and its cache rise and fall with each snapshot, and a leader needs more than a follower. That moves peaks
//! and means, but not the floor. A leak raises the floor by all that leaks during one half.

/// The floors of the two halves of the last third.
#[derive(Clone, Copy)]
pub struct Trend {
    pub earlier: u64,
    pub later: u64,
}

impl Trend {
    /// `samples` must cover the whole soak at equal intervals, and there must be at least six.
    pub fn of(samples: &[u64]) -> Self {
        let half = samples.len() / 6;
        let (earlier, later) = samples[samples.len() - 2 * half..].split_at(half);
        Self { earlier: floor(earlier), later: floor(later) }
    }

    pub fn growth(self) -> u64 {
        self.later.saturating_sub(self.earlier)
    }

    pub fn is_flat(self, tolerance: u64) -> bool {
        self.growth() <= tolerance
    }
}

/// Returns the 10th percentile. Unlike the minimum, it ignores a short dip.
fn floor(samples: &[u64]) -> u64 {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    sorted[sorted.len() / 10]
}

#[cfg(test)]
mod tests {
    use super::Trend;

    const TOLERANCE: u64 = 32;

    /// Judges 30 minutes with one sample a second, so each half of the last third has 300 samples.
    fn is_flat(value_at: impl Fn(u64) -> u64) -> bool {
        let samples: Vec<u64> = (0..1_800).map(value_at).collect();
        Trend::of(&samples).is_flat(TOLERANCE)
    }

    /// Rises by more than ten times the tolerance, and then drops. Its period does not divide a half.
    fn sawtooth(second: u64) -> u64 {
        4_000 + second % 37 * 10
    }

    #[test]
    fn a_sawtooth_passes_in_each_phase() {
        for phase in 0..37 {
            assert!(is_flat(|second| sawtooth(second + phase)), "phase {phase}");
        }
    }

    #[test]
    fn a_slow_leak_fails_once_it_exceeds_the_tolerance_in_one_half() {
        assert!(is_flat(|second| 4_000 + second * 32 / 300));
        assert!(!is_flat(|second| 4_000 + second * 33 / 300));
    }

    #[test]
    fn a_slow_leak_under_a_sawtooth_fails_in_each_phase() {
        for phase in 0..37 {
            assert!(!is_flat(|second| sawtooth(second + phase) + second * 50 / 300), "phase {phase}");
        }
    }

    #[test]
    fn a_leak_in_rare_steps_fails() {
        assert!(!is_flat(|second| 4_000 + second / 250 * 60));
    }

    #[test]
    fn a_buffer_passes_only_if_it_is_full_before_the_last_third() {
        assert!(is_flat(|second| second.min(1_200)));
        assert!(!is_flat(|second| second.min(1_500)));
    }

    #[test]
    fn a_short_peak_or_dip_passes() {
        assert!(is_flat(|second| if second == 1_300 { 3_000 } else { 4_000 }));
        assert!(is_flat(|second| if second == 1_799 { 5_000 } else { 4_000 }));
    }

    #[test]
    fn a_decline_passes() {
        assert!(is_flat(|second| 4_000 - second));
    }
}
