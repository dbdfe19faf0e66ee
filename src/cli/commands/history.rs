//! `history` lists the edits of a key or directory, `undo` undoes one of them, and `revert` restores an earlier state.
//!
//! A *change* affects one key. An *edit* is a group of changes that were made together, with their time,
//! author and note.

use std::ffi::OsStr;
use std::io::{self, Write};

use anstyle::Style;

use super::diff::{has_lines, show_lines};
use super::export::reject_empty_key;
use crate::cli::args::{self, History, Revert};
use crate::cli::client::{
    ClientError, ClusterClient, ErrorBody, GetRequest, HistoryResponse, RecordedChange, ResponseNode,
    RevertResponse,
};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, SEE_HISTORY, exit};
use crate::cli::output::{self, Format, after_change, before_change, count};
use crate::cli::secrets::SecretMask;
use crate::cli::terminal;
use crate::cli::verdict::{self, Undo};

/// Style of indexes and times.
const DIMMED: Style = Style::new().dimmed();

pub(crate) fn history(context: &CommandContext, history: &History) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = history.key.as_encoded_bytes();
    let mask = SecretMask::new(context, &cluster, key);
    let read = |edits| -> Result<_, CommandFailure> {
        let found = match cluster.history(key, true, edits, context.deadline()) {
            // Code 110 means that permission was denied. The user may be allowed to read the key itself but
            // not the keys below it, so retry without recursion.
            Err(error) if error.code() == Some(110) => cluster.history(key, false, edits, context.deadline()),
            found => found,
        };
        let mut found = found.map_err(|error| CommandFailure::server(&error))?;
        redact_secrets(
            &mask,
            found.edits.iter_mut().flat_map(|edit| &mut edit.changes).chain(&mut found.changes),
        );
        Ok(found)
    };

    let edits = if history.changes { Vec::new() } else { read(true)?.edits };
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&HistoryResponse { edits, ..read(false)? }))?;
        return Ok(out.flush()?);
    }

    for edit in edits.iter().rev() {
        write!(out, "{DIMMED}{}{DIMMED:#}", seconds(&edit.time))?;
        if let (Some(kind), Some(author)) = (&edit.author_kind, &edit.author) {
            write!(out, "  {} {}", terminal::name(kind), terminal::name(author))?;
        }
        if let Some(note) = &edit.note {
            write!(out, "  {}", terminal::quoted(note.as_bytes()))?;
        }
        writeln!(out)?;
        show(&mut out, &edit.changes, "  ", false)?;
    }
    if !edits.is_empty() {
        return Ok(out.flush()?);
    }

    // There are no edits to show, so fall back to the list of recent changes. No edits are recorded for keys
    // that a process keeps alive.
    let found = read(false)?;
    show(&mut out, &found.changes, "", false)?;
    out.flush()?;
    if found.changes.is_empty() {
        let key = history.key.to_string_lossy();
        eprintln!("{} has not changed since index {}", terminal::name(&key), found.oldest);
    }
    Ok(())
}

pub(crate) fn revert(context: &CommandContext, revert: &Revert) -> Result<(), CommandFailure> {
    reject_empty_key(&revert.key)?;
    let cluster = context.cluster()?;
    let key = revert.key.as_encoded_bytes();
    let mask = SecretMask::new(context, &cluster, key);

    let reverted = cluster.revert(key, revert.to, revert.dry_run, context.import_deadline());
    let mut reverted = reverted.map_err(|error| {
        let failure = at_index_failure(&error, &revert.key);
        if revert.dry_run { failure } else { failure.with_outcome(&cluster, SEE_HISTORY) }
    })?;
    redact_secrets(&mask, reverted.changes.iter_mut());

    let shown = revert.key.to_string_lossy();
    let shown = terminal::name(&shown);
    let unchanged = || {
        let found = cluster.get(&GetRequest { key, ..GetRequest::default() }, context.deadline());
        if found.is_err_and(|error| error.code() == Some(100)) {
            format!("{shown} does not exist, and did not exist at index {}", revert.to)
        } else if !reverted.queues_left_alone.is_empty() {
            format!("the other keys of {shown} are as they were at index {} already", revert.to)
        } else {
            format!("{shown} is as it was at index {} already", revert.to)
        }
    };
    if revert.dry_run {
        before_change(show_reverted(context, &cluster, &reverted, Changes::Planned, unchanged))?;
        let has_changes = !reverted.changes.is_empty();
        return if has_changes { Err(CommandFailure::silent(exit::BAD_ARGUMENTS)) } else { Ok(()) };
    }
    let print = || after_change(show_reverted(context, &cluster, &reverted, Changes::Made, unchanged));
    Ok(verdict::finish(context, &cluster, key, Undo::Automatic, print)?)
}

pub(crate) fn undo(context: &CommandContext, undo: &args::Undo) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let undone = cluster.undo(undo.index, context.import_deadline());
    let mut undone = undone
        .map_err(|error| undo_failure(context, undo.index, &error).with_outcome(&cluster, SEE_HISTORY))?;

    // Ask about the closest key that covers the changes, because the user may not be allowed to read more.
    let key = common_key(&undone.changes);
    redact_secrets(&SecretMask::new(context, &cluster, key.as_bytes()), undone.changes.iter_mut());

    let unchanged = || format!("the edit {} has left nothing to undo", undo.index);
    let print = || after_change(show_reverted(context, &cluster, &undone, Changes::Made, unchanged));
    Ok(verdict::finish(context, &cluster, key.as_bytes(), Undo::Automatic, print)?)
}

