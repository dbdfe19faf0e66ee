//! `diff`: shows how a key or directory has changed between two indexes of the store's history.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use anstyle::AnsiColor;

use super::history::at_index_failure;
use crate::cli::args::Diff;
use crate::cli::client::{Get, ResponseNode};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::secrets::Mask;
use crate::cli::terminal;
use crate::settings::REDACTED;

/// A node without children, which is the unit that `diff` compares.
#[derive(PartialEq)]
enum DiffLeaf {
    Value(String),
    EmptyDirectory,
}

pub(crate) fn run(context: &CommandContext, diff: &Diff) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = diff.key.as_encoded_bytes();
    let state = |at: Option<u64>| {
        let get = |recursive| Get { key, recursive, hidden: true, quorum: true, at, ..Get::default() };
        let read = |recursive| cluster.get(&get(recursive), context.deadline());
        // Read recursively only if the key is a directory. A recursive read requires permission for the keys
        // below it, and the user may be allowed to read only the key itself.
        match read(false).and_then(|answer| if answer.node.dir { read(true) } else { Ok(answer) }) {
            Ok(answer) => Ok(flatten(answer.node)),
            // "Key not found" and "Not a directory" both mean that the key did not exist at that index.
            Err(error) if matches!(error.code(), Some(100 | 104)) => Ok(BTreeMap::new()),
            Err(error) => Err(at_index_failure(&error, &diff.key)),
        }
    };
    let old = state(Some(diff.from))?;
    let new = state(diff.to)?;

    let mask = Mask::new(context, &cluster, key)?;
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let old = old.get(key);
        let new = new.get(key);
        if old == new {
            continue;
        }

        let name = terminal::name(key);
        if let (Some(DiffLeaf::Value(old)), Some(DiffLeaf::Value(new))) = (old, new)
            && has_lines(old, new)
            && !mask.hides(key)
        {
            writeln!(out, "~ {name}")?;
            show_lines(&mut out, old, new)?;
            continue;
        }

        for (sign, value) in [('-', old), ('+', new)] {
            let rest = match value {
                Some(DiffLeaf::Value(_)) if mask.hides(key) => format!(" = {REDACTED}"),
                Some(DiffLeaf::Value(value)) => format!(" = {}", terminal::quoted(value.as_bytes())),
                Some(DiffLeaf::EmptyDirectory) => "/".to_owned(),
                None => continue,
            };
            signed_line(&mut out, sign, &format!("{name}{rest}"))?;
        }
    }
    Ok(out.flush()?)
}

/// Returns the values and empty directories at and below `root`, by key. Those with a TTL are left out.
fn flatten(root: ResponseNode) -> BTreeMap<String, DiffLeaf> {
    let mut values = BTreeMap::new();
    let mut stack = vec![root];
    while let Some(mut node) = stack.pop() {
        if node.nodes.is_empty() && node.expiration.is_none() && !node.key.is_empty() {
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

/// Prints a simple diff of two multi-line values. It omits the lines that they share at the start and at the
/// end, and shows the rest as removed and added.
pub(super) fn show_lines(out: &mut impl Write, old: &str, new: &str) -> io::Result<()> {
    let mut old: Vec<_> = old.split('\n').collect();
    let mut new: Vec<_> = new.split('\n').collect();
    while !old.is_empty() && old.last() == new.last() {
        old.pop();
        new.pop();
    }
    let equal = old.iter().zip(&new).take_while(|(old, new)| old == new).count();

    for (sign, lines) in [('-', old), ('+', new)] {
        for (number, line) in (1..).zip(lines).skip(equal) {
            write!(out, "    ")?;
            signed_line(out, sign, &format!("{number}: {}", terminal::lines(line)))?;
        }
    }
    Ok(())
}

fn signed_line(out: &mut impl Write, sign: char, text: &str) -> io::Result<()> {
    let style = if sign == '-' { AnsiColor::Red } else { AnsiColor::Green }.on_default();
    writeln!(out, "{style}{sign} {text}{style:#}")
}
