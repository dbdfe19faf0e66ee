//! Runs simulated clusters under faults and the actions of an operator, seed by seed, and reports violations.
//!
//! ```text
//! cargo run --profile sweep --features testing --example simulate -- --seeds 1000
//! ```
//! The profile `sweep` is an optimized build that keeps debug assertions, because they check the core's
//! invariants.

#[path = "../tests/simulation"]
#[allow(clippy::unwrap_used, reason = "a panic fails the seed")]
mod simulation {
    #[macro_use]
    pub(crate) mod invariants;

    pub(crate) mod checks;
    pub(crate) mod plan;
    pub(crate) mod random;
    pub(crate) mod scenarios;
    pub(crate) mod sweep;
    pub(crate) mod world;
}

use std::process::ExitCode;

use simulation::plan::Fault;
use simulation::scenarios::Scenario;
use simulation::sweep::Sweep;
// These modules import each other from the crate root, which is their place in the test binary.
use simulation::{checks, invariants, plan, random, world};

const USAGE: &str = "  --seeds N        run this many seeds; default: 100
  --seed FIRST     begin with this seed; default: 1
  --scenario NAME  play only this scenario
  --only FAULTS    play only the scenario chaos, with these faults or groups: net,disk,crash,…
  --twice          run each seed twice, and compare the runs
  --keep-going     go on after the third violation
  --first          stop at the first violation, without reducing its faults
  --verbose        also list how often each fault, action and coverage point has occurred";

/// A line of progress is printed each time this many more seeds have run.
const PROGRESS_SEEDS: u64 = 100;

/// This many seeds have to reach all coverage points. Otherwise they prove too little.
const THOROUGH_SEEDS: u64 = 2_000;

struct Arguments {
    sweep: Sweep,
    is_verbose: bool,
}

fn main() -> ExitCode {
    let Arguments { sweep, is_verbose } = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(what) => {
            let scenarios = Scenario::ALL.map(|scenario| scenario.to_string()).join(", ");
            eprintln!("{what}\n\n{USAGE}\n\nscenarios: {scenarios}\nfaults:");
            for fault in Fault::ALL {
                eprintln!("  {:<12} in the group {}", fault.name(), fault.group());
            }
            return ExitCode::from(2);
        }
    };

    // The sweep prints the message of each panic with its trace.
    if sweep.shrinks {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let report = sweep.run(|report| {
        if report.seeds.is_multiple_of(PROGRESS_SEEDS) {
            eprintln!("{} seeds, {} violations", report.seeds, report.violations);
        }
    });

    let is_incomplete =
        report.seeds >= THOROUGH_SEEDS && sweep.faults == Fault::ALL && !report.missing.is_empty();
    if is_verbose || is_incomplete && report.violations == 0 {
        println!("{}", report.details());
    }
    println!("{report}");
    if report.violations > 0 || is_incomplete { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut sweep = Sweep::new(0..0);
    let mut first = 1;
    let mut count = 100;
    let mut is_verbose = false;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
        match &*argument {
            "--seeds" => count = number(&value()?)?,
            "--seed" => first = number(&value()?)?,
            "--scenario" => sweep.scenario = Some(scenario(&value()?)?),
            "--only" => sweep.faults = faults(&value()?)?,
            "--help" => {
                return Err(
                    "tests/simulation/ describes the scenarios, and its plan.rs the faults.".to_owned()
                );
            }
            "--verbose" => is_verbose = true,
            "--twice" => sweep.twice = true,
            "--first" => {
                sweep.violations_max = 1;
                sweep.shrinks = false;
            }
            "--keep-going" => sweep.violations_max = usize::MAX,
            _ => return Err(format!("unknown argument {argument:?}")),
        }
    }
    if sweep.faults != Fault::ALL && *sweep.scenario.get_or_insert(Scenario::Chaos) != Scenario::Chaos {
        return Err("--only works only with the scenario chaos".to_owned());
    }
    sweep.seeds = first..first.checked_add(count).ok_or("the last seed is too large")?;
    Ok(Arguments { sweep, is_verbose })
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a whole number from 0 on"))
}

/// `applicants` is an alias of `joins`.
fn scenario(name: &str) -> Result<Scenario, String> {
    let name = if name == "applicants" { "joins" } else { name };
    let found = Scenario::ALL.into_iter().find(|scenario| scenario.to_string() == name);
    found.ok_or_else(|| format!("there is no scenario called {name:?}"))
}

fn faults(list: &str) -> Result<Vec<Fault>, String> {
    let words: Vec<_> = list.split(',').map(str::trim).filter(|word| !["", "none"].contains(word)).collect();
    let is_called = |fault: &Fault, word: &str| word == fault.name() || word == fault.group();
    if let Some(word) = words.iter().find(|word| !Fault::ALL.iter().any(|fault| is_called(fault, word))) {
        return Err(format!("there is no fault or group called {word:?}"));
    }
    Ok(Fault::ALL.iter().copied().filter(|fault| words.iter().any(|word| is_called(fault, word))).collect())
}
