//! `export`: prints the keys below a directory in a file format.

use std::io::{self, Write as _};

use crate::cli::args::{Export, TextFormat};
use crate::cli::context::CommandContext;
use crate::cli::failure::Failure;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};
use crate::cli::transfer::backend::{Backend, Found};
use crate::cli::transfer::current::{Content, Current};
use crate::cli::transfer::document::{Children, Document, FormatError, below, name};
use crate::cli::transfer::formats::{self, Metadata, Variables};
use crate::compat::url::clean_path;
use crate::state::tree::v3::ESCAPE;

pub(crate) fn run(context: &CommandContext, export: &Export) -> Result<(), Failure> {
    let key = directory(&export.key)?;
    let shown = terminal::name(&key);
    if export.env_prefix.is_some() && export.format != TextFormat::Env {
        return Err(Failure::plain("--env-prefix is for .env files; remove it, or set --format env"));
    }
    let backend = Backend::open_read_only(context, export.data_dir.as_deref())?;
    let Found { node, index, has_hidden } = backend.read(&key, true)?;
    let Some(node) = node else {
        return Err(Failure::plain(format_args!("{shown} does not exist")));
    };
    if !node.is_dir() {
        return Err(Failure::plain(format_args!("{shown} is a value, not a directory; use `spinney get`")));
    }
    let mut exporter = Exporter {
        directory: key.trim_end_matches('/'),
        format: export.format,
        all: export.all,
        has_leases: has_hidden,
        with_ttl: export.all || export.with_ttl,
        metadata: Metadata { index: Some(index), ..Metadata::default() },
        omitted: OmittedKeys::default(),
    };
    let document = exporter.document(node).ok_or_else(|| Failure::plain("the key is not UTF-8"))?;
    let Exporter { metadata, omitted, .. } = exporter;
    let (text, notes) =
        file(export, &key, &document, &metadata).map_err(|error| Failure::plain(error.at(&key)))?;
    io::stdout().write_all(text.as_bytes())?;
    notes.iter().for_each(|note| eprintln!("{note}"));
    omitted.report();
    if export.with_ttl && !export.all && !metadata.ttl.is_empty() {
        let keys = count(metadata.ttl.len(), "key", "keys");
        eprintln!(
            "{keys} will not expire after an import, since --with-ttl exports values only; use --all to keep TTLs"
        );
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

/// Formats the keys of the directory `key`. Returns the text, and notes about it.
fn file(
    export: &Export,
    key: &str,
    document: &Document,
    metadata: &Metadata,
) -> Result<(String, Vec<String>), FormatError> {
    let metadata = export.all.then_some(metadata);
    let needs_prefix = export.format == TextFormat::Env && document.has_directories();
    let default_prefix = formats::default_prefix(key).filter(|_| needs_prefix);
    let Some(prefix) = export.env_prefix.as_ref().or(default_prefix.as_ref()) else {
        return Ok((formats::write(document, metadata, export.format, export.lists)?, Vec::new()));
    };
    let variables = Variables::of(document, prefix)?;
    let Variables { empty, respelled, .. } = &variables;
    if let Some(path) = empty.iter().chain(respelled).next().filter(|_| export.all) {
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
        let (number, keys) = (count(respelled.len(), "key has", "keys have"), keys(respelled));
        notes.push(format!(
            "{number} capitals or - ({keys}): where such a key is missing, `import` creates it in lower case and with _"
        ));
    }
    Ok((formats::write_variables(&variables, metadata, prefix)?, notes))
}

/// Returns the key in an argument, without `.`, `..` and a slash at the end.
pub(super) fn directory(argument: &std::ffi::OsStr) -> Result<String, Failure> {
    let Some(argument) = argument.to_str() else {
        return Err(Failure::plain("the key is not UTF-8"));
    };
    let clean = String::from_utf8(clean_path(argument.as_bytes()).into_owned())
        .expect("UTF-8 that is split at slashes stays UTF-8");
    let trimmed = clean.trim_end_matches('/');
    Ok(if trimmed.is_empty() { "/".to_owned() } else { trimmed.to_owned() })
}

/// Rejects an empty key, for commands that change all keys below a directory. It comes from an unset variable of a script,
/// and would stand for the whole store.
pub(super) fn reject_empty_key(argument: &std::ffi::OsStr) -> Result<(), Failure> {
    if argument.is_empty() {
        return Err(Failure::plain("nothing was changed: the key is empty; use / for all keys"));
    }
    Ok(())
}

/// Converts the content of a store to that of a file.
struct Exporter<'a> {
    /// Exported directory, without a slash at the end.
    directory: &'a str,
    format: TextFormat,
    /// Whether hidden keys are included.
    all: bool,
    /// Whether the source is Spinney, where a renewed key belongs to the lease of a process.
    has_leases: bool,
    /// Whether keys with a TTL are included.
    with_ttl: bool,
    metadata: Metadata,
    omitted: OmittedKeys,
}

/// Keys that an exported file lacks.
#[derive(Default)]
struct OmittedKeys {
    /// Number of keys with a TTL.
    with_ttl: usize,
    /// Number of keys that belong to leases of etcd's v3 API. An import would make them permanent.
    leased: usize,
    /// Hidden keys, without the keys below them.
    hidden: Vec<String>,
    /// Keys that the format cannot represent, with the reason.
    not_representable: Vec<(String, &'static str)>,
}

impl Exporter<'_> {
    /// Converts a node with all nodes below it. Returns `None` if the node is omitted.
    fn document(&mut self, node: Current) -> Option<Document> {
        if node.is_key_damaged {
            return self.omit(&node, "its name is not UTF-8");
        }
        if let Some(ttl) = node.ttl {
            self.metadata.ttl.insert(self.path(&node), ttl);
        }
        if self.has_leases && node.is_renewed() {
            self.metadata.renewed.push(self.path(&node));
        }
        match node.content {
            Content::Directory(nodes) => {
                let mut children = Children::new();
                for node in nodes {
                    let name = name(&node.key).to_owned();
                    // No key is hidden for clients of the v3 API. A variable cannot have such a name.
                    let is_v3 = name.starts_with(ESCAPE) && self.format != TextFormat::Env;
                    if !self.all && name.starts_with('_') && !is_v3 {
                        self.omitted.hidden.push(node.key);
                    } else if node.has_lease {
                        self.omitted.leased += 1;
                    } else if !self.with_ttl && node.ttl.is_some() {
                        self.omitted.with_ttl += 1;
                    } else {
                        children.extend(self.document(node).map(|document| (name, document)));
                    }
                }
                Some(Document::Directory(children))
            }
            Content::Value(value)
                if formats::supports_bytes(self.format) || str::from_utf8(&value).is_ok() =>
            {
                Some(Document::Value(value))
            }
            Content::Value(_) => self.omit(&node, "its value is not UTF-8; use --format yaml"),
            Content::Damaged(_) => {
                let reason = "its value is not UTF-8, which servers cannot send; use `spinney export --data-dir DIR \
                              --format yaml`";
                self.omit(&node, reason)
            }
        }
    }

    /// Returns the path of a node below the exported directory.
    fn path(&self, node: &Current) -> String {
        node.key.strip_prefix(self.directory).unwrap_or(&node.key).trim_start_matches('/').to_owned()
    }

    fn omit(&mut self, node: &Current, reason: &'static str) -> Option<Document> {
        for leaf in node.leaves() {
            self.metadata.omitted.push(self.path(leaf));
        }
        self.omitted.not_representable.push((node.key.clone(), reason));
        None
    }
}

impl OmittedKeys {
    /// Prints the omitted keys to stderr.
    fn report(&self) {
        for (key, reason) in &self.not_representable {
            eprintln!("omitted {}: {reason}", terminal::name(key));
        }
        if self.with_ttl > 0 {
            let keys = count(self.with_ttl, "key", "keys");
            eprintln!("omitted {keys} with a TTL; use --all to include such keys");
        }
        if self.leased > 0 {
            eprintln!("omitted {} with a lease of the v3 API", count(self.leased, "key", "keys"));
        }
        if !self.hidden.is_empty() {
            let keys = count(self.hidden.len(), "hidden key", "hidden keys");
            eprintln!("omitted {keys} ({}); use --all to include them", list(&self.hidden));
        }
    }
}

/// Prints the names of users and roles to stderr. No exported file contains them.
fn report_users_and_roles(backend: &Backend<'_>) {
    let [users, roles] = match backend.users_and_roles() {
        Ok(names) => names,
        Err(error) => return eprintln!("omitted users and roles, if there are any: {error}"),
    };
    let kinds = [(users, "user", "users"), (roles, "role", "roles")];
    let kinds = kinds.iter().filter(|(names, ..)| !names.is_empty());
    let kinds =
        kinds.map(|(names, one, many)| format!("{} ({})", count(names.len(), one, many), list(names)));
    let kinds: Vec<_> = kinds.collect();
    if !kinds.is_empty() {
        let kinds = kinds.join(" and ");
        eprintln!(
            "omitted {kinds}; use `spinney user add`, `role add` and `role grant` to create them elsewhere"
        );
    }
}
