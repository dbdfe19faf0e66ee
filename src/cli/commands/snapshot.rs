//! `snapshot`: saves, verifies and restores backups of a running server or cluster.
//!
//! As in etcdctl, a *snapshot* here is a backup of the whole store in a single file. [`save`] downloads one,
//! [`status`] verifies it, and [`restore`] writes it to a new data directory or back to a running server.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Seek as _, Write as _};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use tempfile::NamedTempFile;

use super::export::{normalize_key, reject_empty_key};
use super::import::{ImportSource, for_dry_run, import_source, inside_queue};
use crate::base::model::ids::Timestamp;
use crate::base::model::lineage::{Lineage, Relation};
use crate::base::node::meaning::{CLAIMS_NAME, TICKETS_NAME};
use crate::base::node::{Children as Nodes, Node};
use crate::base::os::links;
use crate::cli::args::{ImportMode, SnapshotCommand, SnapshotRestore};
use crate::cli::client::{ClientError, Request};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit, explain};
use crate::cli::output::{Format, after_change, count};
use crate::cli::ownership;
use crate::cli::signals;
use crate::cli::terminal;
use crate::cli::transfer::backend::Backend;
use crate::cli::transfer::document::{Children, Document, name};
use crate::cli::transfer::plan::{RemainingTtls, Source};
use crate::cli::transfer::queues;
use crate::cli::transfer::stored::StoredNode;
use crate::compat::key_encoding;
use crate::consensus::wal::WalError;
use crate::engine::verify_backup;
use crate::error::Error;
use crate::settings::Outline;
use crate::store::{BackupInfo, Store};

pub(crate) fn run(context: &CommandContext, command: &SnapshotCommand) -> Result<(), CommandFailure> {
    match command {
        SnapshotCommand::Save { file, stale } => save(context, file, *stale),
        SnapshotCommand::Status { file } => status(context, file),
        SnapshotCommand::Restore(flags) => restore(context, flags),
    }
}

fn status(context: &CommandContext, path: &Path) -> Result<(), CommandFailure> {
    let (file, bytes) = open(path)?;
    let info = Store::verify_backup(file).map_err(|error| unreadable(path, &error))?;
    let BackupInfo { cluster, index, time: saved, files, .. } = info;
    let mut out = io::stdout();
    if context.format == Format::Json {
        let status = json!({ "cluster": cluster.to_string(), "index": index.get(), "keys": files, "saved": saved.to_string(), "bytes": bytes });
        writeln!(out, "{status}")?;
        return Ok(());
    }
    writeln!(out, "cluster: {cluster}\nindex: {index}\nkeys: {files}\nsaved: {saved}\nsize: {bytes} bytes")?;
    writeln!(out, "checksums: valid")?;
    Ok(())
}

/// Builds the error message for a backup file at `path` that could not be read.
fn unreadable(path: &Path, error: &Error) -> CommandFailure {
    match error {
        Error::Log(WalError::NotAFileOfOurs { .. }) => {
            CommandFailure::plain(format_args!("{} is not a backup of Spinney", path.display()))
        }
        _ => CommandFailure::plain(format_args!("{}: {}", path.display(), explain(error))),
    }
}

/// Opens the file at `path`. Returns it with its size.
fn open(path: &Path) -> Result<(BufReader<File>, u64), CommandFailure> {
    let opened = File::open(path).and_then(|file| {
        let bytes = file.metadata()?.len();
        Ok((BufReader::new(file), bytes))
    });
    opened.map_err(|error| CommandFailure::plain(format_args!("{}: {error}", path.display())))
}

