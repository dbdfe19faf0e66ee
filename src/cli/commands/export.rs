//! `export`: prints the keys below a directory in a file format.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use crate::base::model::key::{FIRST_VALUES_NAME, SECRET_MARKS_NAME};
use crate::base::node::list::item_rank;
use crate::cli::args::{Export, TextFormat};
use crate::cli::bookkeeping::{is_hidden, is_settings_record};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};
use crate::cli::transfer::backend::{Backend, StoredSubtree};
use crate::cli::transfer::document::{Children, Document, FormatError, below, name};
use crate::cli::transfer::formats::{self, ExportedVariables, Metadata, Selection};
use crate::cli::transfer::queues;
use crate::cli::transfer::stored::{StoredContent, StoredNode};
use crate::compat::url::clean_path;
use crate::settings::Outline;
use crate::state::tree::v3::ESCAPE;
use crate::typed::write::{BINDING_NAME, WHOLE_LIST};

pub(crate) fn run(context: &CommandContext, export: &Export) -> Result<(), CommandFailure> {
    let key = normalize_key(&export.key)?;
    let shown = terminal::name(&key);
    if export.env_prefix.is_some() && export.format != TextFormat::Env {
        return Err(CommandFailure::plain("--env-prefix is for .env files; remove it, or set --format env"));
    }

    let backend = if export.stale {
        Backend::connect_stale(context)?
    } else {
        Backend::open_read_only(context, export.data_dir.as_deref())?
    };
    let StoredSubtree { node, index, has_hidden } = backend
        .read_at(&key, true, export.at)
        .map_err(|failure| suggest_stale(context, export, &key, failure))?;
    let Some(node) = node else {
        return Err(CommandFailure::plain(match export.at {
            Some(at) => {
                format!("{shown} did not exist at index {at}; `spinney history {shown}` shows the indexes")
            }
            None => format!("{shown} does not exist"),
        }));
    };
    if !node.is_dir() {
        return Err(CommandFailure::plain(format_args!(
            "{shown} is a value, not a directory; use `spinney get`"
        )));
    }

    let mut exporter = Exporter {
        directory: key.trim_end_matches('/'),
        format: export.format,
        all: export.all,
        lists: export.writes_lists(),
        has_entries: export.entries,
        omits_hidden: export.entries,
        omits_queues: false,
        outline: backend.outline(&key)?,
        secrets: BTreeSet::new(),
        metadata: Metadata { index: Some(index), ..Metadata::default() },
        omitted: OmittedKeys::default(),
    };
    let document = exporter.document(node).ok_or_else(|| CommandFailure::plain("the key is not UTF-8"))?;
    let Exporter { metadata, secrets, omitted, .. } = exporter;
    let metadata = export.all.then_some(&metadata);
    let ExportedFile { text, mut notes, mut losses } = format_file(export, &key, &document, metadata)
        .map_err(|error| CommandFailure::plain(error.at(&key)))?;
    notes.extend(omitted.notes());
    losses.extend(omitted.losses(if export.entries { "--all instead of --entries" } else { "--all" }));
    if !export.partial && !losses.is_empty() {
        let lines: String = losses.iter().map(|loss| format!("cannot export {loss}\n")).collect();
        return Err(CommandFailure::plain(format_args!(
            "{lines}nothing was exported; use --partial to export the rest"
        )));
    }
    let text = formats::mark_secrets(text, export.format, export.entries, metadata, &secrets);
    io::stdout().write_all(text.as_bytes())?;

    // Tell the user what the file lacks. This goes to stderr, so that it does not end up in the file.
    for note in &notes {
        eprintln!("{note}");
    }
    for loss in &losses {
        eprintln!("omitted {loss}");
    }
    if !has_hidden && (export.all || key == "/") {
        eprintln!(
            "omitted hidden keys, if there are any: this server cannot list them; use `spinney export --all /_NAME` for each \
             hidden directory"
        );
    }
    if key == "/" {
        report_users_and_roles(&backend);
    }
    Ok(())
}

