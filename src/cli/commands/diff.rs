//! `diff`: compares two states of a key or directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use anstyle::AnsiColor;

use super::history::at_index_failure;
use crate::cli::args::Diff;
use crate::cli::client::{Get, Node};
use crate::cli::context::CommandContext;
use crate::cli::failure::Failure;
use crate::cli::secrets::Mask;
use crate::cli::terminal;
use crate::settings::REDACTED;

pub(crate) fn run(context: &CommandContext, diff: &Diff) -> Result<(), Failure> {
    let (cluster, key) = (context.cluster()?, diff.key.as_encoded_bytes());
    let state = |at: Option<u64>| {
        let get = |recursive| Get { key, recursive, hidden: true, quorum: true, at, ..Get::default() };
        let read = |recursive| cluster.get(&get(recursive), context.deadline());
        // The user may have the permission to read this key, but not those below it.
        match read(false).and_then(|answer| if answer.node.dir { read(true) } else { Ok(answer) }) {
            Ok(answer) => Ok(flatten(answer.node)),
            Err(error) if matches!(error.code(), Some(100 | 104)) => Ok(BTreeMap::new()),
            Err(error) => Err(at_index_failure(&error, &diff.key)),
        }
    };
    let (old, new) = (state(Some(diff.from))?, state(diff.to)?);
    let mask = Mask::new(context, &cluster, key)?;
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let (old, new) = (old.get(key), new.get(key));
        if old == new {
            continue;
        }
        let name = terminal::name(key);
        if let (Some(Some(old)), Some(Some(new))) = (old, new)
            && has_lines(old, new)
            && !mask.hides(key)
        {
            writeln!(out, "~ {name}")?;
            show_lines(&mut out, old, new)?;
            continue;
        }
        for (sign, value) in [('-', old), ('+', new)] {
            let rest = match value {
                Some(Some(_)) if mask.hides(key) => format!(" = {REDACTED}"),
                Some(Some(value)) => format!(" = {}", terminal::quoted(value.as_bytes())),
                Some(None) => "/".to_owned(),
                None => continue,
            };
            signed_line(&mut out, sign, &format!("{name}{rest}"))?;
        }
    }
    Ok(out.flush()?)
}

/// Returns the value of each file without a TTL by its key, and `None` for each empty directory.
fn flatten(root: Node) -> BTreeMap<String, Option<String>> {
    let (mut values, mut stack) = (BTreeMap::new(), vec![root]);
    while let Some(mut node) = stack.pop() {
        if node.nodes.is_empty() && node.expiration.is_none() && !node.key.is_empty() {
            values.insert(node.key, (!node.dir).then_some(node.value));
        }
        stack.append(&mut node.nodes);
    }
    values
}

/// Whether two values are better compared line by line.
pub(super) fn has_lines(old: &str, new: &str) -> bool {
    old.trim_end().contains('\n') || new.trim_end().contains('\n')
}

/// Prints the lines of both values from their first difference to their last.
pub(super) fn show_lines(out: &mut impl Write, old: &str, new: &str) -> io::Result<()> {
    let (mut old, mut new): (Vec<_>, Vec<_>) = (old.split('\n').collect(), new.split('\n').collect());
    while !old.is_empty() && old.last() == new.last() {
        _ = (old.pop(), new.pop());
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
