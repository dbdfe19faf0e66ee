//! Gives `export` and `import` a single interface to the two places where keys can be stored.
//!
//! A *backend* is either a running server ([`server`]) or a data directory that no server is using
//! ([`directory`]). Start reading at [`Backend`], which forwards each call to one of the two.

pub(crate) mod directory;
mod server;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::plan::{ImportStep, Precondition};
use super::stored::StoredNode;
use crate::base::node::meaning::is_name_of_queue_part;
use crate::cli::args::Import;
use crate::cli::client::{ClientError, ClusterClient};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit, explain};
use crate::cli::ownership;
use crate::cli::terminal;
use crate::cli::transfer::reject_etcd_directory;
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::settings::Outline;
use crate::store::Store;
pub(crate) use directory::not_a_data_directory;
use server::Server;

/// The store that keys are exported from or imported into.
pub(crate) enum Backend<'a> {
    Server(Server<'a>),
    Directory(Store),
    /// A data directory that contains no store yet. It reads as empty until [`Backend::create`] creates the
    /// store.
    Missing(PathBuf),
}

/// The result of reading a key and everything below it from a store.
pub(crate) struct StoredSubtree {
    /// The key that was read, with its descendants, or `None` if it does not exist.
    pub(crate) node: Option<StoredNode>,
    /// Index of the store at the time of the read.
    pub(crate) index: u64,
    /// Whether the result includes hidden keys, whose names begin with `_`. etcd cannot list them.
    pub(crate) has_hidden: bool,
}

/// The reason why a batch of changes was not applied, or may not have been.
#[derive(Debug)]
pub(crate) enum ApplyError {
    /// The changes are too large for one transaction or one request.
    TooLarge(CommandFailure),
    /// The store has refused one of the values because of its size.
    ValueTooLarge(CommandFailure),
    /// Another client has changed or created one of the keys.
    Conflict(CommandFailure),
    /// The server does not support transactions in the v2 API. This is the case for etcd.
    NoTransactions,
    /// The directory `key` could not be removed, because it contains keys that the import did not see: hidden
    /// keys, or keys that another client has just written.
    NotEmpty { key: String },
    /// The server has sent no response. It may have made the changes, or may still make them.
    Unconfirmed(CommandFailure),
    /// The disk or the tree of the store is full.
    NoSpace(CommandFailure),
    /// Any other error.
    Failed(CommandFailure),
}

impl<'a> Backend<'a> {
    /// Connects to the servers.
    pub(crate) fn connect(context: &'a CommandContext) -> Result<Self, CommandFailure> {
        Ok(Self::Server(Server { context, cluster: context.cluster()?, needs_quorum: true }))
    }

    /// Connects to a member, to read what it has even without a quorum. Members can differ then, so this uses only
    /// those that the user has named.
    pub(crate) fn connect_stale(context: &'a CommandContext) -> Result<Self, CommandFailure> {
        Ok(Self::Server(Server { context, cluster: context.cluster_as_given()?, needs_quorum: false }))
    }

    /// Opens the data directory, or connects to the servers if `data_dir` is `None`. Never writes, so the
    /// directory may be on a read-only file system.
    pub(crate) fn open_read_only(
        context: &'a CommandContext,
        data_dir: Option<&Path>,
    ) -> Result<Self, CommandFailure> {
        let Some(path) = data_dir else { return Self::connect(context) };
        directory::open_read_only(path).map(Self::Directory)
    }

    /// Opens the target of `import`: its data directory, or else the servers. A dry run only reads the
    /// directory. Does not create a missing directory: see [`Backend::create`].
    pub(crate) fn open_for_import(
        context: &'a CommandContext,
        import: &Import,
    ) -> Result<Self, CommandFailure> {
        let Some(path) = import.data_dir.as_deref() else { return Self::connect(context) };
        if context.message().is_some() {
            return Err(CommandFailure::plain("--message needs a server; omit it, or --data-dir"));
        }

        if !path.exists() || matches!(Store::verify(path), Err(Error::Log(WalError::NoLog { .. }))) {
            reject_etcd_directory(path)?;
            return Ok(Self::Missing(path.to_owned()));
        }
        if import.mode.dry_run {
            return directory::open_read_only(path).map(Self::Directory);
        }

        ownership::check_existing(path)?;
        directory::open_with(path, "import into", directory::open).map(Self::Directory)
    }

    /// Returns the connection to the servers, or `None` for a data directory.
    pub(crate) fn cluster(&self) -> Option<&ClusterClient> {
        match self {
            Self::Server(server) => Some(&server.cluster),
            Self::Directory(_) | Self::Missing(_) => None,
        }
    }

    /// Returns the settings, and the keys that are declared as secret, at, above and below `key`.
    pub(crate) fn outline(&self, key: &str) -> Result<Outline, CommandFailure> {
        match self {
            Self::Server(server) => server.outline(key),
            Self::Directory(store) => Ok(Outline::with_history(store, key)),
            Self::Missing(_) => Ok(Outline::default()),
        }
    }