/// Adds the advice to use `--stale` to the `failure` of a read of `key`, if that would have helped.
fn suggest_stale(
    context: &CommandContext,
    export: &Export,
    key: &str,
    failure: CommandFailure,
) -> CommandFailure {
    let needs_quorum = !export.stale && export.data_dir.is_none();
    let read_stale = || Backend::connect_stale(context)?.read_at(key, true, export.at);
    if !needs_quorum || read_stale().is_err() {
        return failure;
    }
    let advice = "A member answers, but no majority has confirmed that it is up to date. If too many members are down, waiting \
                  does not help: add --stale to export what that member has, which may lack acknowledged writes.";
    CommandFailure::with_code(format_args!("{}\n{advice}", failure.text().trim_end()), failure.code())
}

/// Returns what `edit` shows of the directory `key`, or `None` if its name is not UTF-8.
pub(super) fn editable_document(key: &str, node: StoredNode) -> Option<Document> {
    let mut exporter = Exporter {
        directory: key.trim_end_matches('/'),
        format: TextFormat::Yaml,
        all: false,
        lists: true,
        has_entries: false,
        omits_hidden: true,
        omits_queues: true,
        outline: Outline::default(),
        secrets: BTreeSet::new(),
        metadata: Metadata::default(),
        omitted: OmittedKeys::default(),
    };
    exporter.document(node)
}

#[derive(Default)]
struct ExportedFile {
    text: String,
    notes: Vec<String>,
    /// What an import of the file would not bring back.
    losses: Vec<String>,
}

/// Formats the exported directory `key` in the requested format.
fn format_file(
    export: &Export,
    key: &str,
    document: &Document,
    metadata: Option<&Metadata>,
) -> Result<ExportedFile, FormatError> {
    if export.entries
        && let Document::Directory(children) = document
    {
        let text = formats::write_entries(children, export.format)?;
        return Ok(ExportedFile { text, ..ExportedFile::default() });
    }

    // A .env file is flat, so subdirectories require names such as `PREFIX__DB__URL`.
    let needs_prefix = export.format == TextFormat::Env && document.has_directories();
    let default_prefix = if needs_prefix { formats::default_prefix(key) } else { None };
    let Some(prefix) = export.env_prefix.as_ref().or(default_prefix.as_ref()) else {
        let text = formats::write(document, metadata, export.format, export.writes_lists())?;
        check_round_trip(&text, export.format, key, document)?;
        return Ok(ExportedFile { text, ..ExportedFile::default() });
    };

    let variables = ExportedVariables::of(document, prefix, metadata)?;
    let empty = &variables.empty;
    if export.all
        && let Some(path) = empty.first()
    {
        let reason = "--all makes an exact copy, but variables lose empty keys; use --format yaml";
        return Err(FormatError::new(reason).below(path));
    }

    let keys = |paths: &[String]| list(&paths.iter().map(|path| below(key, path)).collect::<Vec<_>>());
    let mut notes = Vec::new();
    if export.env_prefix.is_none() {
        notes.push(format!(
            "the names have the form {prefix}__DIRECTORY__KEY, since there are directories; use --env-prefix for another prefix"
        ));
    }
    let mut losses = Vec::new();
    if !empty.is_empty() {
        let number = count(empty.len(), "empty key", "empty keys");
        losses.push(format!("{number} ({}): an empty variable counts as unset", keys(empty)));
    }
    Ok(ExportedFile { text: formats::write_variables(&variables, metadata, prefix)?, notes, losses })
}

/// Fails unless `import` reads `text` as `document`. Some names make a file look like a dump of etcd, for example.
fn check_round_trip(
    text: &str,
    format: TextFormat,
    key: &str,
    document: &Document,
) -> Result<(), FormatError> {
    let read = formats::read_selected(text, format, key, Selection::default());
    let empty = Document::Directory(Children::new());
    if let Ok(read) = read {
        // An import does not mark its own directory as an empty list.
        let read = read.document.as_ref().unwrap_or(&empty);
        if read == document || document.is_empty_list() && *read == empty {
            return Ok(());
        }
    }
    Err(FormatError::new("`import` would not read these keys back from such a file; use another --format"))
}

