//! `edit`: opens a value in an editor, and writes it back if no other client has changed it meanwhile.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::Command;

use tempfile::TempPath;

use super::confirm::confirm;
use crate::cli::args::Edit;
use crate::cli::client::{ClientError, Exist, Get, Put, ResponseNode};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::interrupt;
use crate::cli::output::after_change;
use crate::cli::terminal;
use crate::cli::verdict::{self, Undo, VerdictFailure};

pub(crate) fn run(context: &CommandContext, edit: &Edit) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = edit.key.as_encoded_bytes();
    let shown = edit.key.to_string_lossy();
    let shown = terminal::name(&shown);

    let get = Get { key, quorum: true, ..Get::default() };
    let mut before = match cluster.get(&get, context.deadline()) {
        Ok(answer) if answer.node.dir => {
            return Err(CommandFailure::plain(format_args!(
                "{shown} is a directory; use `spinney export` and `spinney import`"
            )));
        }
        // The server has replaced the bytes that are not UTF-8 with U+FFFD. Writing that text back would
        // corrupt the value.
        Ok(answer) if answer.node.is_value_damaged => {
            return Err(CommandFailure::plain(format_args!(
                "nothing was changed: the value of {shown} is not UTF-8; use `spinney set {shown} < FILE` to replace it"
            )));
        }
        Ok(answer) => Some(answer.node),
        // Code 100 is "Key not found". The user then starts with an empty text, and saving it creates the
        // key.
        Err(error) if error.code() == Some(100) => None,
        Err(error) => return Err(CommandFailure::server(&error)),
    };

    let value = before.as_ref().map(|node| node.value.clone()).unwrap_or_default();
    let file = write_temp_file(&value)
        .map_err(|error| CommandFailure::plain(format_args!("cannot write a temporary file: {error}")))?;

    // Each iteration opens the editor once. It repeats if the value is rejected and the user wants to fix it.
    loop {
        interrupt::leave_to_editor()?;
        open_editor(&file)?;
        interrupt::explain(format!("{shown} may be unchanged: the edited text is in {}", file.display()))?;

        let after = fs::read(&file)
            .map_err(|error| CommandFailure::plain(format_args!("{}: {error}", file.display())))?;
        let after = without_added_newline(&value, &after);
        if after == value.as_bytes() && before.is_some() {
            writeln!(io::stdout(), "{shown} is unchanged")?;
            return Ok(());
        }
        if after.is_empty() && before.is_none() {
            // The user closed the editor without typing anything, perhaps because the key was mistyped. Do
            // not create the key.
            return Err(CommandFailure::plain(format_args!(
                "nothing was changed: {shown} does not exist, and the text is empty; use `spinney set {shown} ''` for an empty \
                 value"
            )));
        }
        if str::from_utf8(after).is_err() {
            let kept = keep(file);
            return Err(CommandFailure::plain(format_args!(
                "{shown} was not changed: the text is not UTF-8. The edited text is in {kept}"
            )));
        }

        let put = conditional_put(key, after, before.as_ref());
        let answer = match cluster.put(&put, context.deadline()) {
            Ok(answer) => answer,
            Err(error) => {
                show(&CommandFailure::server(&error));
                if is_refused(&error) && wants_to_edit_again() {
                    continue;
                }
                return Err(write_failure(&shown, file, &error));
            }
        };

        let print = || {
            let name = terminal::name(&answer.node.key);
            let index = answer.node.modified_index;
            after_change(writeln!(io::stdout(), "{name} is changed; its index is {index}"))
        };
        let (failure, is_taken_back) = match verdict::finish(context, &cluster, key, Undo::Automatic, print) {
            Ok(()) => return Ok(()),
            Err(VerdictFailure::TakenBack(failure)) => (failure, true),
            Err(VerdictFailure::Other(failure)) => (failure, false),
        };
        show(&failure);
        if !is_taken_back || !wants_to_edit_again() {
            let text = format!("The edited text is in {}", keep(file));
            return Err(CommandFailure::with_code(text, failure.code()));
        }

        // The rejected edit was rolled back, which gave the old value a new index. The next compare-and-swap
        // has to expect that index. But if another client has changed the value since, keep the old index, so
        // that the next write reports the conflict.
        if let Some(before) = &mut before
            && let Ok(current) = cluster.get(&get, context.deadline())
            && current.node.value == before.value
        {
            *before = current.node;
        }
    }
}

/// Returns whether the write was rejected by a guard, a validation rule that a program has installed in the
/// store. Malformed requests use the same error code, so this inspects the message.
fn is_refused(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.cause.starts_with("refused: "))
}

