//! Runs many seeds on all cores, and reports what they have covered.

use std::collections::{BTreeMap, BTreeSet};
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

/// The summary names at most this many missing coverage points, so that they fit on a line.
const MISSING_NAMES_MAX: usize = 2;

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
    totals: BTreeMap<Scenario, Totals>,
    /// How often each fault or action of the operator has happened.
    survived: BTreeMap<String, u64>,
    /// How often each coverage point was reached.
    reached: BTreeMap<String, u64>,
    longest_waits: BTreeMap<String, u64>,
    /// Number of the faults, actions and coverage points that the scenarios should reach.
    expected_count: usize,
    /// Those that no seed has reached.
    pub(crate) missing: Vec<String>,
    pub(crate) violations: usize,
}

/// Sums over the seeds that have passed.
#[derive(Default)]
struct Totals {
    seeds: u64,
    ticks: u64,
    steps: u64,
    major_actions: u64,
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
                let scenario = self.scenario.unwrap_or(Scenario::of(seed));
                let result = self.run_and_shrink(scenario, seed);
                let mut report = report.lock();
                report.add(scenario, result);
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
        let expected: BTreeSet<_> = scenarios.into_iter().flat_map(Scenario::expected).collect();
        let is_missing =
            |name: &String| !report.survived.contains_key(name) && !report.reached.contains_key(name);
        report.expected_count = expected.len();
        report.missing = expected.into_iter().filter(is_missing).collect();
        report
    }

    fn run_and_shrink(&self, scenario: Scenario, seed: u64) -> Result<Oracle, String> {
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
    fn add(&mut self, scenario: Scenario, run: Result<Oracle, String>) {
        self.seeds += 1;
        let oracle = match run {
            Ok(oracle) => oracle,
            Err(violation) => {
                println!("{violation}\n");
                self.violations += 1;
                return;
            }
        };
        let totals = self.totals.entry(scenario).or_default();
        totals.seeds += 1;
        totals.ticks += oracle.now;
        totals.steps += oracle.steps;
        totals.major_actions += oracle.major_actions;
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

    /// Lists each fault, action and coverage point on a line of its own.
    pub(crate) fn details(&self) -> String {
        let mut text = String::new();
        for (title, counts) in [
            ("faults and actions", &self.survived),
            ("coverage points", &self.reached),
            ("longest waits in ticks", &self.longest_waits),
        ] {
            if !counts.is_empty() {
                text += &format!("{title}:\n");
                text.extend(counts.iter().map(|(name, count)| format!("{count:>10}  {name}\n")));
            }
        }
        if !self.missing.is_empty() {
            text += "not reached, so these seeds prove nothing about:\n";
            text.extend(self.missing.iter().map(|name| format!("{:>10}  {name}\n", 0)));
        }
        text
    }
}

/// The summary, which fits on a screen.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, totals, expected_count, missing, violations, .. } = self;
        if *violations > 0 {
            return write!(f, "{violations} of {seeds} seeds have failed");
        }

        let minutes_of = |ticks: u64| TICK.as_secs_f64() * ticks as f64 / 60.0;
        writeln!(f, "scenario     seeds  simulated minutes        steps  faults and actions")?;
        for (scenario, Totals { seeds, ticks, steps, major_actions }) in totals {
            let minutes = minutes_of(*ticks);
            writeln!(f, "{scenario:<10} {seeds:>7} {minutes:>18.1} {steps:>12} {major_actions:>19}")?;
        }

        let major_actions: u64 = totals.values().map(|it| it.major_actions).sum();
        let minor_faults = self.survived.values().sum::<u64>() - major_actions;
        let reached = expected_count - missing.len();
        writeln!(f, "\nfurther faults, mostly of single messages and fsyncs: {minor_faults}")?;
        writeln!(f, "coverage: {reached} of {expected_count} kinds of faults, actions and rare situations")?;
        if missing.len() > MISSING_NAMES_MAX {
            let (named, others) = missing.split_at(MISSING_NAMES_MAX);
            writeln!(f, "not reached: {} and {} more (--verbose)", named.join(", "), others.len())?;
        } else if !missing.is_empty() {
            writeln!(f, "not reached: {}", missing.join(", "))?;
        }

        let hours = minutes_of(totals.values().map(|it| it.ticks).sum()) / 60.0;
        write!(
            f,
            "\n{seeds} seeds, {hours:.1} simulated hours, {major_actions} faults and actions, 0 violations"
        )
    }
}
