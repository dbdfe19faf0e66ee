//! Tells the user whether the replicas have applied a command's edit of their settings.
//!
//! A mirror can check an edit only after it has been stored. So a command that has changed settings asks the server
//! for the *verdict* of the replicas, and warns on stderr if they refuse the edit. With `--verify`, it also takes the
//! edit back, and then fails as if a guard had refused the write.
//!
//! The server decides whether an edit should be taken back. This module sends the requests, and [`messages`] turns
//! the verdicts into text.

mod messages;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use super::client::{ChangeRange, ClientError, Cluster, Deadline, VerdictReply, whole_directory};
use super::context::CommandContext;
use super::failure::{Failure, exit};
use crate::settings::Verdict;

/// Maximum time for which the server holds a request for a verdict.
const SERVER_WAIT: Duration = Duration::from_secs(2);

/// The ways in which a command's edit can be undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Undo {
    /// `--verify` may take the edit back.
    Automatic,
    /// Only the user can decide to revert, because the command has failed halfway.
    Manual,
    /// The command has raised the store's index, which clears the history. So no revert reaches the state before it.
    Impossible,
}

/// Failure of a command after its write has succeeded.
pub(crate) enum VerdictFailure {
    /// The replicas have refused the edit, and the earlier content is restored.
    TakenBack(Failure),
    /// Any other failure. The edit may still be in the store.
    Other(Failure),
}

impl From<VerdictFailure> for Failure {
    fn from(failure: VerdictFailure) -> Self {
        match failure {
            VerdictFailure::TakenBack(failure) | VerdictFailure::Other(failure) => failure,
        }
    }
}

/// Finishes a command that has written at or below `key` through `cluster`: calls `print_result` for the command's
/// usual output, and reports the verdict.
pub(crate) fn finish(
    context: &CommandContext,
    cluster: &Cluster,
    key: &[u8],
    undo: Undo,
    print_result: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), VerdictFailure> {
    // A write that a guard refuses prints no result, so with `--verify` the result has to wait for the verdict.
    // Without the flag, the edit stays in any case, and the user sees the result at once.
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

/// Tells a user who has set `--verify` that it has no effect on an import into a data directory.
pub(crate) fn warn_without_server(context: &CommandContext) {
    if context.global.verify {
        print_to_stderr(&messages::not_verified("no replica follows a data directory without a server"));
    }
}

fn print_to_stderr(line: &str) {
    // The edit is made, so a closed stderr must not turn the command into a failure.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Gets the verdicts on the command's writes, and takes a refused edit back if `--verify` is set. Returns the lines
/// to print on stderr.
fn check_edit(
    context: &CommandContext,
    cluster: &Cluster,
    key: &[u8],
    undo: Undo,
) -> Result<Vec<String>, VerdictFailure> {
    let verify = context.global.verify;
    let writes = cluster.take_writes();
    let mut lines = Vec::new();
    if verify && writes.lacks_hint {
        lines.push(messages::not_verified("the server is etcd or an earlier version of Spinney"));
    }
    let Some(changes) = writes.of_settings else { return Ok(lines) };

    let reply = match wait_for_verdicts(context, cluster, key, changes) {
        Ok(reply) => reply,
        Err(error) if verify && undo != Undo::Manual => {
            let text = format!("Error:  {}", messages::no_verdict(&error));
            return Err(VerdictFailure::Other(Failure::with_code(text, exit::SERVER_ERROR)));
        }
        Err(error) => return Ok(vec![format!("warning: {}", messages::no_verdict(&error))]),
    };
    if verify && reply.is_incomplete {
        lines.push(messages::not_verified("this user may not read the whole directory of the settings"));
    }
    if undo == Undo::Impossible && reply.verdicts.is_empty() && !reply.is_incomplete {
        // The server finds the directories that an edit has changed in its history, which this command has cleared.
        lines.push(messages::not_verified(
            "the history has ended; use `spinney settings DIR` to see the replicas",
        ));
    }

    // The server cannot know that several writes belong to one command. Taking one back would leave half an import.
    let may_take_back = verify && undo == Undo::Automatic && writes.count == 1;
    if may_take_back && let Some(refused) = reply.verdicts.iter().find(|verdict| verdict.take_back) {
        return Err(take_back(context, cluster, refused));
    }

    // Scripts expect a successful command to be as quiet as etcdctl.
    let is_interactive = io::stdout().is_terminal() && io::stderr().is_terminal();
    for verdict in &reply.verdicts {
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

/// Requests the verdicts. With the default `--timeout`, that is one request. A longer timeout gives slow replicas more
/// time, by asking again.
fn wait_for_verdicts(
    context: &CommandContext,
    cluster: &Cluster,
    key: &[u8],
    changes: ChangeRange,
) -> Result<VerdictReply, ClientError> {
    let total_timeout = context.global.total_timeout;
    let mut time_left = context.global.timeout.min(total_timeout);
    loop {
        // The time for which the server waits on purpose does not count as a timeout.
        let deadline = Deadline::after(total_timeout.saturating_add(SERVER_WAIT));
        let reply = cluster.verdicts(key, changes, deadline)?;
        time_left = time_left.saturating_sub(SERVER_WAIT);
        if time_left < SERVER_WAIT || reply.verdicts.iter().all(|verdict| verdict.is_final) {
            return Ok(reply);
        }
    }
}

/// Reverts a refused edit, and returns the failure with which the command ends.
fn take_back(context: &CommandContext, cluster: &Cluster, verdict: &Verdict) -> VerdictFailure {
    let failure = |outcome: &str| {
        let refusal = Failure::server(&messages::guard_error(verdict));
        Failure::with_code(format_args!("{}{outcome}", refusal.text()), refusal.code())
    };
    match cluster.take_back(verdict, context.import_deadline()) {
        Ok(reverted) if reverted.changes.is_empty() => VerdictFailure::Other(failure(
            "the edit was not taken back: a revert leaves keys with a renewed TTL alone; correct the key with `spinney set`",
        )),
        Ok(_) => {
            // An edit is taken back only if the replicas run with the state just before it. So wait until they have
            // applied the revert, or a second bad edit that follows at once could stay. The result does not matter.
            if let Some(changes) = cluster.take_writes().of_settings {
                let _ = wait_for_verdicts(context, cluster, &whole_directory(&verdict.directory), changes);
            }
            VerdictFailure::TakenBack(failure(&messages::taken_back(verdict)))
        }
        Err(error) => VerdictFailure::Other(failure(&messages::not_taken_back(
            verdict,
            &error,
            &context.connection_flags(),
        ))),
    }
}
