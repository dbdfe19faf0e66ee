//! Compares this version with the earlier releases, for the written-out scripts and for a range of seeds.
//! Start reading at `check.rs`.

#[allow(dead_code, reason = "the file is shared with the project's tests")]
#[path = "../../../support/addresses.rs"]
mod addresses;
mod allowed;
mod check;
mod process;
mod samples;
mod scripts;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, thread};

use serde_json::json;
use spinney_current::testing::internals::raise_open_file_limit;
use spinney_releases::{Aspect, Script};

use crate::check::{Baseline, Check, Verdict};
use crate::process::Release;

const RELEASES: &[Release] = if cfg!(feature = "older") {
    &[Release::V0_6, Release::V0_7, Release::V0_8, Release::V0_9, Release::V0_10, Release::V0_11]
} else {
    &[Release::PREVIOUS]
};

/// Ten seeds for each type.
const DEFAULT_SEEDS: u64 = 150;

/// Seeds that have found a difference. They run with the scripted cases.
const RARE_SEEDS: &[u64] = &[
    453,
    563,
    766,
    179_885_490_226,
    179_885_490_379,
    179_885_888_103,
    179_886_049_705,
    179_886_049_825,
    179_886_050_006,
    179_886_050_014,
    179_886_050_095,
    179_886_497_979,
    179_886_498_031,
    179_886_681_544,
    179_909_642_700_306,
];

/// More than one, because clusters and mirrors mostly wait.
const THREADS_PER_CORE: usize = 3;

struct Case {
    release: Release,
    name: String,
    script: Script,
    /// The environment variables that select this case.
    selection: String,
}

fn main() -> ExitCode {
    let first_seed = variable("SPINNEY_SEED").unwrap_or(0);
    let seeds = first_seed..first_seed + variable("SPINNEY_SEEDS").unwrap_or(DEFAULT_SEEDS);
    let mut cases = Vec::new();
    for &release in RELEASES {
        if first_seed == 0 {
            for (name, script) in scripts::variant_switches() {
                cases.push(Case { release, name, script, selection: "SPINNEY_SEEDS=0".to_owned() });
            }
        }
        let rare_seeds = if first_seed == 0 { RARE_SEEDS } else { &[] };
        for seed in seeds.clone().chain(rare_seeds.iter().copied()) {
            let script = scripts::generate(seed, release);
            let selection = format!("SPINNEY_SEED={seed} SPINNEY_SEEDS=1");
            cases.push(Case { release, name: format!("seed {seed}"), script, selection });
        }
    }

    let report = Report { shrinks: seeds.clone().count() == 1, ..Report::default() };
    let queue = Mutex::new(cases.iter());
    let next_case = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..THREADS_PER_CORE * thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(case) = next_case() {
                    if let Err(crash) = report.compare(case) {
                        report.fail(case, "the program has failed", &case.script, &crash);
                    }
                }
            });
        }
    });

    println!("seeds {seeds:?}:");
    for (outcome, count) in report.counts.into_inner().unwrap() {
        println!("{count:6}  {outcome}");
    }
    if report.has_failed.into_inner() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn variable(name: &str) -> Option<u64> {
    Some(env::var(name).ok()?.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[derive(Default)]
struct Report {
    /// Whether a script that fails is reduced to the steps that matter. That takes many runs.
    shrinks: bool,
    counts: Mutex<BTreeMap<String, usize>>,
    has_failed: AtomicBool,
}

impl Report {
    fn compare(&self, case: &Case) -> Result<(), String> {
        let baseline = Baseline::run(case.release, &case.script)?;
        if baseline.has_never_started() {
            self.count(case, "scripts whose settings never start");
        }
        for check in Check::all_for(case.release, case.script.deployment) {
            match baseline.check(check)? {
                Verdict::Equal => self.count(case, &format!("{check:?}: equal")),
                Verdict::Allowed(name) => self.count(case, &format!("{check:?}: allowed, {name}")),
                Verdict::Different { aspect, details } => {
                    let shrunk = if self.shrinks { shrink(case, check, aspect) } else { None };
                    let (script, details) = shrunk.unwrap_or((case.script.clone(), details));
                    self.fail(case, &format!("{check:?}: DIFFERENT {aspect:?}"), &script, &details);
                }
            }
        }
        Ok(())
    }

    fn count(&self, case: &Case, outcome: &str) {
        let line = format!("{}, {:?}, {outcome}", case.release, case.script.deployment);
        *self.counts.lock().unwrap().entry(line).or_default() += 1;
    }

    fn fail(&self, case: &Case, outcome: &str, script: &Script, details: &str) {
        self.has_failed.store(true, Ordering::Relaxed);
        self.count(case, outcome);

        let Case { release, name, selection, .. } = case;
        let flag = if *release < Release::PREVIOUS { " --older" } else { "" };
        println!(
            "{name}, {release}, {:?}, {outcome}\n  settings: {}\n  steps: {}\n{details}  \
             repeat with: {selection} tests/releases/run{flag}\n",
            script.deployment,
            json!(script.settings),
            json!(script.steps),
        );
    }
}

/// Returns a shorter script that differs in the same aspect, and the details of its difference.
fn shrink(case: &Case, check: Check, wanted: Aspect) -> Option<(Script, String)> {
    let details = |script: &Script| match Baseline::run(case.release, script).ok()?.check(check).ok()? {
        Verdict::Different { aspect, details } if aspect == wanted => Some(details),
        _ => None,
    };
    let script = scripts::shrink(case.script.clone(), &|script| details(script).is_some());
    details(&script).map(|details| (script, details))
}
