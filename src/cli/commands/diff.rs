//! `diff`: shows how a key or directory has changed between two indexes of the store's history.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::time::Duration;

use anstyle::AnsiColor;
use similar::{ChangeTag, TextDiff};

use super::history::at_index_failure;
use crate::cli::args::Diff;
use crate::cli::client::{GetRequest, NodeRole, ResponseNode};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::secrets::SecretMask;
use crate::cli::terminal;
use crate::typed::secret::REDACTED;

/// Number of unchanged lines that are shown before and after a change, as in `diff -u`.
const CONTEXT_LINES: usize = 3;

/// Maximum time to search for the lines that two values share. Large values that differ almost everywhere would
/// take minutes. After this time, the parts that are left are shown as removed and added.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

/// A node without children, which is the unit that `diff` compares.
#[derive(PartialEq)]
enum DiffLeaf {
    Value(String),
    EmptyDirectory,
}

pub(crate) fn run(context: &CommandContext, diff: &Diff) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = diff.key.as_encoded_bytes();
    let mut secrets = BTreeSet::new();
    let mut state = |at: Option<u64>| {
        let get = |recursive| GetRequest {
            key,
            recursive,
            hidden: true,
            quorum: true,
            at,
            ..GetRequest::default()
        };
        let read = |recursive| cluster.get(&get(recursive), context.deadline());
        // Read recursively only if the key is a directory. A recursive read requires permission for the keys
        // below it, and the user may be allowed to read only the key itself.
        match read(false).and_then(|response| if response.node.dir { read(true) } else { Ok(response) }) {
            Ok(response) => Ok(flatten(response.node, &mut secrets)),
            // "Key not found" and "Not a directory" both mean that the key did not exist at that index.
            Err(error) if matches!(error.code(), Some(100 | 104)) => Ok(BTreeMap::new()),
            Err(error) => Err(at_index_failure(&error, &diff.key)),
        }
    };
    let old = state(Some(diff.from))?;
    let new = state(diff.to)?;

    let mask = SecretMask::new(context, &cluster, key);
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let old = old.get(key);
        let new = new.get(key);
        if old == new {
            continue;
        }

        let name = terminal::name(key);
        let is_hidden = mask.hides(key, secrets.contains(key));
        if let (Some(DiffLeaf::Value(old)), Some(DiffLeaf::Value(new))) = (old, new)
            && has_lines(old, new)
            && !is_hidden
        {
            writeln!(out, "~ {name}")?;
            show_lines(&mut out, old, new)?;
            continue;
        }

        for (sign, value) in [('-', old), ('+', new)] {
            let rest = match value {
                Some(DiffLeaf::Value(_)) if is_hidden => format!(" = {REDACTED}"),
                Some(DiffLeaf::Value(value)) => format!(" = {}", terminal::quoted(value.as_bytes())),
                Some(DiffLeaf::EmptyDirectory) => "/".to_owned(),
                None => continue,
            };
            signed_line(&mut out, sign, &format!("{name}{rest}"))?;
        }
    }
    Ok(out.flush()?)
}

/// Returns the values and empty directories at and below `root`, by key, without those that a process keeps alive.
/// Adds the keys of the values that were written as secrets to `secrets`.
fn flatten(root: ResponseNode, secrets: &mut BTreeSet<String>) -> BTreeMap<String, DiffLeaf> {
    let mut values = BTreeMap::new();
    let mut stack = vec![root];
    while let Some(mut node) = stack.pop() {
        if node.is_secret {
            secrets.insert(node.key.clone());
        }
        if node.nodes.is_empty() && node.role != Some(NodeRole::KeptAlive) && !node.key.is_empty() {
            let leaf = if node.dir { DiffLeaf::EmptyDirectory } else { DiffLeaf::Value(node.value) };
            values.insert(node.key, leaf);
        }
        stack.append(&mut node.nodes);
    }
    values
}

/// Returns whether either value spans several lines, so that the two are better compared line by line.
pub(super) fn has_lines(old: &str, new: &str) -> bool {
    old.trim_end().contains('\n') || new.trim_end().contains('\n')
}

