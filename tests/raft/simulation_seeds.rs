//! Fixed seeds of each scenario of the simulator. `examples/simulate.rs` runs any number of seeds.

use crate::simulation::scenarios::Scenario;
use crate::simulation::sweep::Sweep;
use crate::support::seeds;

/// Runs `count` seeds, which have to carry out all actions of the scenario, and to reach all its situations.
fn sweep(scenario: Scenario, count: u64) {
    let sweep = Sweep { scenario: Some(scenario), violations_max: 1, ..Sweep::new(seeds(0..count)) };
    let report = sweep.run(|_| {});
    println!("{report}");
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
    applicants: Applicants, 60;
    growth: Growth, 150;
}

fn a_run_depends_only_on_its_seed(count: u64) {
    let report = Sweep { twice: true, ..Sweep::new(seeds(0..count)) }.run(|_| {});
    assert_eq!(report.violations, 0);
}
crate::support::quick_and_long!(a_run_depends_only_on_its_seed, 1, 20);