/// Downloads a backup to the file at `path`. If `allows_stale` is true, the member needs no quorum.
fn save(context: &CommandContext, path: &Path, allows_stale: bool) -> Result<(), CommandFailure> {
    let failed =
        |error: &dyn std::fmt::Display| CommandFailure::plain(format_args!("{}: {error}", path.display()));
    if path == Path::new("-") {
        return Err(CommandFailure::plain(
            "a backup cannot be written to stdout: it is verified before the file appears; name a file",
        ));
    }

    let target = links::resolve(path).map_err(|error| failed(&error))?;
    let directory = target.parent().expect("a resolved path has a directory");

    // Download to a temporary file, which is deleted if anything fails. Only its owner can read it, which
    // matters because the backup contains password hashes.
    let mut file = tempfile::Builder::new()
        .prefix(".spinney-")
        .suffix(".part")
        .tempfile_in(directory)
        .map_err(|error| failed(&error))?;

    // A signal terminates the process without running destructors, so the handler has to delete the file.
    let unfinished = file.path().to_owned();
    signals::handle(move |signal| {
        let _ = fs::remove_file(unfinished);
        signal.exit_process();
    })?;

    let request = Request::new("GET", "/spinney/v1/snapshot").without_header_timeout();
    let (cluster, request) = if allows_stale {
        // Members can differ now, so the backup must not come from one that the user has not named.
        (context.cluster_as_given()?, request.query("stale=true".to_owned()))
    } else {
        (context.cluster()?, request)
    };
    cluster.download(&request, file.as_file_mut()).map_err(|errors| match &errors[..] {
        [.., (_, ClientError::FileWrite(error))] => failed(error),
        errors => download_failure(errors, allows_stale),
    })?;

    let info = verify_and_persist(file, &target, directory).map_err(|error| failed(&error))?;
    let BackupInfo { cluster, index, files, .. } = info;
    let keys = count(files, "key", "keys");
    after_change(writeln!(
        io::stdout(),
        "{} has cluster {cluster} up to index {index}: {keys}",
        path.display()
    ))
}

/// Verifies the downloaded backup, and moves it to `target`.
fn verify_and_persist(
    mut file: NamedTempFile,
    target: &Path,
    directory: &Path,
) -> Result<BackupInfo, String> {
    let text = |error: io::Error| error.to_string();
    file.as_file().sync_all().map_err(text)?;
    file.rewind().map_err(text)?;
    let (summary, lineage) = verify_backup(BufReader::new(file.as_file()))
        .map_err(|error| format!("the server sent an incomplete backup: {}", explain(&error)))?;
    let info = BackupInfo::from(summary);

    keep_unless_continued(target, &info, &lineage).map_err(text)?;
    file.persist(target).map_err(|error| error.error.to_string())?;
    // Make the rename durable. Ignore errors, because some file systems neither support nor need an fsync of
    // a directory.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(info)
}

/// Renames the backup at `target` if the `new` backup does not continue its data. After the loss of all
/// disks, for example, a nightly job would otherwise replace the only good backup with a backup of an empty
/// store.
fn keep_unless_continued(target: &Path, new: &BackupInfo, lineage: &Lineage) -> io::Result<()> {
    if !fs::metadata(target).is_ok_and(|metadata| metadata.len() > 0) {
        return Ok(());
    }
    let old = File::open(target).ok().and_then(|file| verify_backup(BufReader::new(file)).ok());
    let (what, time) = match old {
        None => ("is not a backup that can be read".to_owned(), new.time),
        Some((summary, old_lineage)) => {
            let old = BackupInfo::from(summary);
            let what = match lineage.relation_to(&old_lineage) {
                Relation::Same | Relation::Unknown if new.index >= old.index => return Ok(()),
                Relation::Same | Relation::Unknown => "newer data than the server",
                Relation::Foreign => "the data of another store",
                _ => "data from the other side of a restore or a recovery",
            };
            (format!("has {what} ({})", count(old.files, "key", "keys")), old.time)
        }
    };

    let mut kept = target.as_os_str().to_owned();
    kept.push(format!(".{time}").replace(':', ""));
    fs::rename(target, &kept)?;
    // Continue if stderr is closed.
    let _ =
        writeln!(io::stderr(), "warning: {} {what}, so it is kept as {}", target.display(), kept.display());
    Ok(())
}

