//! Runs simulated clusters with faults of network, disk and clock, seed by seed, and reports violations.
//!
//! ```text
//! cargo run --profile sweep --example simulate -- --seeds 1000 [--seed FIRST] [--only net,disk,crash,…]
//!
//!   --twice        run each seed twice, and compare the runs
//!   --keep-going   go on after the third violation
//!   --first        stop at the first violation, without reducing its faults
//! ```
//!
//! The profile `sweep` is an optimized build that keeps debug assertions, because they check the core's
//! invariants.

#[path = "../tests/support/model/mod.rs"]
#[expect(dead_code, clippy::unwrap_used, reason = "another test compares the two trees")]
mod model;
#[path = "../tests/raft/simulation/mod.rs"]
#[allow(unreachable_pub, reason = "the module is written as a public one")]
mod simulation;

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};

use simulation::plan::{Fault, Faults};
use simulation::sweep::Sweep;

/// A line of progress is printed each time this many more seeds have run.
const PROGRESS_SEEDS: u64 = 100;

fn main() -> ExitCode {
    let sweep = match sweep_from(std::env::args().skip(1)) {
        Ok(sweep) => sweep,
        Err(what) => {
            eprintln!(
                "{what}\n\nsimulate [--seeds N] [--seed FIRST] [--only FAULTS] [--twice] [--keep-going] [--first]\nfaults:"
            );
            for fault in Fault::ALL {
                eprintln!("  {:<12} in the group {}", fault.name(), fault.group());
            }
            return ExitCode::from(2);
        }
    };

    let printed = AtomicUsize::new(0);
    let swept = sweep.run(|swept| {
        let report = &swept.report;
        let violations = swept.violations.len();
        let has_new_violation = printed.swap(violations, Ordering::Relaxed) < violations;
        if has_new_violation && let Some(violation) = swept.violations.last() {
            eprintln!("\n{violation}\n");
        }
        if report.seeds.is_multiple_of(PROGRESS_SEEDS) && report.seeds > 0 {
            eprintln!(
                "{} seeds, {} events, {} elections, {} crashes, {violations} violations",
                report.seeds, report.events, report.elections, report.crashes
            );
        }
    });

    println!("{}", swept.report);
    println!("violations           {:>12}", swept.violations.len());
    for violation in &swept.violations {
        println!("\n{violation}");
    }

    // A long run with all faults enabled should trigger every rare event at least once. It fails if it does
    // not.
    let missing = swept.report.coverage.missing_after(sweep.seeds);
    let is_incomplete = sweep.faults == Faults::all() && !missing.is_empty();
    if is_incomplete {
        println!("never met, but expected after this number of seeds: {}", missing.join(", "));
    }
    let is_undecided = swept.report.is_undecided();
    if is_undecided {
        println!("too many histories were too hard to check");
    }
    if swept.violations.is_empty() && !is_incomplete && !is_undecided {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn sweep_from(mut arguments: impl Iterator<Item = String>) -> Result<Sweep, String> {
    let mut sweep =
        Sweep { first: 1, seeds: 100, faults: Faults::all(), twice: false, shrinks: true, violations_max: 3 };
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
        match &*argument {
            "--seeds" => sweep.seeds = number(&value()?)?,
            "--seed" => sweep.first = number(&value()?)?,
            "--only" => sweep.faults = value()?.parse()?,
            "--twice" => sweep.twice = true,
            "--first" => {
                sweep.violations_max = 1;
                sweep.shrinks = false;
            }
            "--keep-going" => sweep.violations_max = usize::MAX,
            _ => return Err(format!("unknown argument {argument:?}")),
        }
    }
    Ok(sweep)
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}
