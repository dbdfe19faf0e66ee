//! Runs two builds of the benchmarks alternately, and prints the rows that have moved. The script `benches/compare`
//! makes the builds, and starts this program.
//!
//! Each run is a new process that measures one group. A group is repeated until [`decision`] has decided all its rows,
//! so a row that looks suspicious is measured more often than the others.
//!
//! The comparison uses Spinney's own values, and not their ratios to the baselines. Many baselines are Spinney too,
//! such as the member of a mirror, and a change that slows down both would not show in their ratio.

mod decision;
#[allow(dead_code, reason = "only `Series` is used")]
#[path = "../shared/turns.rs"]
mod turns;
#[path = "../shared/unit.rs"]
mod unit;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};

use decision::{Movement, Ratios};
use turns::Series;
use unit::Unit;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The unit and the value of each row in one run, by the row's title.
type RunValues = BTreeMap<String, (Unit, f64)>;

#[derive(Default)]
struct Options {
    is_full: bool,
    prints_all: bool,
    max_pairs: usize,
    groups: Vec<GroupPrograms>,
}

/// A group of rows, and the paths of the two programs that measure it.
struct GroupPrograms {
    name: String,
    earlier: String,
    current: String,
}

/// The measurements of one row in both builds.
struct ComparedRow {
    unit: Unit,
    /// The earlier and the current value in each pair of runs.
    pairs: Vec<[f64; 2]>,
    ratios: Ratios,
}

