//! `edit`: opens a value ([`EditedValue`]) or a directory ([`EditedDirectory`]) in an editor, and saves it
//! without overwriting what another client has changed meanwhile.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::Command;

use tempfile::TempPath;

use super::confirm::confirm;
use super::export::{editable_document, normalize_key, reject_empty_key};
use super::read::slash_hint;
use crate::cli::args::{Edit, TextFormat};
use crate::cli::bookkeeping::{is_hidden, is_settings_record};
use crate::cli::client::{ClusterClient, GetRequest, PrevExist, PutRequest};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output::{after_change, before_change};
use crate::cli::secrets::SecretMask;
use crate::cli::signals;
use crate::cli::terminal;
use crate::cli::transfer::apply::{ApplyOptions, transactions};
use crate::cli::transfer::backend::{ApplyError, Backend};
use crate::cli::transfer::document::{Children, Document, below, name};
use crate::cli::transfer::formats::{self, Selection};
use crate::cli::transfer::plan::{ImportPlan, ImportRules, ImportStep};
use crate::cli::transfer::stored::{StoredContent, StoredNode};
use crate::cli::transfer::stored_spelling::{self, FileKeys, HiddenKeyPolicy};
use crate::cli::verdict::{self, Undo, VerdictFailure};
use crate::compat::url::clean_path;

const HEADING: &str = "# Your changes are saved as one edit. A key that you remove here is deleted.\n\
    # Hidden keys, keys with a TTL or a lease, queues and binary values are not shown, and stay as they are.\n";

const NEW_HEADING: &str = "# This directory is new. Write its keys as YAML, such as `port: 8080`.\n";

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
    let backend = &Backend::connect(context)?;
    let cluster = backend.cluster().expect("a backend without a data directory is a server");
    let key = edit.key.as_encoded_bytes();
    let path = String::from_utf8_lossy(&clean_path(key)).into_owned();
    let target = EditTarget { context, backend, cluster, key, shown: &terminal::name(&path) };

    match cluster
        .get(&GetRequest { key, quorum: true, hidden: true, ..GetRequest::default() }, context.deadline())
    {
        Ok(response) if response.node.dir => {
            target.edit(EditedDirectory::read(&target, normalize_key(&edit.key)?)?)
        }
        Ok(response) => target.edit(EditedValue { target: &target, before: Some(response.node.into()) }),
        // Code 100 is "Key not found". The user then starts with an empty text, and saving it creates the
        // key.
        Err(error) if error.code() == Some(100) && key.ends_with(b"/") => {
            target.edit(EditedDirectory::new(&target, normalize_key(&edit.key)?))
        }
        Err(error) if error.code() == Some(100) => target.edit(EditedValue { target: &target, before: None }),
        Err(error) => {
            Err(slash_hint(context, cluster, key, &error).unwrap_or_else(|| CommandFailure::server(&error)))
        }
    }
}

