//! `snapshot restore`: restores a backup to a new data directory, or one directory of keys to a server.

use std::io::{self, Write as _};
use std::path::Path;

use super::{open, unreadable};
use crate::base::model::ids::Timestamp;
use crate::base::node::leased::is_leased;
use crate::base::node::{Children as Nodes, Node};
use crate::cli::args::{ImportMode, SnapshotRestore};
use crate::cli::commands::export::{normalize_key, reject_empty_key};
use crate::cli::commands::import::{ImportSource, import_source};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::output::{after_change, count};
use crate::cli::terminal;
use crate::cli::transfer::backend::Backend;
use crate::cli::transfer::document::{Children, Document};
use crate::cli::transfer::plan::Lifetimes;
use crate::compat::key_encoding;
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::store::{BackupInfo, Store};

pub(super) fn run(context: &CommandContext, restore: &SnapshotRestore) -> Result<(), CommandFailure> {
    let SnapshotRestore { file, data_dir, prefix, mode, initial_cluster, .. } = restore;
    match (data_dir.as_deref().filter(|directory| !directory.as_os_str().is_empty()), prefix) {
        (Some(directory), _) => {
            reject_several_members(initial_cluster.as_deref())?;
            to_directory(file, directory)
        }
        (None, Some(key)) => {
            reject_empty_key(key)?;
            to_server(context, file, &normalize_key(key)?, mode)
        }
        (None, None) => Err(CommandFailure::plain(
            "--data-dir or --prefix is missing: use --data-dir for a new data directory, or --prefix to restore one directory \
             of keys to the servers in --endpoints",
        )),
    }
}

/// Fails if `--initial-cluster` lists several members. With etcd, operators restore the same backup once for
/// each member. With Spinney, each of those restores would create a separate cluster.
fn reject_several_members(initial_cluster: Option<&str>) -> Result<(), CommandFailure> {
    if !initial_cluster.is_some_and(|members| members.contains(',')) {
        return Ok(());
    }
    Err(CommandFailure::plain(
        "--initial-cluster has several members, but a restored cluster starts with one; stop all members of the old \
         cluster and keep their directories, which may hold the only copy of some writes; then restore the file for one \
         member, start it, and start the others with new directories and --initial-cluster-state existing",
    ))
}

fn to_directory(path: &Path, directory: &Path) -> Result<(), CommandFailure> {
    let (file, _) = open(path)?;
    let info = Store::restore(file, directory).map_err(|error| match &error {
        Error::Log(WalError::NotOurs { .. }) => CommandFailure::plain(explain(&error)),
        // Errors about the backup itself carry the placeholder path `backup`. Any other path refers to a file
        // in the target directory.
        Error::Log(WalError::NotAFileOfOurs { path: file }) if file == Path::new("backup") => {
            unreadable(path, &error)
        }
        Error::Backup { source: None, .. } | Error::Log(WalError::InUse { .. }) => {
            let hint = "restore to a new directory, or move this one away first";
            CommandFailure::plain(format_args!("{}; {hint}", explain(&error)))
        }
        _ => CommandFailure::plain(format_args!(
            "{} to {}: {}",
            path.display(),
            directory.display(),
            explain(&error)
        )),
    })?;

    let BackupInfo { index, files, .. } = info;
    let keys = count(files, "key", "keys");
    let next = index.next();
    after_change(writeln!(io::stdout(), "{} has {keys}; the next index is {next}", directory.display()))
}

/// Restores `key` and everything below it from the backup at `path` to a running server, as an import.
fn to_server(
    context: &CommandContext,
    path: &Path,
    key: &str,
    mode: &ImportMode,
) -> Result<(), CommandFailure> {
    let (file, _) = open(path)?;
    let view = Store::read_backup(file).map_err(|error| unreadable(path, &error))?;
    let node = view.get(key_encoding::to_tree(key.as_bytes())).map_err(|error| match error {
        Error::KeyNotFound { .. } | Error::NotADirectory { .. } => {
            CommandFailure::plain(format_args!("{} has no key {}", path.display(), terminal::name(key)))
        }
        error => CommandFailure::plain(explain(&error)),
    })?;

    let mut saved = SavedKeys { time: view.time(), lifetimes: Lifetimes::new(), not_utf8: Vec::new() };
    let Some(wanted) = saved.document(&node) else {
        let why = if holds_only_leases(&node) {
            "had only locks or registrations, which belong to running programs and are not restored"
        } else {
            "had expired when it was saved"
        };
        return Err(CommandFailure::plain(format_args!("{} {why}", terminal::name(key))));
    };

    let mut backend = Backend::open(context, None)?;
    let source = ImportSource { lifetimes: Some(saved.lifetimes), ..ImportSource::default() };
    // `read_backup` has verified that the file is complete.
    import_source(context, &mut backend, key, path, wanted, source, &ImportMode { complete: true, ..*mode })?;

    if saved.not_utf8.is_empty() {
        return Ok(());
    }
    let omitted = saved.not_utf8.iter().map(|key| {
        format!("omitted {}: its name is not UTF-8; use --data-dir to restore it\n", terminal::quoted(key))
    });
    Err(CommandFailure::plain(omitted.collect::<String>().trim_end()))
}

/// Returns whether `node` is the key of a lock or a lease, or a directory that contains only such keys. Such
/// keys are not restored, because their holders may be gone and other processes may hold them now.
fn holds_only_leases(node: &Node) -> bool {
    match node.entries() {
        Some(nodes) => Nodes::iter(nodes).next().is_some() && Nodes::iter(nodes).all(holds_only_leases),
        None => is_leased(node),
    }
}

/// Converts the keys in a backup into a document that can be imported, and collects their TTLs.
struct SavedKeys {
    /// The time at which the backup was made. Remaining TTLs are computed from it.
    time: Timestamp,
    lifetimes: Lifetimes,
    /// Keys that are skipped because their name is not UTF-8, which a transaction cannot express.
    not_utf8: Vec<Vec<u8>>,
}

impl SavedKeys {
    /// Converts a node with all nodes below it, hidden ones included. Returns `None` for an expired or
    /// omitted node. The recursion is limited by the depth of keys.
    fn document(&mut self, node: &Node) -> Option<Document> {
        // Skip users, roles and the keys of locks and leases. Only a full restore to a data directory
        // includes them.
        if key_encoding::is_reserved_key(node.key()) || holds_only_leases(node) {
            return None;
        }
        let key = key_encoding::to_wire(node.key());
        let Ok(key) = str::from_utf8(&key) else {
            self.not_utf8.push(key.into_owned());
            return None;
        };

        if let Some(left) = node.ttl_at(self.time) {
            // Round up, so that no key expires too early.
            let seconds = u64::try_from(left.as_millis().div_ceil(1000)).unwrap_or(u64::MAX);
            if seconds == 0 {
                return None;
            }
            self.lifetimes.insert(key.to_owned(), seconds);
        }

        let Some(nodes) = node.entries() else { return Some(Document::Value(node.value().to_vec())) };
        let mut children = Children::new();
        for child in Nodes::iter(nodes) {
            let name = key_encoding::to_wire(child.name()).into_owned();
            if let Some(document) = self.document(child)
                && let Ok(name) = String::from_utf8(name)
            {
                children.insert(name, document);
            }
        }
        Some(Document::Directory(children))
    }
}
