//! Reads and writes keys directly in a data directory, while no server is using it.

use std::path::Path;
use std::time::Duration;

use super::{ApplyError, ImportStep, Precondition, StoredNode, StoredSubtree, checks, value_too_large};
use crate::base::node::Node;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::transfer::reject_etcd_directory;
use crate::compat::key_encoding::{self, ROLES_DIR, USERS_DIR};
use crate::consensus::wal::WalError;
use crate::error::{Error, ErrorKind};
use crate::store::{Put as PutBuilder, Store, Transaction};

/// The size limit for a value and for a transaction, in bytes. It equals the highest limit that a server can
/// be configured with.
const WRITE_BYTES_MAX: usize = 15 << 20;

/// Opens or creates a data directory, with size limits high enough for any value exported from a server.
pub(crate) fn open(path: &Path) -> Result<Store, Error> {
    let builder = Store::builder().dir(path).segment_bytes(16 << 20).without_early_snapshots();
    builder.value_bytes(WRITE_BYTES_MAX).transaction_bytes(WRITE_BYTES_MAX).open()
}

/// Opens a data directory without changing it. Warns on stderr if it may lack changes of its cluster.
pub(crate) fn open_read_only(path: &Path) -> Result<Store, CommandFailure> {
    let store = open_with(path, "read from", |path| Store::open_read_only(path))?;
    for warning in &store.status().warnings {
        eprintln!("{warning}");
    }
    Ok(store)
}

/// Opens a data directory with the function `open`, and words its errors for the command line. `verb` says what
/// the command does, such as `import into`.
pub(crate) fn open_with(
    path: &Path,
    verb: &str,
    open: fn(&Path) -> Result<Store, Error>,
) -> Result<Store, CommandFailure> {
    reject_etcd_directory(path)?;
    open(path).map_err(|error| {
        if let Some(failure) = not_a_data_directory(&error) {
            return failure;
        }
        let hint = match error {
            Error::Log(WalError::InUse { .. }) => "; to reach a running server, use --endpoints",
            Error::InvalidSetting { setting: "listen", .. } => {
                let why = format!(
                    "it belongs to a cluster; to {verb} a cluster, name a running member with --endpoints"
                );
                return CommandFailure::plain(format_args!("cannot open {}: {why}", path.display()));
            }
            _ => "",
        };
        let reason = explain(&error);
        if matches!(error, Error::Log(WalError::Io { .. } | WalError::NoSpace { .. })) {
            // These messages name the directory already, as in `cannot open DIR: not a directory`.
            return CommandFailure::plain(reason);
        }
        CommandFailure::plain(format_args!("cannot open {}: {reason}{hint}", path.display()))
    })
}

/// If `error` means that a directory contains no store, returns a message suitable for commands that only
/// read it. The error's own message is worded for commands that create a store. Returns `None` for other
/// errors.
pub(crate) fn not_a_data_directory(error: &Error) -> Option<CommandFailure> {
    let (path, content) = match error {
        Error::Log(WalError::NotOurs { path, found }) => (path, format!("{found:?}, and no log")),
        Error::Log(WalError::NoLog { path }) => (path, "no log".to_owned()),
        _ => return None,
    };
    Some(CommandFailure::plain(format_args!(
        "{} is not a data directory: it contains {content}",
        path.display()
    )))
}

/// Reads the node at `key` with all keys below it, as it is now or as it was at the index `at`.
pub(super) fn read(
    store: &Store,
    key: &str,
    hidden: bool,
    at: Option<u64>,
) -> Result<StoredSubtree, CommandFailure> {
    let key = key_encoding::to_tree(key.as_bytes());
    if let Some(index) = at {
        let node = store.get_at(key, index).map_err(|error| CommandFailure::plain(explain(&error)))?;
        let node = node.map(|node| StoredNode::of(&node, store.now(), hidden));
        return Ok(StoredSubtree { node, index, has_hidden: hidden });
    }

    let view = store.view();
    let node = match view.get(key) {
        Ok(node) => Some(StoredNode::of(&node, store.now(), hidden)),
        Err(Error::KeyNotFound { .. }) => None,
        Err(error) => return Err(CommandFailure::plain(explain(&error))),
    };
    Ok(StoredSubtree { node, index: view.index().get(), has_hidden: hidden })
}

