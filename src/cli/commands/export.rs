//! `export`: prints the keys below a directory in a file format.

use std::io::{self, Write as _};

use crate::cli::args::{Export, TextFormat};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};
use crate::cli::transfer::backend::{Backend, StoredSubtree};
use crate::cli::transfer::document::{Children, Document, FormatError, below, name};
use crate::cli::transfer::formats::{self, ExportedVariables, Metadata};
use crate::cli::transfer::stored::{StoredContent, StoredNode};
use crate::compat::url::clean_path;
use crate::state::tree::v3::ESCAPE;

pub(crate) fn run(context: &CommandContext, export: &Export) -> Result<(), CommandFailure> {
    let key = normalize_key(&export.key)?;
    let shown = terminal::name(&key);
    if export.env_prefix.is_some() && export.format != TextFormat::Env {
        return Err(CommandFailure::plain("--env-prefix is for .env files; remove it, or set --format env"));
    }

    let backend = Backend::open_read_only(context, export.data_dir.as_deref())?;
    let StoredSubtree { node, index, has_hidden } = backend.read_at(&key, true, export.at)?;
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
        // Only Spinney can list hidden keys, so this tells it apart from etcd.
        has_leases: has_hidden,
        metadata: Metadata { index: Some(index), ..Metadata::default() },
        omitted: OmittedKeys::default(),
    };
    let document = exporter.document(node).ok_or_else(|| CommandFailure::plain("the key is not UTF-8"))?;
    let Exporter { metadata, omitted, .. } = exporter;
    let (text, notes) = format_file(export, &key, &document, &metadata)
        .map_err(|error| CommandFailure::plain(error.at(&key)))?;
    io::stdout().write_all(text.as_bytes())?;

    // Tell the user what the file lacks. This goes to stderr, so that it does not end up in the file.
    for note in &notes {
        eprintln!("{note}");
    }
    omitted.report(if export.entries { "--all instead of --entries" } else { "--all" });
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

/// Returns what `export` writes of the directory `key` without any flags, or `None` if its name is not UTF-8.
pub(super) fn plain_document(key: &str, node: StoredNode, format: TextFormat) -> Option<Document> {
    let mut exporter = Exporter {
        directory: key.trim_end_matches('/'),
        format,
        all: false,
        has_leases: false,
        metadata: Metadata::default(),
        omitted: OmittedKeys::default(),
    };
    exporter.document(node)
}

/// Formats the exported directory `key` in the requested format. Returns the file's text, and notes for the
/// user about how keys were converted into variables.
fn format_file(
    export: &Export,
    key: &str,
    document: &Document,
    metadata: &Metadata,
) -> Result<(String, Vec<String>), FormatError> {
    if export.entries
        && let Document::Directory(children) = document
    {
        return Ok((formats::write_entries(children, export.format)?, Vec::new()));
    }
    let metadata = if export.all { Some(metadata) } else { None };

    // A .env file is flat, so subdirectories require names such as `PREFIX__DB__URL`.
    let needs_prefix = export.format == TextFormat::Env && document.has_directories();
    let default_prefix = if needs_prefix { formats::default_prefix(key) } else { None };
    let Some(prefix) = export.env_prefix.as_ref().or(default_prefix.as_ref()) else {
        return Ok((formats::write(document, metadata, export.format, export.lists)?, Vec::new()));
    };

    let variables = ExportedVariables::of(document, prefix)?;
    let ExportedVariables { empty, respelled, .. } = &variables;
    if export.all
        && let Some(path) = empty.first().or(respelled.first())
    {
        let reason =
            "--all makes an exact copy, but variables lose empty keys, capitals and -; use --format yaml";
        return Err(FormatError::new(reason).below(path));
    }

    let keys = |paths: &[String]| list(&paths.iter().map(|path| below(key, path)).collect::<Vec<_>>());
    let mut notes = Vec::new();
    if export.env_prefix.is_none() {
        notes.push(format!(
            "the names have the form {prefix}__DIRECTORY__KEY, since there are directories; use --env-prefix for another prefix"
        ));
    }
    if !empty.is_empty() {
        let number = count(empty.len(), "empty key", "empty keys");
        notes.push(format!("omitted {number} ({}): an empty variable counts as unset", keys(empty)));
    }
    if !respelled.is_empty() {
        let number = count(respelled.len(), "key has", "keys have");
        let keys = keys(respelled);
        notes.push(format!(
            "{number} capitals or - ({keys}): where such a key is missing, `import` creates it in lower case and with _"
        ));
    }
    Ok((formats::write_variables(&variables, metadata, prefix)?, notes))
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

/// Converts the keys read from a store into a document to export, and records their TTLs and the keys that it
/// leaves out.
struct Exporter<'a> {
    /// Exported directory, without a slash at the end.
    directory: &'a str,
    format: TextFormat,
    /// Whether hidden keys are included.
    all: bool,
    /// Whether keys with a renewed TTL are marked in the metadata as belonging to a running process. This is
    /// true for an export from Spinney, and false for an export from etcd.
    has_leases: bool,
    metadata: Metadata,
    omitted: OmittedKeys,
}

/// The keys that an export leaves out, grouped by the reason.
#[derive(Default)]
struct OmittedKeys {
    /// The number of keys that were left out because they have a TTL.
    with_ttl: usize,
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
        if self.has_leases && node.is_renewed() {
            self.metadata.renewed.push(self.path(&node));
        }

        match node.content {
            StoredContent::Directory(nodes) => {
                let mut children = Children::new();
                for node in nodes {
                    let name = name(&node.key).to_owned();
                    // The escaped name of a v3 key begins with `_`, but is not hidden from v3 clients, so it
                    // is exported. The exception is a .env file, because a variable cannot have such a name.
                    let is_v3 = name.starts_with(ESCAPE) && self.format != TextFormat::Env;
                    if !self.all && name.starts_with('_') && !is_v3 {
                        self.omitted.hidden.push(node.key);
                    } else if node.has_lease {
                        self.omitted.leased += 1;
                    } else if !self.all && node.ttl.is_some() {
                        self.omitted.with_ttl += 1;
                    } else if let Some(document) = self.document(node) {
                        children.insert(name, document);
                    }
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

    /// Returns the path of a node below the exported directory.
    fn path(&self, node: &StoredNode) -> String {
        node.key.strip_prefix(self.directory).unwrap_or(&node.key).trim_start_matches('/').to_owned()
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
    /// Prints the omitted keys to stderr, and the `flag` that would include them.
    fn report(&self, flag: &str) {
        for (key, reason) in &self.not_representable {
            eprintln!("omitted {}: {reason}", terminal::name(key));
        }
        if self.with_ttl > 0 {
            let keys = count(self.with_ttl, "key", "keys");
            eprintln!("omitted {keys} with a TTL; use {flag} to include such keys");
        }
        if self.leased > 0 {
            eprintln!("omitted {} with a lease of the v3 API", count(self.leased, "key", "keys"));
        }
        if !self.hidden.is_empty() {
            let keys = count(self.hidden.len(), "hidden key", "hidden keys");
            eprintln!("omitted {keys} ({}); use {flag} to include them", list(&self.hidden));
        }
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
