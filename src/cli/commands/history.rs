//! `history` and `revert`: list the edits of a key or directory, and restore it.

use std::ffi::OsStr;
use std::io::{self, Write};

use anstyle::Style;

use super::diff::{has_lines, show_lines};
use super::export::reject_empty_key;
use crate::cli::args::{History, Revert};
use crate::cli::client::{self, ClientError, Get, RecordedChange};
use crate::cli::context::CommandContext;
use crate::cli::failure::Failure;
use crate::cli::output::{self, Format, after_change, count};
use crate::cli::secrets::Mask;
use crate::cli::terminal;
use crate::cli::verdict::{self, Undo};

/// Style of indexes and times.
const DIMMED: Style = Style::new().dimmed();

pub(crate) fn history(context: &CommandContext, history: &History) -> Result<(), Failure> {
    let cluster = context.cluster()?;
    let key = history.key.as_encoded_bytes();
    let mask = Mask::new(context, &cluster, key)?;
    let read = |edits| -> Result<_, Failure> {
        let found = match cluster.history(key, true, edits, context.deadline()) {
            // The user may have the permission to read this key, but not those below it.
            Err(error) if error.code() == Some(110) => cluster.history(key, false, edits, context.deadline()),
            found => found,
        };
        let mut found = found.map_err(|error| Failure::server(&error))?;
        hide(&mask, found.edits.iter_mut().flat_map(|edit| &mut edit.changes).chain(&mut found.changes));
        Ok(found)
    };
    let edits = if history.changes { Vec::new() } else { read(true)?.edits };
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&client::History { edits, ..read(false)? }))?;
        return Ok(out.flush()?);
    }
    for edit in edits.iter().rev() {
        write!(out, "{DIMMED}{}{DIMMED:#}", seconds(&edit.time))?;
        if let (Some(kind), Some(author)) = (&edit.author_kind, &edit.author) {
            write!(out, "  {} {}", terminal::name(kind), terminal::name(author))?;
        }
        edit.note.iter().try_for_each(|note| write!(out, "  {}", terminal::quoted(note.as_bytes())))?;
        writeln!(out)?;
        show(&mut out, &edit.changes, "  ")?;
    }
    if !edits.is_empty() {
        return Ok(out.flush()?);
    }
    // Keys with a TTL have only changes, and so have all keys of an earlier server.
    let found = read(false)?;
    show(&mut out, &found.changes, "")?;
    out.flush()?;
    if found.changes.is_empty() {
        let key = history.key.to_string_lossy();
        eprintln!("{} has not changed since index {}", terminal::name(&key), found.oldest);
    }
    Ok(())
}

pub(crate) fn revert(context: &CommandContext, revert: &Revert) -> Result<(), Failure> {
    reject_empty_key(&revert.key)?;
    let cluster = context.cluster()?;
    let mask = Mask::new(context, &cluster, revert.key.as_encoded_bytes())?;
    let reverted = cluster.revert(revert.key.as_encoded_bytes(), revert.to, context.import_deadline());
    let shown = revert.key.to_string_lossy();
    let shown = terminal::name(&shown);
    let mut reverted = reverted.map_err(|error| {
        let failure = at_index_failure(&error, &revert.key);
        if !error.is_unconfirmed() {
            return failure;
        }
        let text = format!("{}The change may have been made; `spinney history` shows it.", failure.text());
        Failure::with_code(text, failure.code())
    })?;
    hide(&mask, reverted.changes.iter_mut());
    let is_missing = || {
        let get = Get { key: revert.key.as_encoded_bytes(), ..Get::default() };
        cluster.get(&get, context.deadline()).is_err_and(|error| error.code() == Some(100))
    };
    let print = || {
        let mut out = io::BufWriter::new(anstream::stdout().lock());
        if context.format == Format::Json {
            writeln!(out, "{}", output::json(&reverted))?;
            return out.flush();
        }
        show(&mut out, &reverted.changes, "")?;
        let changes = reverted.changes.len();
        if changes == 0 && is_missing() {
            writeln!(out, "{shown} does not exist, and did not exist at index {}", revert.to)?;
        } else if changes == 0 {
            writeln!(out, "{shown} is as it was at index {} already", revert.to)?;
        } else {
            writeln!(out, "{} made; the index is {}", count(changes, "change", "changes"), reverted.index)?;
        }
        out.flush()
    };
    let key = revert.key.as_encoded_bytes();
    Ok(verdict::finish(context, &cluster, key, Undo::Automatic, || after_change(print()))?)
}

/// Converts the error of a request for the state of `key` at an earlier index. If the history does not have the index,
/// the text says how to find one that it has.
pub(super) fn at_index_failure(error: &ClientError, key: &OsStr) -> Failure {
    let failure = Failure::server(error);
    if !matches!(error.code(), Some(209 | 401)) {
        return failure;
    }
    let key = key.to_string_lossy();
    let text = format!("{}`spinney history {}` shows the indexes", failure.text(), terminal::name(&key));
    Failure::with_code(text, failure.code())
}

/// Replaces the old and new values of secrets.
fn hide<'a>(mask: &Mask, changes: impl Iterator<Item = &'a mut RecordedChange>) {
    changes
        .flat_map(|change| change.prev_node.iter_mut().chain([&mut change.node]))
        .for_each(|node| mask.node(node));
}

/// Returns a time without the fraction of a second, which is of no use to a reader.
fn seconds(time: &str) -> String {
    format!("{}Z", time.split(['.', 'Z']).next().unwrap_or_default())
}

/// Prints each change in a line after `margin`: index, time, action, key, and the new and old value.
fn show(out: &mut impl Write, changes: &[RecordedChange], margin: &str) -> io::Result<()> {
    let width = changes.last().map_or(0, |change| change.node.modified_index.to_string().len());
    for RecordedChange { action, node, prev_node, time } in changes {
        let time = time.as_ref().map_or_else(String::new, |time| format!("  {}", seconds(time)));
        write!(
            out,
            "{margin}{DIMMED}{:width$}{time}{DIMMED:#}  {action} {}",
            node.modified_index,
            terminal::name(&node.key)
        )?;
        let previous = prev_node.as_ref().filter(|previous| !previous.dir);
        let is_removal = matches!(action.as_str(), "delete" | "compareAndDelete" | "expire");
        if let Some(old) =
            previous.filter(|old| !is_removal && !node.dir && has_lines(&old.value, &node.value))
        {
            writeln!(out)?;
            show_lines(out, &old.value, &node.value)?;
            continue;
        }
        match previous.map(|previous| terminal::excerpt(previous.value.as_bytes())) {
            _ if node.dir => write!(out, "/")?,
            Some(previous) if is_removal => write!(out, ", was {previous}")?,
            previous => {
                write!(out, " = {}", terminal::excerpt(node.value.as_bytes()))?;
                previous.map_or(Ok(()), |previous| write!(out, ", was {previous}"))?;
            }
        }
        writeln!(out)?;
    }
    Ok(())
}