/// Why a group could not be compared.
enum GroupError {
    /// The earlier build has failed. That is expected if the group measures something that was added later.
    Earlier(String),
    Current(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RowVerdict {
    Worse,
    Better,
    Unchanged,
    TooNoisy,
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    // `cargo bench` and `cargo test --all-targets` start this program too.
    if arguments.next().as_deref() != Some("--compare") {
        println!("nothing is compared except by benches/compare");
        return ExitCode::SUCCESS;
    }
    parse(arguments).and_then(|options| compare(&options)).unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options::default();
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{flag} lacks a value"));
        match flag.as_str() {
            "--full" => options.is_full = true,
            "--all" => options.prints_all = true,
            "--max-pairs" => options.max_pairs = value()?.parse()?,
            "--group" => {
                options.groups.push(GroupPrograms { name: value()?, earlier: value()?, current: value()? })
            }
            _ => return Err(format!("unknown option {flag}").into()),
        }
    }
    Ok(options)
}

/// Compares all groups, and prints the rows of each as soon as it has finished.
fn compare(options: &Options) -> Result<ExitCode> {
    let mut verdicts = Vec::new();
    let mut has_failed = false;
    for group in &options.groups {
        let name = &group.name;
        eprintln!("comparing {name}");
        match measure(group, options) {
            Ok(rows) if rows.is_empty() => {
                println!("not compared  {name}: it measures nothing on this machine")
            }
            Ok(rows) => {
                for (title, row) in rows {
                    if options.prints_all || row.verdict() != RowVerdict::Unchanged {
                        row.print(name, &title);
                    }
                    verdicts.push(row.verdict());
                }
            }
            Err(GroupError::Earlier(error)) => {
                println!("not compared  {name}: with the earlier commit, {error}")
            }
            Err(GroupError::Current(error)) => {
                println!("not compared  {name}: in the working tree, {error}");
                has_failed = true;
            }
        }
    }

    let count = |wanted| verdicts.iter().filter(|&&verdict| verdict == wanted).count();
    println!(
        "rows: {} worse, {} better, {} unchanged, {} too noisy to compare",
        count(RowVerdict::Worse),
        count(RowVerdict::Better),
        count(RowVerdict::Unchanged),
        count(RowVerdict::TooNoisy),
    );
    if count(RowVerdict::TooNoisy) > 0 {
        println!("to decide the noisy rows, run their groups again with --full or a higher --max-pairs");
    }
    if has_failed {
        return Err("a group has failed in the working tree".into());
    }
    if verdicts.is_empty() {
        return Err("no row could be compared".into());
    }
    Ok(if count(RowVerdict::Worse) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a group with both builds, until all its rows are decided or the pairs are used up. Returns the rows by title.
fn measure(
    group: &GroupPrograms,
    options: &Options,
) -> std::result::Result<BTreeMap<String, ComparedRow>, GroupError> {
    let run = |program| run(program, &group.name, options.is_full).map_err(|error| error.to_string());
    let mut rows = BTreeMap::new();
    for pair in 0..options.max_pairs {
        // Alternate which build goes first, because a run can leave work behind, such as dirty pages.
        let (earlier, current);
        if pair % 2 == 0 {
            current = run(&group.current).map_err(GroupError::Current)?;
            earlier = run(&group.earlier).map_err(GroupError::Earlier)?;
        } else {
            earlier = run(&group.earlier).map_err(GroupError::Earlier)?;
            current = run(&group.current).map_err(GroupError::Current)?;
        }

        for (title, (unit, value)) in current {
            let Some(&(_, earlier_value)) = earlier.get(&title) else {
                return Err(GroupError::Earlier(format!("the row {title:?} is missing")));
            };
            let row = rows.entry(title).or_insert_with(|| ComparedRow::new(unit));
            // A decision is final. Each further test of the row would be another chance of a false alarm.
            if !row.is_decided() {
                row.pairs.push([earlier_value, value]);
                row.ratios.add(earlier_value, value);
            }
        }
        if rows.values().all(ComparedRow::is_decided) {
            break;
        }
    }
    Ok(rows)
}

/// Runs one group of a benchmark program once.
fn run(program: &str, group: &str, is_full: bool) -> Result<RunValues> {
    let mut command = Command::new(program);
    command.args(["--bench", "--values", group]);
    if !is_full {
        command.arg("--quick");
    }
    let output = command.output()?;
    if !output.status.success() {
        let log = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{} ({})", log.trim(), output.status).into());
    }

    let mut values = RunValues::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let [title, unit, value] = line.split('\t').collect::<Vec<_>>()[..] else {
            return Err(format!("the line {line:?} is not a row").into());
        };
        let unit = Unit::from_name(unit).ok_or_else(|| format!("the unit {unit} is unknown"))?;
        let value: f64 = value.parse()?;
        if !value.is_finite() {
            return Err(format!("the row {title:?} has the value {value}").into());
        }
        values.insert(title.to_owned(), (unit, value));
    }
    Ok(values)
}

impl ComparedRow {
    fn new(unit: Unit) -> Self {
        Self { unit, pairs: Vec::new(), ratios: Ratios::default() }
    }

    fn is_decided(&self) -> bool {
        self.ratios.is_settled()
    }

    fn verdict(&self) -> RowVerdict {
        // All other units measure a cost.
        let higher_is_better = self.unit == Unit::PerSecond;
        match self.ratios.movement() {
            Movement::Unchanged => RowVerdict::Unchanged,
            Movement::Undecided => RowVerdict::TooNoisy,
            Movement::Higher if higher_is_better => RowVerdict::Better,
            Movement::Lower if !higher_is_better => RowVerdict::Better,
            Movement::Higher | Movement::Lower => RowVerdict::Worse,
        }
    }

    fn print(&self, group: &str, title: &str) {
        let verdict = match self.verdict() {
            RowVerdict::Worse => "WORSE",
            RowVerdict::Better => "better",
            RowVerdict::Unchanged => "unchanged",
            RowVerdict::TooNoisy => "too noisy",
        };
        let median = |side: usize| Series::of(self.pairs.iter().map(|pair| pair[side])).median();
        let earlier = self.unit.show(median(0));
        let current = self.unit.show(median(1));
        let ratio = self.ratios.typical();
        let pairs = self.pairs.len();
        println!(
            "{verdict:<14}{group}: {title}: ratio {ratio:.2} in {pairs} pairs (was {earlier}, now {current})"
        );
    }
}