/// Prints the lines in which two values differ, and a few unchanged lines around them. A removed line has its
/// number in `old`, and each other line its number in `new`.
pub(super) fn show_lines(out: &mut impl Write, old: &str, new: &str) -> io::Result<()> {
    // A final line break is shown, as an empty line, only if one of the values lacks it.
    let (old, new) = old.strip_suffix('\n').zip(new.strip_suffix('\n')).unwrap_or((old, new));
    let old: Vec<_> = old.split('\n').collect();
    let new: Vec<_> = new.split('\n').collect();
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_slices(&old, &new);

    for (position, hunk) in diff.grouped_ops(CONTEXT_LINES).iter().enumerate() {
        if position > 0 {
            writeln!(out, "      ...")?;
        }
        for change in hunk.iter().flat_map(|operation| diff.iter_changes(operation)) {
            let index = change.new_index().or(change.old_index()).expect("a line is in one of the values");
            let text = format!("{}: {}", index + 1, terminal::lines(change.value()));
            write!(out, "    ")?;
            match change.tag() {
                ChangeTag::Equal => writeln!(out, "  {text}")?,
                ChangeTag::Delete => signed_line(out, '-', &text)?,
                ChangeTag::Insert => signed_line(out, '+', &text)?,
            }
        }
    }
    Ok(())
}

fn signed_line(out: &mut impl Write, sign: char, text: &str) -> io::Result<()> {
    let style = if sign == '-' { AnsiColor::Red } else { AnsiColor::Green }.on_default();
    writeln!(out, "{style}{sign} {text}{style:#}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(old: &str, new: &str) -> String {
        let mut shown = Vec::new();
        show_lines(&mut anstream::StripStream::new(&mut shown), old, new).unwrap();
        String::from_utf8(shown).unwrap()
    }

    /// Checks that each line of the diff has the right number, and that the diff turns `old` into `new`.
    fn check(old: &[String], new: &[String]) {
        let shown = shown(&old.join("\n"), &new.join("\n"));
        let mut old_kept: BTreeMap<usize, _> = (1..).zip(old).collect();
        let mut new_kept: BTreeMap<usize, _> = (1..).zip(new).collect();
        for line in shown.lines().filter(|line| line.trim() != "...") {
            let (number, text) = line[6..].split_once(": ").unwrap();
            let number = number.parse().unwrap();
            let found = match &line[4..5] {
                "-" => old_kept.remove(&number),
                "+" => new_kept.remove(&number),
                _ => new_kept.get(&number).copied(),
            };
            assert_eq!(found.map(String::as_str), Some(text), "{line}");
        }
        assert!(old_kept.values().eq(new_kept.values()));
    }

    #[test]
    fn distant_changes_are_shown_without_the_lines_between_them() {
        let old: String = (1..=100).map(|number| format!("line {number}\n")).collect();
        let new = old.replace("line 2\n", "").replace("line 99\n", "changed\n");
        let expected = [
            "      1: line 1",
            "    - 2: line 2",
            "      2: line 3",
            "      3: line 4",
            "      4: line 5",
            "      ...",
            "      95: line 96",
            "      96: line 97",
            "      97: line 98",
            "    - 99: line 99",
            "    + 98: changed",
            "      99: line 100",
        ];
        assert_eq!(shown(&old, &new).lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_final_line_break_is_shown_only_if_it_has_changed() {
        assert_eq!(shown("a\nb", "a\nb\n"), "      1: a\n      2: b\n    + 3: \n");
        assert_eq!(shown("a\nb\n", "a\nb\n"), "");
    }

    proptest! {
        #[test]
        fn a_diff_turns_the_old_value_into_the_new(
            old in prop::collection::vec("[abc]", 1..30),
            new in prop::collection::vec("[abc]", 1..30),
        ) {
            check(&old, &new);
        }
    }

    /// A complete search would take billions of steps.
    #[test]
    #[ignore = "long"]
    fn huge_values_that_differ_everywhere_get_a_correct_diff() {
        let old: Vec<_> = (0..150_000).map(|number| number.to_string()).collect();
        let new: Vec<_> = old.iter().rev().cloned().collect();
        check(&old, &new);
    }
}