    /// Returns the queue to which `key` belongs, whether or not the key exists.
    pub(crate) fn queue_above<'k>(&self, key: &'k str) -> Result<Option<&'k str>, CommandFailure> {
        for (slash, _) in key.match_indices('/') {
            if !key[slash + 1..].split('/').next().is_some_and(is_name_of_queue_part) {
                continue;
            }
            let dir = &key[..slash.max(1)];
            let is_queue = match self {
                Self::Server(server) => server.is_queue(dir)?,
                Self::Directory(store) => directory::is_queue(store, dir),
                Self::Missing(_) => false,
            };
            if is_queue {
                return Ok(Some(dir));
            }
        }
        Ok(None)
    }

    /// Creates the data directory if it is missing.
    pub(crate) fn create(&mut self) -> Result<(), CommandFailure> {
        let Self::Missing(path) = self else { return Ok(()) };
        ownership::check_new(path)?;
        let created = directory::open(path);
        *self = Self::Directory(created.map_err(|error| {
            CommandFailure::plain(format_args!("cannot create {}: {}", path.display(), explain(&error)))
        })?);
        Ok(())
    }

    /// Reads the node at `key` with all keys below it. `hidden` includes hidden keys, if the server can list
    /// them.
    pub(crate) fn read(&self, key: &str, hidden: bool) -> Result<StoredSubtree, CommandFailure> {
        self.read_at(key, hidden, None)
    }

    /// Like [`Backend::read`], but if `at` is given, reads the node as it was after the change with that index.
    pub(crate) fn read_at(
        &self,
        key: &str,
        hidden: bool,
        at: Option<u64>,
    ) -> Result<StoredSubtree, CommandFailure> {
        match self {
            Self::Server(server) => server.read(key, hidden, at),
            Self::Directory(store) => directory::read(store, key, hidden, at),
            Self::Missing(_) => Ok(StoredSubtree { node: None, index: 0, has_hidden: hidden }),
        }
    }

    /// Returns whether the server is known to be etcd.
    pub(crate) fn is_etcd(&self) -> bool {
        matches!(self, Self::Server(server) if server.is_etcd())
    }

    /// Returns the names of all users, and of all roles except `root`, which always exists.
    pub(crate) fn users_and_roles(&self) -> Result<[Vec<String>; 2], ClientError> {
        match self {
            Self::Server(server) => server.users_and_roles(),
            Self::Directory(store) => Ok(directory::users_and_roles(store)),
            Self::Missing(_) => Ok(Default::default()),
        }
    }

    /// Does a dry run of the changes, and returns the error that applying them would cause now. Returns `Ok`
    /// if the server does not support dry runs.
    pub(crate) fn check(&self, steps: &[ImportStep], with_hidden: bool) -> Result<(), ApplyError> {
        match self {
            Self::Server(server) => server.check(steps, with_hidden),
            // Guards, which validate writes, are installed by running applications. No application is using
            // this directory, so there is nothing to check.
            Self::Directory(_) | Self::Missing(_) => Ok(()),
        }
    }

    /// Applies the changes atomically, and returns the resulting index. `with_hidden` allows removing
    /// directories that still contain hidden keys.
    ///
    /// If `index` is given, the same transaction raises the store's index to at least that number. A server
    /// backend ignores `index` if there is exactly one change, so the caller has to check the result.
    pub(crate) fn apply(
        &self,
        steps: &[ImportStep],
        with_hidden: bool,
        index: Option<u64>,
    ) -> Result<u64, ApplyError> {
        match self {
            Self::Server(server) => server.apply(steps, with_hidden, index),
            Self::Directory(store) => directory::apply(store, steps, with_hidden, index),
            Self::Missing(path) => {
                Err(ApplyError::Failed(CommandFailure::plain(format_args!("{} is missing", path.display()))))
            }
        }
    }

    /// Raises the index of a server that cannot skip indexes, such as etcd. Writes a hidden key repeatedly
    /// until the index reaches `to`, and then removes the key. Returns the new index.
    pub(crate) fn write_until(&self, to: u64) -> Result<u64, CommandFailure> {
        match self {
            Self::Server(server) => server.write_until(to),
            Self::Directory(_) | Self::Missing(_) => Ok(to),
        }
    }
}

/// Returns the preconditions for a transaction of `steps`. Each is a key with the index at which it must have
/// been modified last, or with `None` if the key must not exist.
fn checks(steps: &[ImportStep]) -> impl Iterator<Item = (&str, Option<u64>)> {
    let removed: BTreeSet<&str> =
        steps.iter().filter(|step| step.is_removal()).map(|step| step.key.as_str()).collect();

    // All preconditions are checked before any change is made. If the transaction first removes a new key's
    // path or one of its ancestors, the old node still exists at that point, so the new key gets no
    // precondition.
    let is_replaced = move |key: &str| {
        let ancestors = key.match_indices('/').map(|(position, _)| &key[..position]);
        ancestors.chain([key]).any(|path| removed.contains(path))
    };

    steps.iter().filter_map(move |step| match step.precondition {
        Precondition::Index(index) => Some((step.key.as_str(), Some(index))),
        Precondition::Absent if !is_replaced(&step.key) => Some((step.key.as_str(), None)),
        Precondition::Absent | Precondition::Empty | Precondition::Directory => None,
    })
}

/// Builds the error for a value that is too large. The store's message does not say which key is affected, so
/// this adds the key of the largest value in `steps`.
fn value_too_large(failure: &CommandFailure, steps: &[ImportStep]) -> ApplyError {
    let largest = steps.iter().max_by_key(|step| step.after.as_ref().map_or(0, Vec::len));
    let key = largest.map_or_else(String::new, |step| format!("{}: ", terminal::name(&step.key)));
    let text = format_args!("{key}{}", failure.text().trim_end());
    ApplyError::ValueTooLarge(CommandFailure::with_code(text, exit::SERVER_ERROR))
}