/// Converts the error of an undo of the edit `index`. For a conflict, it adds how to proceed.
fn undo_failure(context: &CommandContext, index: u64, error: &ClientError) -> CommandFailure {
    let failure = CommandFailure::server(error);

    // Code 101 is etcd's "Compare failed". For an undo, its cause is the key.
    let ClientError::Refused(ErrorBody { code: 101, cause: key, .. }) = error else { return failure };
    let flags: String = context.connection_flags().iter().map(|flag| format!(" {flag}")).collect();
    let word = terminal::shell_word(key.as_bytes());
    CommandFailure::with_code(
        format_args!(
            "{}nothing was undone, because {} is no longer as the edit {index} left it\n\
             to see its later edits, which you can undo first: spinney{flags} history {word}\n\
             to discard them, and restore an earlier state: spinney{flags} revert {word} --to INDEX",
            failure.text(),
            terminal::name(key)
        ),
        failure.code(),
    )
}

/// Returns the key of the only change, or else the closest directory above all `changes`, with a final slash.
fn common_key(changes: &[RecordedChange]) -> String {
    let mut common = changes.first().map_or("/", |change| &change.node.key);
    for change in changes.iter().skip(1) {
        while !(common.ends_with('/') && change.node.key.starts_with(common)) {
            let Some(slash) = common.trim_end_matches('/').rfind('/') else { break };
            common = &common[..=slash];
        }
    }
    common.to_owned()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Changes {
    Made,
    /// By a dry run.
    Planned,
}

/// Prints the changes of a revert or an undo, or the line of `unchanged` if there are none.
fn show_reverted(
    context: &CommandContext,
    cluster: &ClusterClient,
    reverted: &RevertResponse,
    state: Changes,
    unchanged: impl FnOnce() -> String,
) -> io::Result<()> {
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(reverted))?;
        return out.flush();
    }

    show(&mut out, &reverted.changes, "", true)?;
    for change in reverted.changes.iter().filter(|change| change.action == "delete" && change.node.dir) {
        let get = GetRequest {
            key: change.node.key.as_bytes(),
            recursive: true,
            at: (state == Changes::Made).then(|| change.node.modified_index - 1),
            ..GetRequest::default()
        };
        // The count is only a detail, so it is not an error if it is not available.
        if let Ok(deleted) = cluster.get(&get, context.deadline()) {
            let keys = count(count_values(&deleted.node), "key", "keys");
            writeln!(out, "{keys} deleted with {}/", terminal::name(&change.node.key))?;
        }
    }
    for queue in &reverted.queues_left_alone {
        let queue = terminal::name(queue);
        writeln!(
            out,
            "left the queue {queue} alone: to bring back its earlier tasks, revert {queue} itself"
        )?;
    }
    let changes = count(reverted.changes.len(), "change", "changes");
    match state {
        _ if reverted.changes.is_empty() => writeln!(out, "{}", unchanged())?,
        Changes::Made => writeln!(out, "{changes} made; the index is {}", reverted.index)?,
        Changes::Planned => writeln!(out, "{changes} would be made")?,
    }
    out.flush()
}

fn count_values(node: &ResponseNode) -> usize {
    if node.dir { node.nodes.iter().map(count_values).sum() } else { 1 }
}

/// Builds the error message for a request that read `key` at an earlier index. If that index is not in the
/// server's history, the message explains how to list the available indexes.
pub(super) fn at_index_failure(error: &ClientError, key: &OsStr) -> CommandFailure {
    let failure = CommandFailure::server(error);

    // These codes are etcd's "Invalid field" and "The event in requested index is outdated and cleared".
    if !matches!(error.code(), Some(209 | 401)) {
        return failure;
    }
    let key = key.to_string_lossy();
    let text = format!("{}`spinney history {}` shows the indexes", failure.text(), terminal::name(&key));
    CommandFailure::with_code(text, failure.code())
}

/// Redacts the old and new values in `changes` for the keys that are secrets.
fn redact_secrets<'a>(mask: &SecretMask, changes: impl Iterator<Item = &'a mut RecordedChange>) {
    for change in changes {
        if let Some(previous) = &mut change.prev_node {
            mask.redact(previous);
        }
        mask.redact(&mut change.node);
    }
}

/// Shortens a UTC timestamp to whole seconds for display.
fn seconds(time: &str) -> String {
    format!("{}Z", time.split(['.', 'Z']).next().unwrap_or_default())
}

/// Prints one line per change, indented by `margin`, with the index, time, action, key, and the new and old
/// value. Multi-line values are shown as a diff.
fn show(out: &mut impl Write, changes: &[RecordedChange], margin: &str, shows_ttls: bool) -> io::Result<()> {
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
        if let Some(old) = previous
            && !is_removal
            && !node.dir
            && has_lines(&old.value, &node.value)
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
                if let Some(previous) = previous {
                    write!(out, ", was {previous}")?;
                }
            }
        }
        if shows_ttls && let Some(seconds) = node.seconds_left() {
            write!(out, "  ({seconds} s left)")?;
        }
        writeln!(out)?;
    }
    Ok(())
}
