//! Runs many seeds on all cores, and reports what they have covered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::{fmt, thread};

use parking_lot::Mutex;

use super::plan::{Fault, Plan};
use super::scenarios::Scenario;
use super::world::oracle::Oracle;
use super::world::{TICK, World};

/// A violation is shown with this many of the events before it.
const TRACE_EVENTS_MAX: usize = 60;

pub(crate) struct Sweep {
    pub(crate) seeds: Range<u64>,
    /// With `None`, each seed draws its scenario.
    pub(crate) scenario: Option<Scenario>,
    /// The faults that chaotic runs may draw.
    pub(crate) faults: Vec<Fault>,
    /// Whether each seed runs twice, to compare the runs.
    pub(crate) twice: bool,
    /// Whether a failed seed runs again with fewer faults.
    pub(crate) shrinks: bool,
    /// Number of violations after which no new seed starts.
    pub(crate) violations_max: usize,
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) seeds: u64,
    ticks: u64,
    steps: u64,
    major_actions: u64,
    /// How often each fault or action of the operator has happened.
    survived: BTreeMap<String, u64>,
    /// How often each coverage point was reached.
    reached: BTreeMap<String, u64>,
    longest_waits: BTreeMap<String, u64>,
    /// What the scenarios should have done or reached, but no seed has.
    pub(crate) missing: Vec<String>,
    pub(crate) violations: usize,
}

impl Sweep {
    pub(crate) fn new(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            scenario: None,
            faults: Fault::ALL.to_vec(),
            twice: false,
            shrinks: true,
            violations_max: 3,
        }
    }

    /// Runs all seeds, and prints each violation. Calls `progress` after each seed.
    pub(crate) fn run(&self, progress: impl Fn(&Report) + Sync) -> Report {
        let seeds = Mutex::new(self.seeds.clone());
        let report = Mutex::new(Report::default());
        let work = || {
            while report.lock().violations < self.violations_max {
                let Some(seed) = seeds.lock().next() else { return };
                let result = self.run_and_shrink(seed);
                let mut report = report.lock();
                report.add(result);
                progress(&report);
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(work);
            }
        });

        let mut report = report.into_inner();
        let scenarios = self.scenario.map_or(Scenario::ALL.to_vec(), |scenario| vec![scenario]);
        let mut missing: Vec<_> = scenarios.into_iter().flat_map(Scenario::expected).collect();
        missing.retain(|name| !report.survived.contains_key(name) && !report.reached.contains_key(name));
        missing.sort();
        missing.dedup();
        report.missing = missing;
        report
    }

    fn run_and_shrink(&self, seed: u64) -> Result<Oracle, String> {
        let scenario = self.scenario.unwrap_or(Scenario::of(seed));
        let mut faults = Plan::of(seed, &self.faults).faults;
        let mut result = run(scenario, seed, &faults);
        if self.twice && result.is_ok() && result != run(scenario, seed, &faults) {
            return Err(format!("seed {seed}: two runs of {scenario} differ"));
        }

        if self.shrinks && result.is_err() && scenario == Scenario::Chaos {
            for fault in faults.clone() {
                let fewer: Vec<_> = faults.iter().copied().filter(|other| *other != fault).collect();
                if let violation @ Err(_) = run(scenario, seed, &fewer) {
                    faults = fewer;
                    result = violation;
                }
            }
        }
        result
    }
}

/// Runs one seed. The error tells what has happened, and how to repeat it.
fn run(scenario: Scenario, seed: u64, faults: &[Fault]) -> Result<Oracle, String> {
    let mut world = World::new(seed, faults);
    let Err(cause) = panic::catch_unwind(AssertUnwindSafe(|| scenario.play(&mut world))) else {
        return Ok(world.oracle);
    };

    let text = cause.downcast_ref::<String>().map(String::as_str).or(cause.downcast_ref::<&str>().copied());
    let Oracle { trace, now, .. } = &world.oracle;
    let trace = trace[trace.len().saturating_sub(TRACE_EVENTS_MAX)..].join("\n");
    let mut arguments = format!("--scenario {scenario} --seed {seed} --seeds 1 --first");
    if scenario == Scenario::Chaos {
        let names: Vec<_> = faults.iter().map(|fault| fault.name()).collect();
        arguments += &format!(" --only '{}'", names.join(","));
    }
    Err(format!(
        "{:?}\n tick (10 ms), and what happened to the machines m0 to m4:\n{trace}\nseed {seed} of {scenario} fails at tick {now}: {}\n\
         the invariants are in tests/simulation/invariants.rs\n\
         replay: cargo run --profile sweep --features testing --example simulate -- {arguments}",
        world.options,
        text.unwrap_or("a panic without a message"),
    ))
}

impl Report {
    fn add(&mut self, run: Result<Oracle, String>) {
        self.seeds += 1;
        let oracle = match run {
            Ok(oracle) => oracle,
            Err(violation) => {
                println!("{violation}\n");
                self.violations += 1;
                return;
            }
        };
        self.ticks += oracle.now;
        self.steps += oracle.steps;
        self.major_actions += oracle.major_actions;
        for (action, count) in oracle.actions {
            *self.survived.entry(action).or_default() += count;
        }
        for (kind, ticks) in oracle.longest_waits {
            let longest = self.longest_waits.entry(kind).or_default();
            *longest = ticks.max(*longest);
        }
        for (point, count) in oracle.reached {
            *self.reached.entry(format!("{point:?}")).or_default() += count;
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seeds,
            ticks,
            steps,
            major_actions,
            survived,
            reached,
            longest_waits,
            missing,
            violations,
        } = self;
        if *violations > 0 {
            return write!(f, "{violations} of {seeds} seeds have failed");
        }
        for (title, counts) in
            [("survived", survived), ("reached", reached), ("longest waits in ticks", longest_waits)]
        {
            if counts.is_empty() {
                continue;
            }
            let counts: Vec<_> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            writeln!(f, "{title}: {}\n", counts.join(", "))?;
        }
        if !missing.is_empty() {
            writeln!(f, "never happened, so these seeds prove nothing about it: {}\n", missing.join(", "))?;
        }
        let hours = TICK.as_secs_f64() * *ticks as f64 / 3600.0;
        write!(
            f,
            "{seeds} seeds, {hours:.1} simulated hours, {steps} steps, {major_actions} faults and actions beyond single messages and fsyncs, 0 violations"
        )
    }
}
