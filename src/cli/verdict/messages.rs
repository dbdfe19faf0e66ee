//! The messages that tell a user whether the replicas of an application have applied an edit of their
//! settings.
//!
//! Keys and reasons come from other processes, so they are escaped before they reach a terminal.

use crate::cli::client::{ClientError, ErrorBody, whole_directory};
use crate::cli::terminal::{self, name, shell_word};
use crate::engine::KeyRefusal;
use crate::settings::Verdict;

/// The last line of a command whose edit stays, although replicas refuse it or have not checked it.
pub(super) const NOT_ACCEPTED: &str =
    "Error:  the edit is stored, but has failed verification; use --no-verify if that is intended";

/// Returns the success message if all replicas have applied the edit, and `None` otherwise.
pub(super) fn success(verdict: &Verdict) -> Option<String> {
    if verdict.applied == 0 || verdict.applied < total(verdict) {
        return None;
    }
    // If a later edit or an environment variable overrides the edit, the replicas may not be using the
    // written value, although they have accepted the settings.
    if verdict.is_superseded || !verdict.overridden.is_empty() {
        return None;
    }
    Some(format!("{}: applied by {}", name(&verdict.directory), out_of_total(verdict.applied, verdict)))
}

/// Returns a warning for each reason why the edit may not have its intended effect.
pub(super) fn warnings(verdict: &Verdict) -> Vec<String> {
    let directory = name(&verdict.directory);
    let mut lines = Vec::new();
    if total(verdict) == 0 {
        lines.push(format!("warning: {directory}: no replica is running, so nothing has checked the edit"));
    }
    if verdict.is_superseded && total(verdict) > 0 {
        lines.push(format!(
            "warning: {directory}: another edit has followed at once, so the replicas may have read only the newer content"
        ));
    }
    if verdict.refusing > 0 {
        lines.extend(refusals(verdict));
    }
    if let Some(key) = &verdict.expiring {
        lines.push(format!("warning: {}: {}", name(key), KeyRefusal::OF_TTL));
    }
    if verdict.silent > 0 {
        let silent = out_of_total(verdict.silent, verdict);
        lines.push(format!("warning: {directory}: no answer from {silent}{}", applied_by(verdict)));
    }
    for (key, nearest) in &verdict.unknown {
        let hint = nearest.as_ref().map(|nearest| format!(": did you mean {}?", name(nearest)));
        lines.push(format!("warning: no replica knows {}{}", name(key), hint.unwrap_or_default()));
    }
    for (key, replicas) in &verdict.overridden {
        let replicas = out_of_total(*replicas, verdict);
        lines.push(format!(
            "warning: a flag or an environment variable overrides {} on {replicas}",
            name(key)
        ));
    }
    for key in &verdict.from_file {
        lines.push(format!(
            "warning: {} now comes from a replica's file; to remove an item, write the whole list with `spinney edit`",
            name(key)
        ));
    }
    lines
}

/// Returns a line that says how many replicas refuse the edit, followed by one line for each reason.
fn refusals(verdict: &Verdict) -> Vec<String> {
    let state = if is_blocked_by_older_edit(verdict) { "not active on" } else { "refused by" };
    let mut lines = vec![format!(
        "warning: {}: the edit is stored, but {state} {}{}",
        name(&verdict.directory),
        out_of_total(verdict.refusing, verdict),
        applied_by(verdict)
    )];
    for refusal in &verdict.refusals {
        let mut line = format!("  {}: {}", name(&refusal.key), one_line(&refusal.reason));
        if verdict.refusals.len() > 1 {
            line += &format!(" ({})", out_of_total(refusal.replicas, verdict));
        }
        if refusal.is_older && refusal.key == verdict.directory {
            // The refusal is about the settings as a whole and names no single key, so either this edit or
            // an earlier one may have caused it.
            line += "; the content before this edit was not active either";
        } else if refusal.is_older {
            line += "; an earlier edit has caused this, so correct that first";
        }
        lines.push(line);
    }
    lines
}

/// Returns true if the replicas refuse the settings only because of earlier edits, and not because of this
/// edit.
fn is_blocked_by_older_edit(verdict: &Verdict) -> bool {
    !verdict.refusals.is_empty() && verdict.refusals.iter().all(|refusal| refusal.is_older)
}

/// Whether the warnings should end with the command that undoes the edit. If only an earlier edit is at
/// fault, undoing this edit would repair nothing.
pub(super) fn suggests_undo(verdict: &Verdict) -> bool {
    let is_refused = verdict.refusing > 0 && !is_blocked_by_older_edit(verdict);
    is_refused
        || verdict.expiring.is_some()
        || verdict.silent > 0
        || !verdict.unknown.is_empty()
        || !verdict.from_file.is_empty()
}