/// Normalises a key from the command line: resolves `.` and `..`, and removes a trailing slash.
pub(super) fn normalize_key(argument: &std::ffi::OsStr) -> Result<String, CommandFailure> {
    let Some(argument) = argument.to_str() else {
        return Err(CommandFailure::plain("the key is not UTF-8"));
    };
    let clean = String::from_utf8(clean_path(argument.as_bytes()).into_owned())
        .expect("UTF-8 that is split at slashes stays UTF-8");
    let trimmed = clean.trim_end_matches('/');
    Ok(if trimmed.is_empty() { "/".to_owned() } else { trimmed.to_owned() })
}

/// Rejects an empty key, for commands that change everything below a directory. An empty argument usually
/// comes from an unset variable in a script, and would otherwise select the whole store.
pub(super) fn reject_empty_key(argument: &std::ffi::OsStr) -> Result<(), CommandFailure> {
    if argument.is_empty() {
        return Err(CommandFailure::plain("nothing was changed: the key is empty; use / for all keys"));
    }
    Ok(())
}

/// Converts the keys read from a store into a document to export, and records their TTLs, the secrets and the keys
/// that it leaves out.
struct Exporter<'a> {
    /// Exported directory, without a slash at the end.
    directory: &'a str,
    format: TextFormat,
    /// Whether the export is an exact copy, which includes keys with a TTL and the records of settings.
    all: bool,
    /// Whether directories with the children 0, 1, 2 and so on become lists.
    lists: bool,
    /// Whether the keys are the entries of a table.
    has_entries: bool,
    omits_hidden: bool,
    omits_queues: bool,
    /// Declares secrets, in addition to the values that were written as such.
    outline: Outline,
    /// The paths of the secret values in the document.
    secrets: BTreeSet<String>,
    metadata: Metadata,
    omitted: OmittedKeys,
}

/// The keys that an export leaves out, grouped by the reason.
#[derive(Default)]
struct OmittedKeys {
    /// The number of keys that were left out because they have a TTL.
    with_ttl: usize,
    /// The number of keys that were left out because a process keeps them alive.
    held: usize,
    /// The number of keys that were left out because they are attached to a lease of etcd's v3 API. Importing
    /// them would make them permanent.
    leased: usize,
    /// The keys that were left out because their name begins with `_`. For a directory, the keys below it are
    /// not listed.
    hidden: Vec<String>,
    /// Keys that the format cannot represent, with the reason.
    not_representable: Vec<(String, &'static str)>,
}

impl Exporter<'_> {
    /// Converts a node with all nodes below it. Returns `None` if the node is omitted.
    fn document(&mut self, node: StoredNode) -> Option<Document> {
        if node.is_key_lossy {
            return self.omit(&node, "its name is not UTF-8");
        }
        if let Some(ttl) = node.ttl {
            self.metadata.ttl.insert(self.path(&node), ttl);
        }
        if node.is_kept_alive() {
            self.metadata.renewed.push(self.path(&node));
        }
        if node.is_masked(&self.outline) {
            self.secrets.insert(self.path(&node));
        }

        let is_queue = node.is_queue();
        let tickets =
            (is_queue && !self.omits_queues).then(|| queues::stored_tickets(|part| node.child(part)));
        match node.content {
            StoredContent::Directory(nodes) => {
                let mut children = Children::new();
                for node in nodes {
                    let name = name(&node.key).to_owned();
                    if self.has_entries && name == SECRET_MARKS_NAME {
                        // The marks are no entry. The table writes them again with its next secret.
                    } else if is_queue
                        && queues::is_part(&name)
                        && (self.omits_queues || queues::belongs_to_workers(&name))
                    {
                        // No file has claims or workers, and `edit` shows no part of a queue.
                    } else if node.has_lease {
                        self.omitted.leased += 1;
                    } else if self.omits_hidden && is_hidden(&name) && !is_settings_record(&name) {
                        self.omitted.hidden.push(node.key);
                    } else if self.format == TextFormat::Env && name.starts_with(ESCAPE) {
                        self.omit(&node, "a variable cannot have the name of this v3 key; use --format yaml");
                    } else if !self.all && node.is_kept_alive() {
                        self.omitted.held += 1;
                    } else if !self.all && node.ttl.is_some() {
                        self.omitted.with_ttl += 1;
                    } else if let Some(document) = self.document(node) {
                        children.insert(name, document);
                    }
                }
                if !self.all {
                    self.remove_settings_records(&mut children);
                }
                if let Some(tickets) = tickets {
                    queues::mark(&mut children, tickets);
                }
                Some(Document::Directory(children))
            }
            StoredContent::Value(value)
                if formats::supports_bytes(self.format) || str::from_utf8(&value).is_ok() =>
            {
                Some(Document::Value(value))
            }
            StoredContent::Value(_) => self.omit(&node, "its value is not UTF-8; use --format yaml"),
            StoredContent::Lossy(_) => {
                let reason = "its value is not UTF-8, which servers cannot send; use `spinney export --data-dir DIR \
                              --format yaml`";
                self.omit(&node, reason)
            }
        }
    }

