//! `edit`: opens a [`value`] or a [`directory`] in an editor, and saves it without overwriting what another
//! client has changed meanwhile.

mod directory;
mod value;

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::Command;

use tempfile::TempPath;

use super::confirm::confirm;
use super::export::{normalize_key, reject_empty_key};
use crate::cli::args::Edit;
use crate::cli::client::{ClusterClient, Get};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::interrupt;
use crate::cli::output::after_change;
use crate::cli::terminal;
use crate::cli::transfer::backend::{ApplyError, Backend};
use crate::cli::verdict::{self, Undo, VerdictFailure};
use crate::compat::url::clean_path;
use directory::EditedDirectory;
use value::EditedValue;

/// The key that is edited, and the connection to its store.
struct EditTarget<'a> {
    context: &'a CommandContext,
    backend: &'a Backend<'a>,
    cluster: &'a ClusterClient,
    key: &'a [u8],
    /// The key as messages show it.
    shown: &'a str,
}

/// A value or a directory, as it was when the editor was opened.
trait Editable {
    /// The suffix of the temporary file's name, by which editors choose their syntax.
    const SUFFIX: &str;

    fn text(&self) -> Result<String, CommandFailure>;

    /// Stores the edited `text` with one write. Returns the index of that write, or `None` if nothing differs.
    fn save(&self, text: &str) -> Result<Option<u64>, SaveError>;

    /// Reads the indexes again after a save was reverted, because the next save has to expect the new
    /// indexes. If another client has changed the content, keeps the old indexes, so that the next save
    /// reports a conflict.
    fn refresh_indexes(&mut self);
}

/// The reason why an edited text was not saved, or may not have been.
enum SaveError {
    /// The text is empty, so the user has probably given up. There is nothing to keep.
    Empty(CommandFailure),
    /// The text is invalid, or the store has refused it. The user may correct it.
    Refused(CommandFailure),
    /// Another client has changed a key meanwhile.
    Conflict(CommandFailure),
    /// The server has sent no response, so the outcome is unknown.
    Unconfirmed(CommandFailure),
}

pub(crate) fn run(context: &CommandContext, edit: &Edit) -> Result<(), CommandFailure> {
    reject_empty_key(&edit.key)?;
    let backend = &Backend::open(context, None)?;
    let cluster = backend.cluster().expect("a backend without a data directory is a server");
    let key = edit.key.as_encoded_bytes();
    let path = String::from_utf8_lossy(&clean_path(key)).into_owned();
    let target = EditTarget { context, backend, cluster, key, shown: &terminal::name(&path) };

    match cluster.get(&Get { key, quorum: true, ..Get::default() }, context.deadline()) {
        Ok(answer) if answer.node.dir => {
            target.edit(EditedDirectory::read(&target, normalize_key(&edit.key)?)?)
        }
        Ok(answer) => target.edit(EditedValue { target: &target, before: Some(answer.node.into()) }),
        // Code 100 is "Key not found". The user then starts with an empty text, and saving it creates the
        // key.
        Err(error) if error.code() == Some(100) && key.ends_with(b"/") => {
            target.edit(EditedDirectory::new(&target, normalize_key(&edit.key)?))
        }
        Err(error) if error.code() == Some(100) => target.edit(EditedValue { target: &target, before: None }),
        Err(error) => Err(CommandFailure::server(&error)),
    }
}