/// Returns the line with the command that undoes the edit. `flags` make that command reach the same cluster.
pub(super) fn how_to_undo(verdict: &Verdict, flags: &[String]) -> String {
    format!("to undo the edit: {} undo {}", program(flags), verdict.index)
}

pub(super) fn how_to_see_edits(verdict: &Verdict, flags: &[String]) -> String {
    format!("to see the edits: {}", command("history", verdict, flags))
}

/// If the settings were already refused before this edit, undoing it is not enough. In that case, returns a
/// line that suggests reverting to the last values that the replicas accepted.
pub(super) fn how_to_restore(verdict: &Verdict, flags: &[String]) -> Option<String> {
    let index = verdict.last_good?;
    Some(format!("to undo all edits that are not active: {} --to {index}", command("revert", verdict, flags)))
}

/// Returns the command line `spinney FLAGS VERB DIRECTORY` for the edited directory, quoted so that it can be
/// pasted into a shell.
fn command(verb: &str, verdict: &Verdict, flags: &[String]) -> String {
    format!("{} {verb} {}", program(flags), shell_word(&whole_directory(&verdict.directory)))
}

fn program(flags: &[String]) -> String {
    flags.iter().fold("spinney".to_owned(), |words, flag| format!("{words} {flag}"))
}

/// Converts the replicas' refusal to the error that a server sends when its own validation (a guard) rejects
/// a write, so that both cases look the same to the user.
pub(super) fn guard_error(verdict: &Verdict) -> ClientError {
    let of_this_edit = verdict.refusals.iter().find(|refusal| !refusal.is_older);
    let cause = match (&verdict.expiring, of_this_edit.or(verdict.refusals.first())) {
        (Some(key), _) => format!("refused: {key}: {}", KeyRefusal::OF_TTL),
        (None, Some(refusal)) => format!("refused: {}: {}", refusal.key, refusal.reason),
        (None, None) => format!("refused: {}", verdict.directory),
    };
    let message = "Invalid field".to_owned();
    ClientError::Refused(ErrorBody { code: 209, message, cause: one_line(&cause), index: 0 })
}

pub(super) fn taken_back(verdict: &Verdict) -> String {
    if verdict.expiring.is_some() {
        return "the edit was taken back, because a replica has a guard; use --no-verify to keep it"
            .to_owned();
    }
    let replicas = out_of_total(verdict.refusing, verdict);
    format!("the edit was taken back, because {replicas} refused it; use --no-verify to keep it")
}

/// Explains what is in the store after the undo of a refused edit has failed with `error`.
pub(super) fn not_taken_back(verdict: &Verdict, error: &ClientError, flags: &[String]) -> String {
    let reason = one_line(&error.to_string());
    let see_history = how_to_see_edits(verdict, flags);
    if error.is_unconfirmed() {
        format!("the edit may or may not have been taken back: {reason}\n{see_history}")
    } else if error.code() == Some(101) {
        format!("the edit was not taken back, because another edit has followed it\n{see_history}")
    } else {
        format!("the edit was not taken back: {reason}\n{}", how_to_undo(verdict, flags))
    }
}

pub(super) fn not_verified(reason: &str) -> String {
    format!("warning: the edit is stored, but could not be verified: {reason}")
}

pub(super) fn no_verdict(error: &ClientError) -> String {
    format!(
        "warning: the edit is stored, but it is unknown whether the replicas have applied it: {}\n\
         `spinney settings DIR` shows their state",
        one_line(&error.to_string())
    )
}

/// Returns the total number of replicas, including those that did not respond.
fn total(verdict: &Verdict) -> u64 {
    verdict.applied + verdict.refusing + verdict.silent
}

/// Formats a number of replicas together with their total, as in `3 of 40 replicas`.
fn out_of_total(part: u64, verdict: &Verdict) -> String {
    match total(verdict) {
        1 => format!("{part} of 1 replica"),
        total => format!("{part} of {total} replicas"),
    }
}

/// Returns a suffix for a warning, such as `; applied by 3`. It is empty if no replica has applied the edit.
fn applied_by(verdict: &Verdict) -> String {
    if verdict.applied == 0 { String::new() } else { format!("; applied by {}", verdict.applied) }
}

/// Escapes `text`, and joins its lines into one. Otherwise, text from a replica could forge a line of our
/// output, such as the suggested undo command.
fn one_line(text: &str) -> String {
    terminal::lines(&text.lines().collect::<Vec<_>>().join(" ")).into_owned()
}
