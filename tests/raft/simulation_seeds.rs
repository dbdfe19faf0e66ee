//! Simulated clusters under all kinds of faults, by seed. `examples/simulate.rs` runs any number of them.

use crate::simulation::plan::Faults;
use crate::simulation::report::Report;
use crate::simulation::sweep::Sweep;

fn sweep(first: u64, seeds: u64, twice: bool) -> Report {
    let sweep = Sweep { first, seeds, faults: Faults::all(), twice, shrinks: true, violations_max: 1 };
    let swept = sweep.run(|_| {});
    println!("{}", swept.report);
    for violation in &swept.violations {
        println!("{violation}");
    }
    assert!(swept.violations.is_empty(), "{} violations", swept.violations.len());
    assert!(!swept.report.is_undecided(), "too many histories were too hard to check");
    swept.report
}

/// Runs seeds that lose, duplicate and damage messages in a short time. A random seed can take thirty times as long.
#[test]
fn a_few_short_seeds_pass() {
    for seed in [8, 9, 13] {
        sweep(seed, 1, false);
    }
}

/// Runs the same seeds each time, and each of them twice to check that a run depends on its seed only. Many
/// seeds must also meet all rare events, or they prove little.
#[test]
#[ignore = "long"]
fn fixed_seeds_pass_and_repeat_exactly() {
    let missing = sweep(1, 100, true).coverage.missing_after(100);
    assert!(missing.is_empty(), "never met: {missing:?}");
}