    /// Removes the keys in which settings record how they read a directory, except for a binding without which the
    /// file would mean something else: numbered keys can be a whole list, or edits of single items of a list in the
    /// application's own file. With its binding, a directory is written as a map. The binding also tells an empty
    /// list from an empty map.
    fn remove_settings_records(&self, children: &mut Children) {
        children.remove(FIRST_VALUES_NAME);
        let Some(binding) = children.remove(BINDING_NAME) else { return };

        let has_items = !children.is_empty() && children.keys().all(|name| item_rank(name).is_some());
        let is_list =
            self.lists && (0..children.len()).all(|number| children.contains_key(&number.to_string()));
        let is_implied = is_list && binding == Document::text(WHOLE_LIST);
        let is_empty_list = children.is_empty() && binding == Document::text(WHOLE_LIST);
        // Variables are meant for programs, which know no bindings.
        if (has_items && !is_implied || is_empty_list) && !self.has_entries && self.format != TextFormat::Env
        {
            children.insert(BINDING_NAME.to_owned(), binding);
        }
    }

    /// Returns the path of a node below the exported directory.
    fn path(&self, node: &StoredNode) -> String {
        node.key.trim_prefix(self.directory).trim_start_matches('/').to_owned()
    }

    /// Records that `node` cannot be exported, and why. Always returns `None`.
    fn omit(&mut self, node: &StoredNode, reason: &'static str) -> Option<Document> {
        for leaf in node.leaves() {
            self.metadata.omitted.push(self.path(leaf));
        }
        self.omitted.not_representable.push((node.key.clone(), reason));
        None
    }
}

impl OmittedKeys {
    /// Describes the keys that belong to running processes. They are no loss, because their holders write them again.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.held > 0 {
            notes.push(format!("omitted {} of locks and registrations", count(self.held, "key", "keys")));
        }
        if self.leased > 0 {
            notes.push(format!("omitted {} with a lease of the v3 API", count(self.leased, "key", "keys")));
        }
        notes
    }

    /// Describes the other keys, with the `flag` that would include them.
    fn losses(&self, flag: &str) -> Vec<String> {
        let mut losses = Vec::new();
        for (key, reason) in &self.not_representable {
            losses.push(format!("{}: {reason}", terminal::name(key)));
        }
        if self.with_ttl > 0 {
            let keys = count(self.with_ttl, "key", "keys");
            losses.push(format!("{keys} with a TTL; use {flag} to include such keys"));
        }
        if !self.hidden.is_empty() {
            let keys = count(self.hidden.len(), "hidden key", "hidden keys");
            losses.push(format!("{keys} ({}); use {flag} to include them", list(&self.hidden)));
        }
        losses
    }
}

/// Warns on stderr that the store's users and roles were not exported, and lists their names. No export ever
/// contains them.
fn report_users_and_roles(backend: &Backend<'_>) {
    let [users, roles] = match backend.users_and_roles() {
        Ok(names) => names,
        Err(error) => return eprintln!("omitted users and roles, if there are any: {error}"),
    };

    let mut kinds = Vec::new();
    for (names, one, many) in [(users, "user", "users"), (roles, "role", "roles")] {
        if !names.is_empty() {
            kinds.push(format!("{} ({})", count(names.len(), one, many), list(&names)));
        }
    }
    if !kinds.is_empty() {
        let kinds = kinds.join(" and ");
        eprintln!(
            "omitted {kinds}; use `spinney user add`, `role add` and `role grant` to create them elsewhere"
        );
    }
}
