//! Tells the user whether running applications have accepted an edit of their settings.
//!
//! A *replica* is a running instance of an application that reads its settings from a directory of the store.
//! A replica that is connected as a mirror can validate an edit only after the edit has been stored. So a
//! command that has changed settings requests the *verdict* from the server: how many replicas have applied
//! the edit, and why the others refuse it. If any replica refuses the edit, or nothing could check it, the command fails.
//! Where it can, the command first undoes the edit (its messages say "taken back"), so that it looks as if the server
//! had rejected the write. With `--no-verify`, the edit stays, and the command only warns.
//!
//! The server decides whether an edit should be taken back. This module sends the requests, and [`messages`]
//! turns the verdicts into text. Start reading at [`finish`].

mod messages;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use super::client::{ChangeRange, ClientError, ClusterClient, Deadline, VerdictResponse, whole_directory};
use super::context::CommandContext;
use super::failure::{CommandFailure, exit};
use crate::settings::Verdict;

/// The longest time that the server waits for the replicas before it responds to a request for a verdict.
const SERVER_WAIT: Duration = Duration::from_secs(2);

/// The ways in which a command's edit can be undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Undo {
    /// The edit may be taken back if the replicas refuse it.
    Automatic,
    /// Only the user can decide to undo it, because the command has failed halfway.
    Manual,
    /// The edit cannot be undone, because the command made the store's index jump ahead, which clears the
    /// history.
    Impossible,
}

/// Failure of a command after its write has succeeded.
pub(crate) enum VerdictFailure {
    /// The replicas have refused the edit, and the earlier content is restored.
    Reverted(CommandFailure),
    /// Any other failure. The edit may still be in the store.
    Other(CommandFailure),
}

impl From<VerdictFailure> for CommandFailure {
    fn from(failure: VerdictFailure) -> Self {
        match failure {
            VerdictFailure::Reverted(failure) | VerdictFailure::Other(failure) => failure,
        }
    }
}

/// Finishes a command that has written at or below `key`. Calls `print_result` for the command's usual
/// output. If the write changed settings, also reports whether the replicas that use them have applied it.
pub(crate) fn finish(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    undo: Undo,
    print_result: impl FnOnce() -> Result<(), CommandFailure>,
) -> Result<(), VerdictFailure> {
    // A refused edit that is taken back must look like a rejected write, which prints no result. So the result has
    // to wait for the verdict. With `--no-verify`, the edit stays in any case, and the user sees the result at once.
    let report;
    let printed;
    if context.global.verifies() {
        report = check_edit(context, cluster, key, undo)?;
        printed = print_result();
    } else {
        printed = print_result();
        report = check_edit(context, cluster, key, undo)?;
    }
    for line in report.lines {
        // The edit is already stored, so a closed stderr must not turn the command into a failure.
        let _ = writeln!(io::stderr(), "{line}");
    }
    printed.map_err(VerdictFailure::Other)?;

    if context.global.verifies() && !report.is_accepted {
        return Err(VerdictFailure::Other(CommandFailure::with_code(
            messages::NOT_ACCEPTED,
            exit::SERVER_ERROR,
        )));
    }
    Ok(())
}

/// What has become of an edit that stays in the store.
struct EditReport {
    /// The lines to print on stderr.
    lines: Vec<String>,
    /// False if a replica refuses the edit, or if it is unknown whether one does.
    is_accepted: bool,
}