impl EditTarget<'_> {
    fn edit<E: Editable>(&self, mut content: E) -> Result<(), CommandFailure> {
        let &Self { context, cluster, key, shown, .. } = self;
        let file = write_temp_file(&content.text()?, E::SUFFIX)
            .map_err(|error| CommandFailure::plain(format_args!("cannot write a temporary file: {error}")))?;

        // Each iteration opens the editor once. It repeats if the text is refused and the user wants to fix it.
        loop {
            signals::leave_interrupt_to_editor()?;
            open_editor(&file)?;
            signals::print_before_exit(format!(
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
            let (failure, is_reverted) = match verdict::finish(context, cluster, key, Undo::Automatic, print)
            {
                Ok(()) => return Ok(()),
                Err(VerdictFailure::Reverted(failure)) => (failure, true),
                Err(VerdictFailure::Other(failure)) => (failure, false),
            };
            show(&failure);
            if !is_reverted || !wants_to_edit_again() {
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
            ApplyError::Unconfirmed(failure) => Self::Unconfirmed(failure),
            ApplyError::TooLarge(failure)
            | ApplyError::ValueTooLarge(failure)
            | ApplyError::NoSpace(failure)
            | ApplyError::Failed(failure) => Self::Refused(failure),
            ApplyError::NoTransactions => refused(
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

/// The value of one key, which is edited as plain text.
struct EditedValue<'a> {
    target: &'a EditTarget<'a>,
    /// `None` if the key does not exist yet.
    before: Option<StoredNode>,
}

impl Editable for EditedValue<'_> {
    const SUFFIX: &'static str = ".txt";

    fn text(&self) -> Result<String, CommandFailure> {
        let shown = self.target.shown;
        match &self.before {
            // The server has replaced the bytes that are not UTF-8 with U+FFFD. Writing that text back would
            // corrupt the value.
            Some(StoredNode { content: StoredContent::Lossy(_), .. }) => {
                Err(CommandFailure::plain(format_args!(
                    "nothing was changed: the value of {shown} is not UTF-8; use `spinney set {shown} < FILE` to replace it"
                )))
            }
            Some(node) => Ok(String::from_utf8_lossy(node.value()).into_owned()),
            None => Ok(String::new()),
        }
    }

    fn save(&self, text: &str) -> Result<Option<u64>, SaveError> {
        let shown = self.target.shown;
        let value = without_added_newline(&self.text().map_err(SaveError::Refused)?, text.as_bytes());
        match &self.before {
            Some(node) if node.value() == value => Ok(None),
            // The user closed the editor without typing anything, perhaps because the key was mistyped.
            None if value.is_empty() => Err(SaveError::Empty(CommandFailure::plain(format_args!(
                "nothing was changed: {shown} does not exist, and the text is empty; use `spinney set {shown} ''` for an empty \
                 value"
            )))),
            // Only a transaction keeps the exact deadline. A key that is kept alive needs a compare-and-swap to stay so.
            Some(node) if node.ttl.is_some() && !node.is_kept_alive() && !node.is_key_lossy => {
                Ok(Some(self.target.backend.apply(&[ImportStep::overwrite(node, value)], false, None)?))
            }
            _ => self.compare_and_swap(value).map(Some),
        }
    }

    fn refresh_indexes(&mut self) {
        let &EditTarget { context, cluster, key, .. } = self.target;
        if let Some(before) = &mut self.before
            && let Ok(current) = cluster.get(
                &GetRequest { key, quorum: true, hidden: true, ..GetRequest::default() },
                context.deadline(),
            )
            && current.node.value.as_bytes() == before.value()
        {
            *before = current.node.into();
        }
    }
}

impl EditedValue<'_> {
    /// Writes `value` with the key's TTL, unless another client has changed or created the key since it was read.
    fn compare_and_swap(&self, value: &[u8]) -> Result<u64, SaveError> {
        let &EditTarget { context, cluster, key, .. } = self.target;
        let put = PutRequest { key, value: Some(value), ..PutRequest::default() };
        let put = match &self.before {
            Some(node) => {
                PutRequest { prev_index: node.modified, ttl: node.ttl.map_or(0, u64::cast_signed), ..put }
            }
            None => PutRequest { exist: PrevExist::No, ..put },
        };

        cluster.put(&put, context.deadline()).map(|response| response.node.modified_index).map_err(|error| {
            let failure = CommandFailure::server(&error);
            match error.code() {
                _ if error.is_unconfirmed() => SaveError::Unconfirmed(failure),
                // These codes are etcd's "Key not found", "Compare failed" and "Key already exists".
                Some(100 | 101 | 105) => SaveError::Conflict(failure),
                _ => SaveError::Refused(failure),
            }
        })
    }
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

/// Edits a directory as one YAML document, which is written as by `export` and saved as by `import --prune`.
///
/// The text is compared with the keys as they were when the editor was opened. So only the user's own changes
/// are written, and a key that another client has added meanwhile is not pruned.
struct EditedDirectory<'a> {
    target: &'a EditTarget<'a>,
    key: String,
    /// `None` if the directory does not exist yet.
    before: Option<StoredNode>,
    /// The part of `before` that the editor shows.
    document: Document,
}

impl<'a> EditedDirectory<'a> {
    fn read(target: &'a EditTarget<'a>, key: String) -> Result<Self, CommandFailure> {
        let gone = || CommandFailure::plain(format_args!("another client has just removed {}", target.shown));
        // The usual permission `/app/*` covers `/app/`, but not `/app`.
        let before =
            target.backend.read(&below(&key, ""), true)?.node.filter(StoredNode::is_dir).ok_or_else(gone)?;
        let document = editable_document(&key, before.clone()).ok_or_else(gone)?;
        Ok(Self { target, key, before: Some(before), document })
    }

    fn new(target: &'a EditTarget<'a>, key: String) -> Self {
        Self { target, key, before: None, document: Document::Directory(Children::new()) }
    }

    /// Fails if another client has changed what the user has changed in `wanted`. The transaction checks only the
    /// keys that it writes, so it would miss that a list was renumbered, or that their directory was removed.
    /// Returns the store's index.
    fn check_conflicts(&self, wanted: &Document) -> Result<u64, SaveError> {
        let stored = self.target.backend.read(&below(&self.key, ""), true).map_err(SaveError::Refused)?;
        let current = stored.node.and_then(|node| editable_document(&self.key, node));
        let shown = self.before.as_ref().map(|_| &self.document);
        match find_conflict(&self.key, [shown, Some(wanted), current.as_ref()]) {
            Some(key) => Err(SaveError::Conflict(CommandFailure::with_code(
                format_args!("{} is no longer what the editor has shown", terminal::name(&key)),
                exit::SERVER_ERROR,
            ))),
            None => Ok(stored.index),
        }
    }

    /// Plans the changes that lead to `wanted`, which has these `lists`, and prints them after the parser's `notes`.
    fn plan(
        &self,
        wanted: &Document,
        lists: BTreeSet<String>,
        notes: &[String],
        index: u64,
    ) -> Result<ImportPlan, CommandFailure> {
        if let Some(key) = self.before.as_ref().and_then(|before| find_unseen(before, &self.document, wanted))
        {
            return Err(CommandFailure::plain(format_args!(
                "{} exists, but was not shown, because it is hidden or binary, has a TTL or a lease, or belongs to a queue; remove it \
                 from the text, and change that key by itself",
                terminal::name(key)
            )));
        }

        let mut before = self.before.clone();
        before.iter_mut().for_each(leave_out_hidden);
        let outline = self.target.backend.outline(&self.key)?;
        let settings = outline.directories.clone();
        let rules = ImportRules { prune: true, settings, lists, index, ..ImportRules::default() };
        let mut plan =
            ImportPlan::new(&self.key, before.as_ref(), wanted, rules).map_err(CommandFailure::plain)?;
        plan.keep_secrets(&BTreeSet::new(), &[], self.before.as_ref(), &outline);
        if transactions(&plan.steps, ApplyOptions { one_by_one: false, with_hidden: false }) > 1 {
            return Err(CommandFailure::plain(
                "the changes do not fit into one transaction; save the text with `spinney import --prune`",
            ));
        }

        let mask = SecretMask::of(self.target.context, outline);
        let show = || {
            let mut out = io::BufWriter::new(anstream::stdout().lock());
            for note in notes {
                writeln!(out, "{note}")?;
            }
            plan.show(&mut out, &mask)?;
            plan.show_kept(&mut out, &self.key, true)?;
            out.flush()
        };
        before_change(show())?;
        Ok(plan)
    }
}

impl Editable for EditedDirectory<'_> {
    const SUFFIX: &'static str = ".yaml";

    fn text(&self) -> Result<String, CommandFailure> {
        if self.before.is_none() {
            return Ok(NEW_HEADING.to_owned());
        }
        let text = formats::write(&self.document, None, TextFormat::Yaml, true)
            .map_err(|error| CommandFailure::plain(error.at(&self.key)))?;
        Ok(format!("{HEADING}{text}"))
    }

    fn save(&self, text: &str) -> Result<Option<u64>, SaveError> {
        // Editors on Windows may add a byte order mark.
        let text = text.trim_start_matches('\u{feff}');
        let mut content = formats::read_selected(text, TextFormat::Yaml, &self.key, Selection::default())
            .map_err(|error| SaveError::Refused(CommandFailure::plain(error.at(&self.key))))?;
        let Some(mut wanted) = content.document else {
            let purpose = if self.before.is_some() { "to delete all keys" } else { "for an empty directory" };
            let reason = format!("nothing was changed: the text is empty; write {{}} {purpose}");
            return Err(SaveError::Empty(CommandFailure::plain(reason)));
        };
        if !content.without_value.is_empty() {
            return Err(SaveError::Refused(CommandFailure::plain(format_args!(
                "there is no value for {}; put a value that begins with # in quotes, write \"\" for an empty one, or \
                 remove the line to delete the key",
                terminal::list(&Vec::from_iter(content.without_value))
            ))));
        }
        if let Some(before) = &self.before {
            let mut keys = FileKeys {
                nulls: &mut content.without_value,
                lists: &mut content.lists,
                secrets: &mut content.secrets,
            };
            stored_spelling::follow(&mut wanted, before, HiddenKeyPolicy::Refuse, &mut keys)
                .map_err(|reason| SaveError::Refused(CommandFailure::plain(reason)))?;
        }
        if wanted == self.document && self.before.is_some() {
            return Ok(None);
        }

        let index = self.check_conflicts(&wanted)?;
        let plan = self.plan(&wanted, content.lists, &content.notes, index).map_err(SaveError::Refused)?;
        if plan.steps.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.target.backend.apply(&plan.steps, false, None)?))
    }

    fn refresh_indexes(&mut self) {
        if let Ok(current) = Self::read(self.target, self.key.clone())
            && current.document == self.document
        {
            *self = current;
        }
    }
}

