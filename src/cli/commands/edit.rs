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
use crate::cli::client::{ClientError, Exist, Get, Node, Put};
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, exit};
use crate::cli::interrupt;
use crate::cli::output::after_change;
use crate::cli::terminal;
use crate::cli::verdict::{self, Undo, VerdictFailure};

pub(crate) fn run(context: &CommandContext, edit: &Edit) -> Result<(), Failure> {
    let cluster = context.cluster()?;
    let key = edit.key.as_encoded_bytes();
    let shown = edit.key.to_string_lossy();
    let shown = terminal::name(&shown);
    let get = Get { key, quorum: true, ..Get::default() };
    let mut before = match cluster.get(&get, context.deadline()) {
        Ok(answer) if answer.node.dir => {
            return Err(Failure::plain(format_args!(
                "{shown} is a directory; use `spinney export` and `spinney import`"
            )));
        }
        // The response has U+FFFD for invalid bytes, and the editor would write that back.
        Ok(answer) if answer.node.is_value_damaged => {
            return Err(Failure::plain(format_args!(
                "nothing was changed: the value of {shown} is not UTF-8; use `spinney set {shown} < FILE` to replace it"
            )));
        }
        Ok(answer) => Some(answer.node),
        Err(error) if error.code() == Some(100) => None,
        Err(error) => return Err(Failure::server(&error)),
    };
    let value = before.as_ref().map(|node| node.value.clone()).unwrap_or_default();
    let file = write(&value)
        .map_err(|error| Failure::plain(format_args!("cannot write a temporary file: {error}")))?;
    loop {
        interrupt::leave_to_editor()?;
        open_editor(&file)?;
        interrupt::explain(format!("{shown} may be unchanged: the edited text is in {}", file.display()))?;
        let after =
            fs::read(&file).map_err(|error| Failure::plain(format_args!("{}: {error}", file.display())))?;
        let after = without_added_newline(&value, &after);
        if after == value.as_bytes() && before.is_some() {
            writeln!(io::stdout(), "{shown} is unchanged")?;
            return Ok(());
        }
        if after.is_empty() && before.is_none() {
            // The editor was closed without a text, for example since the name of the key is mistyped.
            return Err(Failure::plain(format_args!(
                "nothing was changed: {shown} does not exist, and the text is empty; use `spinney set {shown} ''` for an empty \
                 value"
            )));
        }
        if str::from_utf8(after).is_err() {
            let kept = keep(file);
            return Err(Failure::plain(format_args!(
                "{shown} was not changed: the text is not UTF-8. The edited text is in {kept}"
            )));
        }
        let put = guarded(key, after, before.as_ref());
        let answer = match cluster.put(&put, context.deadline()) {
            Ok(answer) => answer,
            Err(error) if is_refused(&error) && wants_to_edit_again(&Failure::server(&error)) => continue,
            Err(error) => return Err(kept(&shown, file, &error)),
        };

        let print = || {
            let name = terminal::name(&answer.node.key);
            let index = answer.node.modified_index;
            after_change(writeln!(io::stdout(), "{name} is changed; its index is {index}"))
        };
        match verdict::finish(context, &cluster, key, Undo::Automatic, print) {
            Ok(()) => return Ok(()),
            Err(VerdictFailure::TakenBack(failure)) if wants_to_edit_again(&failure) => {}
            Err(VerdictFailure::TakenBack(failure) | VerdictFailure::Other(failure)) => {
                let text = format!("{}The edited text is in {}", failure.text(), keep(file));
                return Err(Failure::with_code(text, failure.code()));
            }
        }

        // Taking the edit back has given the old value a new index, which the next write has to expect. If another
        // client has changed the value since, the old index stays, so that the next write reports the conflict.
        if let Some(before) = &mut before
            && let Ok(current) = cluster.get(&get, context.deadline())
            && current.node.value == before.value
        {
            *before = current.node;
        }
    }
}

/// Whether a guard has refused the value. Invalid requests have the same code, so the text decides.
fn is_refused(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.cause.starts_with("refused: "))
}

/// Shows why a guard has refused the value, and asks whether to open the editor again.
fn wants_to_edit_again(refusal: &Failure) -> bool {
    io::stdin().is_terminal()
        && io::stderr().write_all(refusal.text().as_bytes()).is_ok()
        && confirm("Edit the text again?").is_ok()
}

/// Returns the failure of a write. The edited text is kept in `file`.
fn kept(shown: &str, file: TempPath, error: &ClientError) -> Failure {
    let kept = keep(file);
    let is_conflict = matches!(error.code(), Some(101 | 105));
    let reason = if is_conflict { ": another client has changed it meanwhile" } else { "" };
    let failure = Failure::server(error);
    let state = if error.is_unconfirmed() { "may be unchanged" } else { "was not changed" };
    let text = format!("{}{shown} {state}{reason}. The edited text is in {kept}", failure.text());
    Failure::with_code(text, exit::SERVER_ERROR)
}

/// Keeps the edited text, and returns the path of its file.
fn keep(file: TempPath) -> String {
    file.keep().map_or_else(|error| format!("lost: {error}"), |path| path.display().to_string())
}

/// Returns a write that fails if another client has changed the key, and that keeps the TTL.
fn guarded<'a>(key: &'a [u8], value: &'a [u8], before: Option<&Node>) -> Put<'a> {
    let put = Put { key, value: Some(value), ..Put::default() };
    match before {
        Some(node) => Put { prev_index: node.modified_index, ttl: node.ttl, ..put },
        None => Put { exist: Exist::No, ..put },
    }
}

fn write(value: &str) -> io::Result<TempPath> {
    let mut file = tempfile::Builder::new().prefix("spinney-").suffix(".txt").tempfile()?;
    file.write_all(value.as_bytes())?;
    file.flush()?;
    Ok(file.into_temp_path())
}

/// Runs the editor and waits until it ends.
fn open_editor(file: &Path) -> Result<(), Failure> {
    let editor = ["VISUAL", "EDITOR"].iter().filter_map(env::var_os).find(|editor| !editor.is_empty());
    if editor.is_none() && !io::stdin().is_terminal() {
        return Err(Failure::plain(
            "nothing was changed: there is no terminal for vi; set $EDITOR, or write the value with `spinney set`",
        ));
    }
    let editor = editor.unwrap_or_else(|| "vi".into());
    // The shell splits the variable, since editors may have flags, such as `code --wait`. The trap keeps Ctrl-C from
    // ending the shell. It has no effect on the editor.
    let mut script = OsString::from("trap : INT; ");
    script.push(&editor);
    script.push(" \"$1\"");
    let status = Command::new("sh").arg("-c").arg(script).arg("sh").arg(file).status();
    let status = status.map_err(|error| Failure::plain(format_args!("cannot run the editor: {error}")))?;
    if status.success() {
        return Ok(());
    }
    let editor = editor.to_string_lossy();
    Err(Failure::plain(format_args!("nothing was changed: the editor {editor} failed ({status})")))
}

/// Removes the line break that editors add to the last line, if the value had none. It stays if a value of
/// one line now has several.
fn without_added_newline<'a>(before: &str, after: &'a [u8]) -> &'a [u8] {
    // Editors of Windows add `\r\n`.
    match after.strip_suffix(b"\r\n").or_else(|| after.strip_suffix(b"\n")) {
        Some(shorter) if !before.ends_with('\n') && (before.contains('\n') || !shorter.contains(&b'\n')) => {
            shorter
        }
        _ => after,
    }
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