/// Prints `failure` at once, so that the user can read it before deciding whether to edit the text again.
fn show(failure: &CommandFailure) {
    // Continue if stderr is closed, because the edited text still has to be kept.
    let _ = io::stderr().write_all(failure.text().as_bytes());
}

/// Asks whether to open the editor again. Returns false if there is no terminal to ask on.
fn wants_to_edit_again() -> bool {
    confirm("Edit the text again?").is_ok()
}

/// Builds the message that follows the `error` of a failed write. Keeps the temporary `file` and names it in
/// the message, so that the user does not lose the edited text.
fn write_failure(shown: &str, file: TempPath, error: &ClientError) -> CommandFailure {
    let kept = keep(file);
    // These codes are etcd's "Compare failed" and "Key already exists".
    let is_conflict = matches!(error.code(), Some(101 | 105));
    let reason = if is_conflict { ": another client has changed it meanwhile" } else { "" };
    let state = if error.is_unconfirmed() { "may be unchanged" } else { "was not changed" };
    let text = format!("{shown} {state}{reason}. The edited text is in {kept}");
    CommandFailure::with_code(text, exit::SERVER_ERROR)
}

/// Prevents the temporary file with the edited text from being deleted, and returns its path for a message.
fn keep(file: TempPath) -> String {
    file.keep().map_or_else(|error| format!("lost: {error}"), |path| path.display().to_string())
}

/// Builds a write that keeps the key's TTL, and fails if another client has changed the key since it was read
/// as `before`. If `before` is `None`, the key must still not exist.
fn conditional_put<'a>(key: &'a [u8], value: &'a [u8], before: Option<&ResponseNode>) -> Put<'a> {
    let put = Put { key, value: Some(value), ..Put::default() };
    match before {
        Some(node) => Put { prev_index: node.modified_index, ttl: node.ttl, ..put },
        None => Put { exist: Exist::No, ..put },
    }
}

fn write_temp_file(value: &str) -> io::Result<TempPath> {
    let mut file = tempfile::Builder::new().prefix("spinney-").suffix(".txt").tempfile()?;
    file.write_all(value.as_bytes())?;
    file.flush()?;
    Ok(file.into_temp_path())
}

/// Runs the editor and waits until it ends.
fn open_editor(file: &Path) -> Result<(), CommandFailure> {
    let editor = ["VISUAL", "EDITOR"].iter().filter_map(env::var_os).find(|editor| !editor.is_empty());
    if editor.is_none() && !io::stdin().is_terminal() {
        return Err(CommandFailure::plain(
            "nothing was changed: there is no terminal for vi; set $EDITOR, or write the value with `spinney set`",
        ));
    }
    let editor = editor.unwrap_or_else(|| "vi".into());

    // Run the editor through a shell, because the variable may include flags, as in `code --wait`. The trap
    // keeps Ctrl-C from ending that shell, and has no effect on the editor.
    let mut script = OsString::from("trap : INT; ");
    script.push(&editor);
    script.push(" \"$1\"");

    let status = Command::new("sh").arg("-c").arg(script).arg("sh").arg(file).status();
    let status =
        status.map_err(|error| CommandFailure::plain(format_args!("cannot run the editor: {error}")))?;
    if status.success() {
        return Ok(());
    }
    let editor = editor.to_string_lossy();
    Err(CommandFailure::plain(format_args!("nothing was changed: the editor {editor} failed ({status})")))
}

/// Removes the final line break that many editors add, if the original value did not end with one. The line
/// break is kept if the user has turned a single-line value into several lines.
fn without_added_newline<'a>(before: &str, after: &'a [u8]) -> &'a [u8] {
    // Editors on Windows add `\r\n`.
    let Some(shorter) = after.strip_suffix(b"\r\n").or_else(|| after.strip_suffix(b"\n")) else {
        return after;
    };
    let became_multiline = !before.contains('\n') && shorter.contains(&b'\n');
    if before.ends_with('\n') || became_multiline { after } else { shorter }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_added_by_editors_are_removed() {
        assert_eq!(without_added_newline("a", b"b\n"), b"b");
        assert_eq!(without_added_newline("a", b"b\r\n"), b"b");
        assert_eq!(without_added_newline("a\n", b"b\n"), b"b\n");
        assert_eq!(without_added_newline("a", b"b\nc\n"), b"b\nc\n");
        assert_eq!(without_added_newline("", b"\n"), b"");
        assert_eq!(without_added_newline("a\nb", b"a\nc\n"), b"a\nc");
    }
}