pub(super) fn is_queue(store: &Store, key: &str) -> bool {
    store.get(key_encoding::to_tree(key.as_bytes())).is_ok_and(|dir| dir.is_queue())
}

/// Returns the names of all users, followed by the names of all roles.
pub(super) fn users_and_roles(store: &Store) -> [Vec<String>; 2] {
    [USERS_DIR, ROLES_DIR].map(|directory| names_in(store, directory))
}

/// Applies the changes atomically, raises the store's index to `index` if one is given, and returns the
/// resulting index.
pub(super) fn apply(
    store: &Store,
    steps: &[ImportStep],
    with_hidden: bool,
    index: Option<u64>,
) -> Result<u64, ApplyError> {
    let transaction = transaction(store, steps, with_hidden);
    let transaction = match index {
        Some(index) => transaction.advance_index(index),
        None => transaction,
    };

    let changes = transaction.commit().map_err(|error| {
        let failure = CommandFailure::plain(explain(&error));
        match error {
            Error::DirectoryNotEmpty { key, .. } => ApplyError::NotEmpty { key: key.to_string() },
            Error::TooLarge { what: "transaction", .. } => ApplyError::TooLarge(failure),
            Error::TooLarge { setting: "value_bytes", .. } => value_too_large(&failure, steps),
            _ if error.kind() == ErrorKind::NoSpace => ApplyError::NoSpace(failure),
            _ => ApplyError::Failed(failure),
        }
    })?;

    let last = changes.last().map_or_else(|| store.index(), |change| change.index()).get();
    Ok(last.max(index.unwrap_or_default()))
}

/// Builds a transaction that checks the preconditions of `steps` and then makes their changes.
fn transaction<'a>(store: &'a Store, steps: &[ImportStep], with_hidden: bool) -> Transaction<'a> {
    let tree = |key: &str| key_encoding::to_tree(key.as_bytes()).into_owned();
    let mut transaction = store.txn();
    for (key, index) in checks(steps) {
        let check = transaction.check(tree(key));
        transaction = match index {
            Some(index) => check.at(index),
            None => check.absent(),
        };
    }

    for ImportStep { key, is_dir, after, ttl, keeps_deadline, precondition, role, is_secret, .. } in steps {
        let key = tree(key);
        let expiring = |put: PutBuilder<'a>| match ttl {
            Some(_) if *keeps_deadline => put.keep_deadline(),
            Some(ttl) => put.ttl(Duration::from_secs(*ttl)),
            None => put,
        };
        transaction = match (after, is_dir) {
            (Some(_), true) if *precondition == Precondition::Directory => {
                transaction.put(key, |put| expiring(put.dir().if_exists()))
            }
            (Some(_), true) => transaction.put(key, |put| expiring(put.dir().if_absent().role(*role))),
            (Some(value), false) => transaction
                .put(key, |put| expiring(put.value(value.as_slice()).role(*role).secret_if(*is_secret))),
            (None, true) if with_hidden => transaction.remove(key, |remove| remove.recursive()),
            (None, true) => transaction.remove(key, |remove| remove.dir()),
            (None, false) => transaction.delete(key),
        };
    }
    transaction
}

/// Returns the names of the users or roles in `directory`, sorted.
fn names_in(store: &Store, directory: &str) -> Vec<String> {
    let directory = store.get(directory).ok();
    let names = directory.iter().flat_map(Node::children).map(|node| key_encoding::to_wire(node.name()));
    let mut names: Vec<_> = names.map(|name| String::from_utf8_lossy(&name).into_owned()).collect();
    names.sort_unstable();
    names
}