/// Builds the error message for a failed download from the error of each endpoint, and adds advice for the
/// common causes.
fn download_failure(errors: &[(String, ClientError)], allows_stale: bool) -> CommandFailure {
    let mut text = "no server sent a complete backup".to_owned();
    for (endpoint, error) in errors {
        text += &format!("\n{endpoint}: {}", error.to_string().trim_end());
    }
    text += match errors.last() {
        Some((_, ClientError::Refused(refusal))) if refusal.code == 110 => {
            "\nOnly users with the role root may save a backup; use --username root."
        }
        Some((_, ClientError::UnexpectedStatus(404 | 405))) => {
            "\nThe server cannot send backups: it is etcd, or an older version of Spinney."
        }
        _ if allows_stale => "\n`spinney backup` copies the directory of a stopped member.",
        _ if errors.iter().any(|(_, error)| error.code() == Some(300)) => {
            "\nIf the cluster has no majority, add --stale to save what this member has, which may lack acknowledged writes."
        }
        _ => "",
    };
    CommandFailure::with_code(text, exit::SERVER_ERROR)
}

/// Restores a backup to a new data directory, or one directory of keys to a server.
fn restore(context: &CommandContext, restore: &SnapshotRestore) -> Result<(), CommandFailure> {
    let SnapshotRestore { file, data_dir, prefix, mode, initial_cluster, .. } = restore;
    match (data_dir.as_deref().filter(|directory| !directory.as_os_str().is_empty()), prefix) {
        (Some(directory), _) => {
            reject_several_members(initial_cluster.as_deref())?;
            restore_to_directory(file, directory)
        }
        (None, Some(key)) => {
            reject_empty_key(key)?;
            restore_to_server(context, file, &normalize_key(key)?, mode)
                .map_err(|failure| for_dry_run(failure, mode))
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

fn restore_to_directory(path: &Path, directory: &Path) -> Result<(), CommandFailure> {
    let (file, _) = open(path)?;
    ownership::check_new(directory)?;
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
#[allow(clippy::disallowed_methods, reason = "the command has no store whose clock it could ask")]
fn restore_to_server(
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

    if let Some(queue) = view.root().queue_above(node.key()) {
        return Err(inside_queue(key, queue.key()));
    }

    let now = Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let mut saved = SavedKeys {
        time: now.max(view.time()),
        outline: Outline::read(&view, node.key()),
        ttls: RemainingTtls::new(),
        secrets: BTreeSet::new(),
        not_utf8: Vec::new(),
    };
    let Some(wanted) = saved.document(&node) else {
        let why = if holds_only_leases(&node) {
            "had only locks or registrations, which belong to running programs and are not restored"
        } else {
            "has expired"
        };
        return Err(CommandFailure::plain(format_args!("{} {why}", terminal::name(key))));
    };

    let mut backend = Backend::connect(context)?;
    let source = ImportSource {
        kind: Source::Backup,
        ttls: saved.ttls,
        secrets: saved.secrets,
        ..ImportSource::default()
    };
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
        None => node.is_kept_alive(),
    }
}

/// Converts the keys in a backup into a document that can be imported, and collects their TTLs and secrets.
struct SavedKeys {
    /// The present, so that keys keep their deadlines.
    time: Timestamp,
    /// What the settings and tables in the backup declare as secret.
    outline: Outline,
    ttls: RemainingTtls,
    secrets: BTreeSet<String>,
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
            self.ttls.insert(key.to_owned(), seconds);
        }

        if !node.is_dir() && self.outline.masks(node) {
            self.secrets.insert(key.to_owned());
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
        if node.is_queue() {
            let parts = [TICKETS_NAME, CLAIMS_NAME].into_iter().filter_map(|part| node.child(part));
            let parts = Vec::from_iter(parts.map(|part| StoredNode::of(part, self.time, false)));
            let tickets =
                queues::stored_tickets(|wanted| parts.iter().find(|part| name(&part.key) == wanted));
            queues::mark(&mut children, tickets);
        }
        Some(Document::Directory(children))
    }
}