/// Checks whether the replicas have applied the command's writes. Fails if it has tried to take them back.
fn check_edit(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    undo: Undo,
) -> Result<EditReport, VerdictFailure> {
    let writes = cluster.take_writes();
    let mut report = EditReport { lines: Vec::new(), is_accepted: true };
    let Some(changes) = writes.settings_changes else { return Ok(report) };

    let response = match wait_for_verdicts(context, cluster, key, changes) {
        Ok(response) => response,
        Err(error) => {
            return Ok(EditReport { lines: vec![messages::no_verdict(&error)], is_accepted: false });
        }
    };

    // The server cannot know that several writes belong together, and undoing one of them would leave half an import.
    let is_one_edit = writes.count == 1;
    if context.global.verifies()
        && undo == Undo::Automatic
        && is_one_edit
        && let Some(refused) = response.verdicts.iter().find(|verdict| verdict.take_back)
    {
        return Err(take_back(context, cluster, refused));
    }

    if response.is_incomplete {
        report.is_accepted = false;
        if context.global.verifies() {
            let reason = "this user may not read the whole directory of the settings; grant that with `spinney role grant`";
            report.lines.push(messages::not_verified(reason));
        }
    } else if undo == Undo::Impossible
        && response.verdicts.is_empty()
        && may_have_settings(context, cluster, key)
    {
        // The server uses its history to find out which directories an edit has changed. This command has
        // cleared the history, so the lack of verdicts proves nothing.
        report.is_accepted = false;
        let reason = "this command has cleared the history; use `spinney settings DIR` to see the replicas";
        report.lines.push(messages::not_verified(reason));
    }

    // Report success only on a terminal, because scripts expect no more output than etcdctl prints.
    let is_interactive = io::stdout().is_terminal() && io::stderr().is_terminal();
    let flags = &context.connection_flags();
    for verdict in &response.verdicts {
        // One replica that is down must not fail every edit, as long as another one has checked it.
        let is_unchecked = verdict.silent > 0 && verdict.applied == 0;
        if verdict.refusing > 0 || verdict.expiring.is_some() || is_unchecked {
            report.is_accepted = false;
        }

        if is_interactive {
            report.lines.extend(messages::success(verdict));
        }
        report.lines.extend(messages::warnings(verdict));
        if undo != Undo::Impossible && messages::suggests_undo(verdict) {
            let advice = if is_one_edit { messages::how_to_undo } else { messages::how_to_see_edits };
            report.lines.push(advice(verdict, flags));
            report.lines.extend(messages::how_to_restore(verdict, flags));
        }
    }
    Ok(report)
}

/// Returns false if there are no settings at, above or below `key`. The server also announces a verdict for a write to a
/// table with secrets.
fn may_have_settings(context: &CommandContext, cluster: &ClusterClient, key: &[u8]) -> bool {
    !cluster.outline(key, context.deadline()).is_ok_and(|outline| outline.directories.is_empty())
}

/// Fetches how the replicas have reacted to `changes`. With the default `--timeout`, this sends one request.
/// With a longer timeout, it polls until the verdicts are final or the time is up.
fn wait_for_verdicts(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    changes: ChangeRange,
) -> Result<VerdictResponse, ClientError> {
    let total_timeout = context.global.total_timeout;
    let mut time_left = context.global.timeout.min(total_timeout);
    loop {
        // The server deliberately delays its response while it waits for replicas, so add that time to the
        // timeout.
        let deadline = Deadline::after(total_timeout.saturating_add(SERVER_WAIT));
        let response = cluster.verdicts(key, changes, deadline)?;
        time_left = time_left.saturating_sub(SERVER_WAIT);
        if time_left < SERVER_WAIT || response.verdicts.iter().all(|verdict| verdict.is_final) {
            return Ok(response);
        }
    }
}

/// Undoes a refused edit, and returns the failure with which the command exits.
fn take_back(context: &CommandContext, cluster: &ClusterClient, verdict: &Verdict) -> VerdictFailure {
    let failure = |outcome: &str| {
        let refusal = CommandFailure::server(&messages::guard_error(verdict));
        CommandFailure::with_code(format_args!("{}{outcome}", refusal.text()), refusal.code())
    };
    match cluster.take_back(verdict, context.import_deadline()) {
        Ok(reverted) if reverted.changes.is_empty() => VerdictFailure::Other(failure(
            "the edit was not taken back: an undo leaves keys with a renewed TTL alone; correct the key with `spinney set`",
        )),
        Ok(_) => {
            // Wait until the replicas have applied the undo. An edit is only taken back if the
            // replicas use the state just before it, so a second bad edit that follows at once could
            // otherwise stay in the store. The result of the wait does not matter.
            if let Some(changes) = cluster.take_writes().settings_changes {
                let _ = wait_for_verdicts(context, cluster, &whole_directory(&verdict.directory), changes);
            }
            VerdictFailure::Reverted(failure(&messages::taken_back(verdict)))
        }
        Err(error) => VerdictFailure::Other(failure(&messages::not_taken_back(
            verdict,
            &error,
            &context.connection_flags(),
        ))),
    }
}
