//! What work costs beside a floor from the same run, and whether that ratio meets its threshold.
//!
//! ```text
//!   cargo bench --features http,testing --bench ratios                                  an overview, in three minutes
//!   cargo bench --features http,testing --bench ratios -- members one-entry 64 awaited  one row, in seconds
//! ```
//!
//! [`selection`] describes the arguments. The rows of [`entries`] and [`tasks`] are work that callers share, and their
//! floor is the durable sets of the same [`callers`]. Each of them checks its result. The rows of [`local`] have one
//! caller and no fsync.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod callers;
mod entries;
mod local;
mod places;
mod selection;
#[path = "../shared/mod.rs"]
mod shared;
mod tasks;

use std::process::ExitCode;

use callers::{Callers, Style, Tally, Turn, WORK_DIR};
use places::Place;
use selection::{Options, Selection};
use shared::harness::Effort;
use shared::table::{Table, Threshold, Unit};
use shared::turns::{Series, in_turns};
use shared::{Result, machine};

/// Prepares its data below [`WORK_DIR`], lets the callers work for a turn, and checks the result.
type Work = fn(&Turn<'_>) -> Result<Tally>;

/// The rows of shared work, by their names on the command line.
const ROWS: [(&str, Work); 14] = [
    ("own-entries", entries::own_entries),
    ("one-entry", entries::one_entry),
    ("one-struct", entries::one_struct),
    ("table-update", entries::table_update),
    ("transfers", entries::transfers),
    ("small-settings", |turn| entries::settings(turn, 4)),
    ("large-settings", |turn| entries::settings(turn, 1_000)),
    ("lock", entries::lock),
    ("pushes", tasks::pushes),
    ("tasks", tasks::plain),
    ("grouped-tasks", tasks::grouped),
    ("delayed-tasks", tasks::delayed),
    ("large-tasks", tasks::large),
    ("large-table", entries::large_table),
];

/// The least ratios to the durable sets, by place, number of callers and row. They hold for awaited calls.
const THRESHOLDS: [(&str, usize, &str, f64); 9] = [
    ("standalone", 64, "own-entries", 0.6),
    ("standalone", 64, "one-entry", 0.5),
    ("standalone", 64, "tasks", 0.16),
    ("members", 64, "own-entries", 0.35),
    ("members", 64, "one-entry", 0.2),
    ("members", 64, "tasks", 0.25),
    ("slow-disks", 1, "one-entry", 0.85),
    ("slow-disks", 1, "tasks", 0.42),
    ("slow-disks", 64, "one-entry", 0.15),
];

/// The least share of the increments of one entry that each of three stores has to make.
const SHARE_AMONG_THREE: Threshold = Threshold::AtLeast(0.15);

/// A first turn does not count, and is this many times shorter than the others.
const WARM_UP_DIVISOR: u32 = 8;

#[derive(Default)]
struct Report {
    table: Table,
    /// Failed calls and wrong results.
    faults: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    // Only `cargo bench` passes `--bench`. `cargo test --all-targets` starts this program too.
    if arguments.iter().all(|argument| argument != "--bench") {
        println!("nothing is measured except by `cargo bench`");
        return ExitCode::SUCCESS;
    }

    let options = match Options::parse(&arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };

    let mut report = Report::default();
    if let Err(error) = measure(&options, &mut report) {
        report.faults.push(error.to_string());
    }
    print!("{}", report.table);
    for fault in &report.faults {
        eprintln!("{fault}");
    }
    if report.faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn measure(options: &Options, report: &mut Report) -> Result<()> {
    // A test cluster keeps its members in a temporary directory, which has to be on the chosen disk.
    let scratch = machine::scratch(&options.directory)?;
    tempfile::env::override_temp_dir(scratch.path()).map_err(|_| "the temporary directory is set already")?;

    for selection in &options.selections {
        if !selection.rows.is_empty() {
            measure_shared_work(selection, options.effort, report)?;
        }
        for (name, row) in &selection.local_rows {
            eprintln!("measuring {name}");
            if let Err(error) = row(name, options.effort, &mut report.table) {
                report.faults.push(format!("{name}: {error}"));
            }
        }
    }
    Ok(())
}

fn measure_shared_work(selection: &Selection, effort: Effort, report: &mut Report) -> Result<()> {
    for &(place_name, start) in &selection.places {
        for &count in &selection.callers {
            for &(style_name, style) in &selection.styles {
                let place: Place = start()?;
                let callers = Callers::new(&place.stores, count, style)?;
                for &(name, work) in &selection.rows {
                    let title = format!("{place_name} {count} {style_name} {name}");
                    eprintln!("measuring {title}");
                    match measure_row(&callers, work, effort, &title, &mut report.faults) {
                        Ok(row) => row.add_to(&mut report.table, &title, (place_name, name), &callers),
                        // Go on, so that a fault does not cost the results of the other rows.
                        Err(error) => report.faults.push(format!("{title}: {error}")),
                    }
                    callers.remove(WORK_DIR)?;
                }
            }
        }
    }
    Ok(())
}

/// The results of a row in each round.
struct Measured {
    rate: Series,
    least_share: Series,
    sets: Series,
}

/// Runs `work` in turns with plain sets. Adds a line to `faults` if calls have failed.
fn measure_row(
    callers: &Callers,
    work: Work,
    effort: Effort,
    title: &str,
    faults: &mut Vec<String>,
) -> Result<Measured> {
    let mut errors = [Vec::new(), Vec::new()];
    let [work_errors, set_errors] = &mut errors;
    let contestants = [
        contestant(callers, work, effort, work_errors)?,
        contestant(callers, entries::sets, effort, set_errors)?,
    ];
    let results = in_turns(effort.rounds, contestants);

    for (errors, calls) in errors.iter().zip(["calls", "plain sets"]) {
        if let Some(first) = errors.first() {
            faults.push(format!("{title}: {} {calls} failed, the first with: {first}", errors.len()));
        }
    }
    let [[rate, least_share], [sets, _]] = results?;
    Ok(Measured { rate, least_share, sets })
}

/// Warms `work` up. Returns its turn, which yields the calls per second and the least share of a store.
fn contestant<'a>(
    callers: &'a Callers,
    work: Work,
    effort: Effort,
    errors: &'a mut Vec<spinney::Error>,
) -> Result<shared::turns::Turn<'a, 2>> {
    let mut last_rate = 0.0;
    let mut run = move |slice| -> Result<[f64; 2]> {
        let mut tally = work(&Turn { callers, slice, last_rate })?;
        errors.append(&mut tally.errors);
        last_rate = tally.per_second();
        Ok([last_rate, tally.least_share()])
    };
    run(effort.slice / WARM_UP_DIVISOR)?;
    Ok(Box::new(move || run(effort.slice)))
}

impl Measured {
    fn add_to(&self, table: &mut Table, title: &str, (place, name): (&str, &str), callers: &Callers) {
        let row = table.add(title, Unit::PerSecond, &self.rate).baseline("sets", &self.sets);
        let threshold = THRESHOLDS.iter().find(|row| (row.0, row.1, row.2) == (place, callers.count(), name));
        if let Some(&(.., least)) = threshold
            && callers.style() == Style::Awaited
        {
            row.threshold(Threshold::AtLeast(least));
        }

        let stores = callers.stores().len();
        if stores > 1 {
            let all = self.least_share.with(&self.least_share, |_, _| 1.0);
            let title = format!("{title}, least share of {stores}");
            let row = table.add(title, Unit::Plain, &self.least_share).baseline("all", &all);
            if (name, stores) == ("one-entry", 3) {
                row.threshold(SHARE_AMONG_THREE);
            }
        }
    }
}
