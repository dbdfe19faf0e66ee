//! The command line of a benchmark, and the loop that runs its groups of rows.
//!
//! ```text
//!   cargo bench --bench store                   every group
//!   cargo bench --bench store -- get crowd      the group `get`, and all groups that start with `crowd-`
//!   cargo bench --bench store -- --quick        fewer and shorter rounds
//!   cargo bench --bench store -- --dir /mnt/d   on another disk than that of the build directory
//!   cargo bench --bench store -- --values       only Spinney's figures, in a format for programs
//! ```
//!
//! `benches/groups.txt` lists the groups, and the features that each one requires.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use super::table::Table;
use super::{Result, machine};

const GROUP_LIST: &str = include_str!("../groups.txt");

/// Runs related measurements, and adds their rows to the table.
pub(crate) type Group = fn(&Bench<'_>, &mut Table) -> Result<()>;

/// The main function of a child process. It receives the arguments that follow its flag.
pub(crate) type ChildMain = fn(&[String]) -> Result<()>;

/// The description of a benchmark program.
pub(crate) struct Suite {
    /// The groups, by their names on the command line.
    pub(crate) groups: &'static [(&'static str, Group)],
    /// The roles in which the benchmark starts copies of itself, by their flags.
    pub(crate) children: &'static [(&'static str, ChildMain)],
    pub(crate) full: Effort,
    pub(crate) quick: Effort,
}

/// How long a row is measured: the number of rounds, and the duration of each contestant's turn.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    pub(crate) rounds: usize,
    pub(crate) slice: Duration,
}

/// The parameters that a group runs with.
pub(crate) struct Bench<'a> {
    /// Name of the group.
    pub(crate) group: &'a str,
    /// Number of turns of each contestant.
    pub(crate) rounds: usize,
    /// Duration of a turn, unless the work determines it.
    pub(crate) slice: Duration,
    /// An empty directory on a disk.
    pub(crate) scratch: &'a Path,
    pub(crate) is_quick: bool,
    /// True if no baseline will be printed, so that a group can skip a slow one, such as etcd.
    pub(crate) values_only: bool,
}

impl Bench<'_> {
    /// Returns the number of rounds, at most `max`, for a group whose turns take seconds.
    pub(crate) fn slow_rounds(&self, max: usize) -> usize {
        // A comparison of two commits repeats the whole benchmark, so one round per run is enough.
        if self.is_quick && self.values_only { 1 } else { self.rounds.min(max) }
    }

    /// Returns the number of keys for the rows about the memory of a server.
    pub(crate) fn server_keys(&self) -> usize {
        if self.is_quick { 50_000 } else { 1_000_000 }
    }
}

#[derive(Default)]
struct Options {
    is_quick: bool,
    values_only: bool,
    directory: PathBuf,
    filters: Vec<String>,
}

impl Suite {
    /// Runs the benchmark. A short row does not make it fail, because a busy machine can cause one.
    pub(crate) fn main(&self) -> ExitCode {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        match self.run(&arguments) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        }
    }

    fn run(&self, arguments: &[String]) -> Result<()> {
        if let [first, rest @ ..] = arguments
            && let Some((_, child_main)) = self.children.iter().find(|(flag, _)| flag == first)
        {
            return child_main(rest);
        }

        for (name, _) in self.groups {
            if !GROUP_LIST.lines().any(|line| line.split(' ').next() == Some(name)) {
                return Err(format!("add the group {name} to benches/groups.txt").into());
            }
        }

        // Only `cargo bench` passes `--bench`. `cargo test --all-targets` starts this program too.
        if arguments.iter().all(|argument| argument != "--bench") {
            println!("nothing is measured except by `cargo bench`");
            return Ok(());
        }
        self.measure(&self.parse(arguments)?)
    }

    fn parse(&self, arguments: &[String]) -> Result<Options> {
        let names: Vec<&str> = self.groups.iter().map(|(name, _)| *name).collect();
        let mut options = Options { directory: env!("CARGO_TARGET_TMPDIR").into(), ..Options::default() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--bench" => {}
                "--quick" => options.is_quick = true,
                "--values" => options.values_only = true,
                "--dir" => options.directory = arguments.next().ok_or("--dir requires a path")?.into(),
                flag if flag.starts_with('-') => {
                    return Err(format!("unknown option {flag}: use --quick, --dir PATH or --values").into());
                }
                filter if names.iter().any(|name| selects(filter, name)) => {
                    options.filters.push(filter.to_owned())
                }
                other => {
                    let names = names.join(", ");
                    let hint = "benches/groups.txt lists the features that other groups require";
                    return Err(
                        format!("no group is called {other}. This build contains: {names}\n{hint}").into()
                    );
                }
            }
        }
        Ok(options)
    }

    /// Runs the selected groups, each in its own directory, and prints the table.
    fn measure(&self, options: &Options) -> Result<()> {
        let Options { is_quick, values_only, .. } = *options;
        let Effort { rounds, slice } = if is_quick { self.quick } else { self.full };
        let mut table = Table::default();
        let mut failures = Vec::new();
        for (name, group) in self.groups {
            if !options.filters.is_empty() && !options.filters.iter().any(|filter| selects(filter, name)) {
                continue;
            }
            if !values_only {
                eprintln!("measuring {name}");
            }
            let scratch = machine::scratch(&options.directory)?;
            let bench = Bench { group: name, rounds, slice, scratch: scratch.path(), is_quick, values_only };
            // Go on after a failure, so that it does not cost the results of the other groups.
            if let Err(error) = group(&bench, &mut table) {
                failures.push(format!("{name} failed: {error}"));
            }
        }

        if values_only {
            table.print_values();
        } else {
            print!("{table}");
        }
        if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
    }
}

/// Whether `filter` is the name of `group`, or the part of that name before a hyphen.
fn selects(filter: &str, group: &str) -> bool {
    group.strip_prefix(filter).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}
