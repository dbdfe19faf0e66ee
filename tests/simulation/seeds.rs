//! Fixed seeds of each scenario of the simulator. `examples/simulate.rs` runs any number of seeds.

use std::ops::Range;

use crate::scenarios::Scenario;
use crate::sizes::quick_and_long;
use crate::sweep::Sweep;

/// Runs `count` seeds, which have to carry out all actions of the scenario, and to reach all its coverage
/// points.
fn sweep(scenario: Scenario, count: u64) {
    let sweep = Sweep { scenario: Some(scenario), violations_max: 1, ..Sweep::new(seeds(count)) };
    let report = sweep.run(|_| {});
    println!("{}\n{report}", report.details());
    assert_eq!(report.violations, 0);
    assert!(
        report.missing.is_empty() || sweep.seeds != (0..count),
        "no seed has reached {:?}",
        report.missing
    );
}

macro_rules! long_sweeps {
    ($($name:ident: $scenario:ident, $count:literal;)*) => {$(
        #[test]
        #[ignore = "long"]
        fn $name() {
            sweep(Scenario::$scenario, $count);
        }
    )*};
}

long_sweeps! {
    chaos: Chaos, 150;
    tampering: Tampering, 200;
    mistakes: Mistakes, 40;
    procedures: Procedures, 120;
    outages: Outages, 100;
    failover: Failover, 60;
    space: Space, 30;
    deploys: Deploys, 30;
    joins: Joins, 60;
    growth: Growth, 150;
    founding: Founding, 40;
    load: Load, 16;
}

fn a_run_depends_only_on_its_seed(count: u64) {
    let report = Sweep { twice: true, ..Sweep::new(seeds(count)) }.run(|_| {});
    assert_eq!(report.violations, 0);
}
quick_and_long!(a_run_depends_only_on_its_seed, 1, 20);

/// Returns the first `count` seeds, unless `SPINNEY_SEED` or `SPINNEY_SEEDS` overrides their start or number.
fn seeds(count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a whole number"));
    let first = number("SPINNEY_SEED").unwrap_or(0);
    first..first + number("SPINNEY_SEEDS").unwrap_or(count)
}