impl EditTarget<'_> {
    fn edit<E: Editable>(&self, mut content: E) -> Result<(), CommandFailure> {
        let &Self { context, cluster, key, shown, .. } = self;
        let file = write_temp_file(&content.text()?, E::SUFFIX)
            .map_err(|error| CommandFailure::plain(format_args!("cannot write a temporary file: {error}")))?;

        // Each iteration opens the editor once. It repeats if the text is refused and the user wants to fix it.
        loop {
            interrupt::leave_to_editor()?;
            open_editor(&file)?;
            interrupt::explain(format!(
                "{shown} may be unchanged: the edited text is in {}",
                file.display()
            ))?;

            let text = fs::read(&file)
                .map_err(|error| CommandFailure::plain(format_args!("{}: {error}", file.display())))?;
            let Ok(text) = String::from_utf8(text) else {
                return Err(self.give_up(
                    file,
                    "was not changed: the text is not UTF-8",
                    exit::BAD_ARGUMENTS,
                ));
            };

            let index = match content.save(&text) {
                Ok(Some(index)) => index,
                Ok(None) => return Ok(writeln!(io::stdout(), "{shown} is unchanged")?),
                Err(error) => {
                    let (failure, state, is_correctable) = match error {
                        SaveError::Empty(failure) => return Err(failure),
                        SaveError::Refused(failure) => (failure, "was not changed", true),
                        SaveError::Conflict(failure) => {
                            (failure, "was not changed: another client has changed it meanwhile", false)
                        }
                        SaveError::Unconfirmed(failure) => (failure, "may be unchanged", false),
                    };
                    show(&failure);
                    if is_correctable && wants_to_edit_again() {
                        continue;
                    }
                    return Err(self.give_up(file, state, failure.code()));
                }
            };

            let print = || after_change(writeln!(io::stdout(), "{shown} is changed; its index is {index}"));
            let (failure, is_taken_back) =
                match verdict::finish(context, cluster, key, Undo::Automatic, print) {
                    Ok(()) => return Ok(()),
                    Err(VerdictFailure::TakenBack(failure)) => (failure, true),
                    Err(VerdictFailure::Other(failure)) => (failure, false),
                };
            show(&failure);
            if !is_taken_back || !wants_to_edit_again() {
                let text = format!("The edited text is in {}", keep(file));
                return Err(CommandFailure::with_code(text, failure.code()));
            }
            content.refresh_indexes();
        }
    }

    /// Returns the last message after a failed save. Keeps the temporary `file` and names it, so that the user
    /// does not lose the edited text.
    fn give_up(&self, file: TempPath, state: &str, code: u8) -> CommandFailure {
        CommandFailure::with_code(
            format_args!("{} {state}. The edited text is in {}", self.shown, keep(file)),
            code,
        )
    }
}

impl From<ApplyError> for SaveError {
    fn from(error: ApplyError) -> Self {
        let refused = |reason: &str| Self::Refused(CommandFailure::with_code(reason, exit::SERVER_ERROR));
        match error {
            ApplyError::Conflict(failure) => Self::Conflict(failure),
            ApplyError::Broken(failure) | ApplyError::Unconfirmed(failure) => Self::Unconfirmed(failure),
            ApplyError::TooLarge(failure)
            | ApplyError::ValueTooLarge(failure)
            | ApplyError::Failed(failure) => Self::Refused(failure),
            ApplyError::NoTransactions | ApplyError::FixedIndex => refused(
                "this server has no transactions; save the text with `spinney import --prune --one-by-one`",
            ),
            ApplyError::NotEmpty { key } => refused(&format!(
                "{} has hidden keys, or keys that another client has just written; leave it in the text, and remove \
                 it with `spinney rm --recursive`",
                terminal::name(&key)
            )),
        }
    }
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

/// Prevents the temporary file with the edited text from being deleted, and returns its path for a message.
fn keep(file: TempPath) -> String {
    file.keep().map_or_else(|error| format!("lost: {error}"), |path| path.display().to_string())
}

fn write_temp_file(text: &str, suffix: &str) -> io::Result<TempPath> {
    let mut file = tempfile::Builder::new().prefix("spinney-").suffix(suffix).tempfile()?;
    file.write_all(text.as_bytes())?;
    file.flush()?;
    Ok(file.into_temp_path())
}

/// Runs the editor and waits until it exits.
fn open_editor(file: &Path) -> Result<(), CommandFailure> {
    let editor = ["VISUAL", "EDITOR"].iter().filter_map(env::var_os).find(|editor| !editor.is_empty());
    if editor.is_none() && !io::stdin().is_terminal() {
        return Err(CommandFailure::plain(
            "nothing was changed: there is no terminal for vi; set $EDITOR, or write the value with `spinney set`",
        ));
    }
    let editor = editor.unwrap_or_else(|| "vi".into());

    // Run the editor through a shell, because the variable may include flags, as in `code --wait`. The trap
    // keeps Ctrl-C from terminating that shell, and has no effect on the editor.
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
