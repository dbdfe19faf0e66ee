//! Decides whether a row has moved between two builds, or whether its difference is noise.
//!
//! The input is pairs of runs, one of each build. The two runs of a pair follow each other, so their ratio does not
//! depend on slow changes in the speed of the machine. The noise is how much that ratio varies from pair to pair.
//!
//! This module measures nothing, so that `tests/api/bench_comparison.rs` can test it with simulated noise.

/// The smallest factor that counts as a change. The layout of code and memory alone is worth several percent.
const CHANGE_MIN: f64 = 1.1;

/// A row that looks unchanged is measured again until its noise could not hide a change by this factor.
const HIDDEN_CHANGE_MAX: f64 = 1.3;

/// Number of pairs before the first decision. Fewer pairs agree by chance too often.
const PAIRS_MIN: usize = 4;

/// For each this many pairs, the highest and the lowest ratio are ignored. Otherwise one run that another program has
/// disturbed could hide a real change.
const PAIRS_PER_OUTLIER: usize = 7;

/// Student's t for a two-sided probability of 0.1 %, starting at `PAIRS_MIN - 1` degrees of freedom. The probability is
/// this low because there are a hundred rows, and each is tested again after every pair.
const T_CRITICAL: [f64; 10] = [12.92, 8.61, 6.87, 5.96, 5.41, 5.04, 4.78, 4.59, 4.44, 4.32];

/// What the pairs so far say about the value of a row in the current build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Movement {
    Unchanged,
    Higher,
    Lower,
    /// More pairs are required: there are too few, or they show a difference that could still be noise.
    Undecided,
}

/// The ratios of one row, in ascending order. They are stored as logarithms, so that a half and a double cancel out.
#[derive(Default)]
pub(crate) struct Ratios(Vec<f64>);

impl Ratios {
    /// Adds the values of one pair of runs.
    pub(crate) fn add(&mut self, earlier: f64, current: f64) {
        // A count or a growth of memory can be zero or negative, which has no logarithm.
        let logarithm = |value: f64| value.max(1e-3).ln();
        self.0.push(logarithm(current) - logarithm(earlier));
        self.0.sort_by(f64::total_cmp);
    }

    /// Returns the typical ratio of the current value to the earlier one.
    pub(crate) fn typical(&self) -> f64 {
        mean(self.without_outliers()).exp()
    }

    pub(crate) fn movement(&self) -> Movement {
        if self.0.len() < PAIRS_MIN {
            return Movement::Undecided;
        }

        let change = mean(self.without_outliers());
        if change.abs() < CHANGE_MIN.ln() {
            Movement::Unchanged
        } else if change.abs() <= self.noise() {
            Movement::Undecided
        } else if change > 0.0 {
            Movement::Higher
        } else {
            Movement::Lower
        }
    }

    /// Whether further pairs are unnecessary. A few noisy pairs can look unchanged by chance, so that is not enough.
    pub(crate) fn is_settled(&self) -> bool {
        match self.movement() {
            Movement::Undecided => false,
            Movement::Higher | Movement::Lower => true,
            Movement::Unchanged => {
                mean(self.without_outliers()).abs() + self.noise() < HIDDEN_CHANGE_MAX.ln()
            }
        }
    }

    /// Returns the largest mean that noise can explain. This is Yuen's form of the t-test, for a trimmed mean.
    fn noise(&self) -> f64 {
        // An outlier counts as the nearest value that was kept. Leaving it out would underestimate the noise.
        let kept = self.without_outliers();
        let clamped: Vec<f64> =
            self.0.iter().map(|ratio| ratio.clamp(kept[0], kept[kept.len() - 1])).collect();
        let centre = mean(&clamped);
        let squares: f64 = clamped.iter().map(|ratio| (ratio - centre).powi(2)).sum();
        let standard_error = (squares / (kept.len() * (kept.len() - 1)) as f64).sqrt();

        standard_error * T_CRITICAL[(kept.len() - PAIRS_MIN).min(T_CRITICAL.len() - 1)]
    }

    fn without_outliers(&self) -> &[f64] {
        let outliers = self.0.len() / PAIRS_PER_OUTLIER;
        &self.0[outliers..self.0.len() - outliers]
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}