/// Returns a key below `stored` that `wanted` names although it is missing from `shown`. The user mistakes it
/// for a new key, so saving would replace a value, or prune a directory, that they have not seen.
fn find_unseen<'a>(stored: &'a StoredNode, shown: &Document, wanted: &Document) -> Option<&'a str> {
    let StoredContent::Directory(nodes) = &stored.content else { return None };
    // An empty list has a mark that the user has not typed.
    if wanted.is_empty_list() {
        return None;
    }
    nodes.iter().find_map(|node| {
        let wanted = child(wanted, name(&node.key))?;
        match child(shown, name(&node.key)) {
            Some(shown) => find_unseen(node, shown, wanted),
            None => Some(node.key.as_str()),
        }
    })
}

/// Returns a key at or below `key` that has changed both from `shown` to `wanted`, and from `shown` to `current`.
///
/// A list counts as one value, because its indexes refer to other items after an insertion or a removal.
fn find_conflict(key: &str, [shown, wanted, current]: [Option<&Document>; 3]) -> Option<String> {
    use Document::Directory;

    if shown == wanted || shown == current {
        return None;
    }

    let is_list = shown.and_then(Document::elements).is_some();
    match (shown, wanted, current) {
        (Some(Directory(shown)), Some(Directory(wanted)), Some(Directory(current))) if !is_list => {
            let added = wanted.keys().filter(|name| !shown.contains_key(*name));
            shown.keys().chain(added).find_map(|name| {
                find_conflict(&below(key, name), [shown.get(name), wanted.get(name), current.get(name)])
            })
        }
        _ => Some(key.to_owned()),
    }
}

fn child<'a>(document: &'a Document, name: &str) -> Option<&'a Document> {
    let Document::Directory(children) = document else { return None };
    children.get(name)
}

/// Removes the hidden keys from `stored`. The editor has not shown them, so they must not be pruned. The
/// records of settings stay, because the plan has to update them.
fn leave_out_hidden(stored: &mut StoredNode) {
    let StoredContent::Directory(nodes) = &mut stored.content else { return };
    nodes.retain(|node| !is_hidden(name(&node.key)) || is_settings_record(name(&node.key)));
    nodes.iter_mut().for_each(leave_out_hidden);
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
