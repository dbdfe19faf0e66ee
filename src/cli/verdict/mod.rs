//! Tells the user whether running applications have accepted an edit of their settings.
//!
//! A *replica* is a running instance of an application that reads its settings from a directory of the store.
//! A replica that is connected as a mirror can validate an edit only after the edit has been stored. So a
//! command that has changed settings requests the *verdict* from the server: how many replicas have applied
//! the edit, and why the others refuse it. Refusals are printed as warnings on stderr. With `--verify`, the
//! command also reverts the edit (its messages say "taken back"), and fails as if the server had rejected the
//! write.
//!
//! The server decides whether an edit should be reverted. This module sends the requests, and [`messages`]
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
    /// With `--verify`, the edit may be reverted automatically if the replicas refuse it.
    Automatic,
    /// Only the user can decide to revert, because the command has failed halfway.
    Manual,
    /// The edit cannot be reverted, because the command made the store's index jump ahead, which clears the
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
    // With `--verify`, a refused edit must look like a rejected write, which prints no result. So the result
    // has to wait for the verdict. Without the flag, the edit stays in any case, and the user sees the result
    // at once.
    let lines;
    let printed;
    if context.global.verify {
        lines = check_edit(context, cluster, key, undo)?;
        printed = print_result();
    } else {
        printed = print_result();
        lines = check_edit(context, cluster, key, undo)?;
    }
    for line in lines {
        print_to_stderr(&line);
    }
    printed.map_err(VerdictFailure::Other)
}

/// Tells a user who has set `--verify` that it has no effect on a write to a data directory.
pub(crate) fn warn_without_server(context: &CommandContext) {
    if context.global.verify {
        print_to_stderr(&messages::not_verified(
            "replicas cannot check an edit that is written directly to a data directory",
        ));
    }
}

fn print_to_stderr(line: &str) {
    // The edit is already stored, so a closed stderr must not turn the command into a failure.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Checks whether the replicas have applied the command's writes, and reverts a refused edit if `--verify` is
/// set. Returns the lines to print on stderr.
fn check_edit(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    undo: Undo,
) -> Result<Vec<String>, VerdictFailure> {
    let verify = context.global.verify;
    let writes = cluster.take_writes();
    let mut lines = Vec::new();
    if verify && writes.lacks_hint {
        lines.push(messages::not_verified("the server is etcd or an earlier version of Spinney"));
    }
    let Some(changes) = writes.settings_changes else { return Ok(lines) };

    let response = match wait_for_verdicts(context, cluster, key, changes) {
        Ok(response) => response,
        Err(error) if verify && undo != Undo::Manual => {
            let text = format!("Error:  {}", messages::no_verdict(&error));
            return Err(VerdictFailure::Other(CommandFailure::with_code(text, exit::SERVER_ERROR)));
        }
        Err(error) => return Ok(vec![format!("warning: {}", messages::no_verdict(&error))]),
    };
    if verify && response.is_incomplete {
        lines.push(messages::not_verified("this user may not read the whole directory of the settings"));
    }
    if undo == Undo::Impossible && response.verdicts.is_empty() && !response.is_incomplete {
        // The server uses its history to find out which directories an edit has changed. This command has
        // cleared the history, so the lack of verdicts proves nothing.
        lines.push(messages::not_verified(
            "this command has cleared the history; use `spinney settings DIR` to see the replicas",
        ));
    }

    // Revert automatically only if the command made a single write. The server cannot know that several
    // writes belong together, and reverting one of them would leave half an import.
    let may_revert = verify && undo == Undo::Automatic && writes.count == 1;
    if may_revert && let Some(refused) = response.verdicts.iter().find(|verdict| verdict.take_back) {
        return Err(revert_refused_edit(context, cluster, refused));
    }

    // Report success only on a terminal, because scripts expect no more output than etcdctl prints.
    let is_interactive = io::stdout().is_terminal() && io::stderr().is_terminal();
    for verdict in &response.verdicts {
        if is_interactive {
            lines.extend(messages::success(verdict));
        }
        lines.extend(messages::warnings(verdict));
        if undo != Undo::Impossible && messages::suggests_undo(verdict) {
            lines.push(messages::how_to_undo(verdict, &context.connection_flags()));
            lines.extend(messages::how_to_restore(verdict, &context.connection_flags()));
        }
    }
    Ok(lines)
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

/// Reverts a refused edit, and returns the failure with which the command exits.
fn revert_refused_edit(
    context: &CommandContext,
    cluster: &ClusterClient,
    verdict: &Verdict,
) -> VerdictFailure {
    let failure = |outcome: &str| {
        let refusal = CommandFailure::server(&messages::guard_error(verdict));
        CommandFailure::with_code(format_args!("{}{outcome}", refusal.text()), refusal.code())
    };
    match cluster.revert_refused_edit(verdict, context.import_deadline()) {
        Ok(reverted) if reverted.changes.is_empty() => VerdictFailure::Other(failure(
            "the edit was not taken back: a revert leaves keys with a renewed TTL alone; correct the key with `spinney set`",
        )),
        Ok(_) => {
            // Wait until the replicas have applied the revert. An edit is only reverted automatically if the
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
