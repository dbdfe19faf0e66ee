//! How `benches/compare` tells a change from noise. The measurements are simulated, so nothing here is timed.

#[path = "../../benches/comparison/decision.rs"]
mod decision;

use decision::{Movement, Ratios};

use crate::support::{Random, seeds};

/// The default of `benches/compare --max-pairs`.
const PAIRS_MAX: usize = 14;

/// Simulates the comparison of a time that has changed by `factor`, on a noisy machine: its speed differs by up to three
/// times between pairs, each run varies by 15 % either way, and one run in thirty takes twice as long.
fn compare(factor: f64, random: &mut Random) -> Movement {
    let mut ratios = Ratios::default();
    for _ in 0..PAIRS_MAX {
        let machine = 100 + random.below(200);
        let mut run = || {
            let disturbance = if random.below(30) == 0 { 2 } else { 1 };
            (machine * (85 + random.below(31)) * disturbance) as f64
        };
        ratios.add(run(), run() * factor);
        if ratios.is_settled() {
            break;
        }
    }
    ratios.movement()
}

/// Returns how many of 1,000 simulated comparisons end with one of `outcomes`.
fn per_thousand(seed: u64, factor: f64, outcomes: &[Movement]) -> usize {
    let mut random = Random::new(seed);
    (0..1_000).filter(|_| outcomes.contains(&compare(factor, &mut random))).count()
}

#[test]
fn noise_rarely_raises_an_alarm() {
    for seed in seeds(0..3) {
        let alarms = per_thousand(seed, 1.0, &[Movement::Higher, Movement::Lower]);
        assert!(alarms <= 12, "seed {seed}: {alarms} false alarms");
        let unchanged = per_thousand(seed, 1.0, &[Movement::Unchanged]);
        assert!(unchanged >= 950, "seed {seed}: only {unchanged} rows are unchanged");
    }
}

#[test]
fn a_change_is_found_despite_noise() {
    for seed in seeds(0..3) {
        for (factor, expected) in [(1.5, Movement::Higher), (1.0 / 1.5, Movement::Lower)] {
            let found = per_thousand(seed, factor, &[expected]);
            assert!(found >= 940, "seed {seed}: a factor of {factor} was found only {found} times");
        }
    }
}

#[test]
fn steady_values_are_decided_by_the_fourth_pair() {
    for (earlier, current, expected) in [
        (100.0, 109.0, Movement::Unchanged),
        (100.0, 111.0, Movement::Higher),
        (111.0, 100.0, Movement::Lower),
        (0.0, 0.0, Movement::Unchanged),
        (-5.0, 0.0, Movement::Unchanged),
        (0.0, 1.0, Movement::Higher),
    ] {
        let mut ratios = Ratios::default();
        for _ in 0..4 {
            assert_eq!(ratios.movement(), Movement::Undecided);
            ratios.add(earlier, current);
        }
        assert_eq!(ratios.movement(), expected, "from {earlier} to {current}");
        assert!(ratios.is_settled());
    }
}

#[test]
fn noisy_pairs_that_cancel_out_are_measured_again() {
    let mut ratios = Ratios::default();
    for current in [70.0, 140.0, 80.0, 130.0] {
        ratios.add(100.0, current);
    }
    assert_eq!(ratios.movement(), Movement::Unchanged);
    assert!(!ratios.is_settled());
}

#[test]
fn one_disturbed_run_does_not_hide_a_change() {
    let mut ratios = Ratios::default();
    for earlier in [100.0, 101.0, 900.0, 99.0, 100.0, 102.0, 98.0] {
        ratios.add(earlier, 130.0);
    }
    assert_eq!(ratios.movement(), Movement::Higher);
    assert!((ratios.typical() - 1.3).abs() < 0.01);
}
