//! The command line. Its words select what is measured, in any order:
//!
//! | word | selects | without such a word |
//! | --- | --- | --- |
//! | `standalone`, `members`, … | a place of [`PLACES`] | all places |
//! | `one-entry`, `tasks`, … | a row of [`ROWS`] or of [`local::ROWS`] | all rows of shared work |
//! | `local` | all of [`local::ROWS`] | |
//! | a number | so many callers | 1 and 64 |
//! | `awaited`, `blocking` | tasks of tokio, or threads | both |
//!
//! Without any word, the benchmark measures [`OVERVIEW`]. `--slice MS` sets the duration of a turn, `--rounds N` the
//! number of turns, and `--dir PATH` another disk than that of the build directory.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::callers::{STYLES, Style};
use crate::places::{PLACES, Start};
use crate::shared::harness::Effort;
use crate::{ROWS, Result, Work, local};

/// The selections of a run without words. All combinations would take over half an hour.
const OVERVIEW: [&str; 6] = [
    "64 awaited standalone members",
    "64 awaited slow-disks mirrors mixed one-entry small-settings lock tasks",
    "64 blocking standalone members one-entry table-update small-settings lock tasks",
    "8 awaited standalone members one-entry tasks",
    "1 awaited standalone members slow-disks own-entries one-entry pushes tasks",
    LOCAL,
];

const LOCAL: &str = "local";
const ROUNDS: usize = 3;
const SLICE: Duration = Duration::from_secs(1);
const OVERVIEW_SLICE: Duration = Duration::from_millis(250);

pub(crate) struct Options {
    pub(crate) selections: Vec<Selection>,
    pub(crate) effort: Effort,
    pub(crate) directory: PathBuf,
}

/// Each of the `rows` runs in each place, with each number of callers, and in each style.
#[derive(Default)]
pub(crate) struct Selection {
    pub(crate) places: Vec<(&'static str, Start)>,
    pub(crate) callers: Vec<usize>,
    pub(crate) styles: Vec<(&'static str, Style)>,
    pub(crate) rows: Vec<(&'static str, Work)>,
    pub(crate) local_rows: Vec<(&'static str, local::Row)>,
}

impl Options {
    pub(crate) fn parse(arguments: &[String]) -> Result<Self> {
        let (mut words, mut rounds, mut slice) = (Vec::new(), ROUNDS, None);
        let mut directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let mut number = || {
                let number = arguments.next().and_then(|text| positive(text));
                number.ok_or_else(|| format!("{argument} requires a number above 0"))
            };
            match argument.as_str() {
                "--bench" => {}
                "--rounds" => rounds = number()?,
                "--slice" => slice = Some(Duration::from_millis(number()? as u64)),
                "--dir" => directory = arguments.next().ok_or("--dir requires a path")?.into(),
                word => words.push(word),
            }
        }

        let (selections, default_slice) = if words.is_empty() {
            let overview = OVERVIEW.iter().map(|words| Selection::parse(words.split(' ')));
            (overview.collect::<Result<_>>()?, OVERVIEW_SLICE)
        } else {
            (vec![Selection::parse(words)?], SLICE)
        };
        Ok(Self { selections, effort: Effort { rounds, slice: slice.unwrap_or(default_slice) }, directory })
    }
}

impl Selection {
    fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let mut selection = Self::default();
        for word in words {
            if let Some(callers) = positive(word) {
                selection.callers.push(callers);
            } else if let Some(place) = find(&PLACES, word) {
                selection.places.push(place);
            } else if let Some(style) = find(&STYLES, word) {
                selection.styles.push(style);
            } else if let Some(row) = find(&ROWS, word) {
                selection.rows.push(row);
            } else if let Some(row) = find(&local::ROWS, word) {
                selection.local_rows.push(row);
            } else if word == LOCAL {
                selection.local_rows.extend(local::ROWS);
            } else {
                return Err(format!("unknown argument {word}. Use any of these:\n{}", usage()).into());
            }
        }

        fill_if_empty(&mut selection.places, &PLACES);
        fill_if_empty(&mut selection.callers, &[1, 64]);
        fill_if_empty(&mut selection.styles, &STYLES);
        if selection.local_rows.is_empty() {
            fill_if_empty(&mut selection.rows, &ROWS);
        }
        Ok(selection)
    }
}

fn usage() -> String {
    fn names<T>(list: &[(&str, T)]) -> String {
        Vec::from_iter(list.iter().map(|(name, _)| *name)).join(" ")
    }

    let lines = [
        format!("  places   {}", names(&PLACES)),
        format!("  callers  a number above 0, {}", names(&STYLES)),
        format!("  rows     {}", names(&ROWS)),
        format!("  {LOCAL}    {}", names(&local::ROWS)),
        "  options  --slice MS, --rounds N, --dir PATH".to_owned(),
    ];
    lines.join("\n")
}

fn positive(text: &str) -> Option<usize> {
    text.parse().ok().map(NonZeroUsize::get)
}

fn find<T: Copy>(list: &[(&'static str, T)], word: &str) -> Option<(&'static str, T)> {
    list.iter().copied().find(|(name, _)| *name == word)
}

fn fill_if_empty<T: Copy>(list: &mut Vec<T>, defaults: &[T]) {
    if list.is_empty() {
        list.extend(defaults);
    }
}
