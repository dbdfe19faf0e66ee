//! Source and target of keys for `export` and `import`: a server, or a data directory that no server has
//! open.

mod directory;
mod server;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::current::Current;
use super::plan::{Guard, Step};
use crate::cli::client::{ClientError, Cluster};
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, exit, explain};
use crate::cli::secrets::Mask;
use crate::cli::terminal;
use crate::cli::transfer::reject_etcd_directory;
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::store::Store;
pub(crate) use directory::not_a_data_directory;
use server::Server;

/// A server, or a data directory.
pub(crate) enum Backend<'a> {
    Server(Server<'a>),
    Directory(Store),
    /// A data directory without a store, which [`Backend::create`] creates.
    Missing(PathBuf),
}

/// Result of a read.
pub(crate) struct Found {
    /// `None` if the key is missing.
    pub(crate) node: Option<Current>,
    /// Index of the store at the time of the read.
    pub(crate) index: u64,
    /// Whether hidden keys are included.
    pub(crate) has_hidden: bool,
}

/// The reason why changes were not applied.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The changes are too large for one transaction or one request.
    TooLarge(Failure),
    /// The store has refused one of the values because of its size.
    ValueTooLarge(Failure),
    /// The connection broke. Perhaps the changes are too large for the server, which closes the connection before it has
    /// received all of them. Or it has died, and may have made them.
    Broken(Failure),
    /// Another client has changed or created one of the keys.
    Conflict(Failure),
    /// The server has no transactions, as etcd.
    NoTransactions,
    /// The directory `key` is not empty, though its list of keys is.
    NotEmpty { key: String },
    /// The server cannot raise its index, or a member of the cluster cannot.
    FixedIndex,
    /// The server has sent no result. It may have made the changes, or may still make them.
    Unconfirmed(Failure),
    /// Anything else.
    Failed(Failure),
}

impl<'a> Backend<'a> {
    /// Opens the data directory, or connects to the servers if `data_dir` is `None`. Does not create a
    /// missing directory: see [`Backend::create`].
    pub(crate) fn open(context: &'a CommandContext, data_dir: Option<&Path>) -> Result<Self, Failure> {
        if data_dir.is_some() && context.message().is_some() {
            return Err(Failure::plain("--message needs a server; omit it, or --data-dir"));
        }
        if let Some(path) = data_dir
            && (!path.exists() || matches!(Store::verify(path), Err(Error::Log(WalError::NoLog { .. }))))
        {
            reject_etcd_directory(path)?;
            return Ok(Self::Missing(path.to_owned()));
        }
        Self::open_by(context, data_dir, directory::open)
    }

    /// Returns the connection to the servers, or `None` for a data directory.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match self {
            Self::Server(server) => Some(&server.cluster),
            Self::Directory(_) | Self::Missing(_) => None,
        }
    }

    /// Returns the mask for the secrets at and below `key`.
    pub(crate) fn mask(&self, context: &CommandContext, key: &str) -> Result<Mask, Failure> {
        match self {
            Self::Server(server) => Mask::new(context, &server.cluster, key.as_bytes()),
            Self::Directory(store) => Ok(Mask::of_store(context, store, key)),
            Self::Missing(_) => Ok(Mask::default()),
        }
    }

    /// Creates the data directory if it is missing.
    pub(crate) fn create(&mut self) -> Result<(), Failure> {
        let Self::Missing(path) = self else { return Ok(()) };
        let created = directory::open(path);
        *self = Self::Directory(created.map_err(|error| {
            Failure::plain(format_args!("cannot create {}: {}", path.display(), explain(&error)))
        })?);
        Ok(())
    }

    /// As [`Backend::open`], for reading only. The directory may be on a read-only file system.
    pub(crate) fn open_read_only(
        context: &'a CommandContext,
        data_dir: Option<&Path>,
    ) -> Result<Self, Failure> {
        let backend = Self::open_by(context, data_dir, |path| Store::open_read_only(path))?;
        if let Self::Directory(store) = &backend {
            store.status().warnings.iter().for_each(|warning| eprintln!("{warning}"));
        }
        Ok(backend)
    }

    fn open_by(
        context: &'a CommandContext,
        data_dir: Option<&Path>,
        open: impl FnOnce(&Path) -> Result<Store, Error>,
    ) -> Result<Self, Failure> {
        let Some(path) = data_dir else {
            return Ok(Self::Server(Server { context, cluster: context.cluster()? }));
        };
        reject_etcd_directory(path)?;
        let opened = open(path);
        let opened = opened.map_err(|error| {
            if let Some(failure) = not_a_data_directory(&error) {
                return failure;
            }
            let way = match error {
                Error::Log(WalError::InUse { .. }) => "; a server that runs is asked with --endpoints",
                Error::InvalidSetting { setting: "listen", .. } => {
                    "; keys come into a cluster through a member that runs, with --endpoints"
                }
                _ => "",
            };
            let reason = explain(&error);
            if matches!(error, Error::Log(WalError::Io { .. } | WalError::NoSpace { .. })) {
                return Failure::plain(reason); // such as `cannot open DIR: not a directory`
            }
            Failure::plain(format_args!("cannot open {}: {reason}{way}", path.display()))
        });
        Ok(Self::Directory(opened?))
    }

    /// Reads the node at `key` with all keys below it. `hidden` includes hidden keys, if the server can list
    /// them.
    pub(crate) fn read(&self, key: &str, hidden: bool) -> Result<Found, Failure> {
        match self {
            Self::Server(server) => server.read(key, hidden),
            Self::Directory(store) => directory::read(store, key, hidden),
            Self::Missing(_) => Ok(Found { node: None, index: 0, has_hidden: hidden }),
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

    /// Returns the error that these changes would have now, for example because a guard refuses them.
    /// Nothing is written. If the server cannot check the changes, there is no error.
    pub(crate) fn check(&self, steps: &[Step], with_hidden: bool) -> Result<(), Refusal> {
        match self {
            Self::Server(server) => server.check(steps, with_hidden),
            // Guards belong to running programs, so a directory has none.
            Self::Directory(_) | Self::Missing(_) => Ok(()),
        }
    }

    /// Applies all of these changes or none, and returns the index of the last one. In a transaction, the
    /// index of the store is at least `index` afterwards.
    pub(crate) fn apply(
        &self,
        steps: &[Step],
        with_hidden: bool,
        index: Option<u64>,
    ) -> Result<u64, Refusal> {
        match self {
            Self::Server(server) => server.apply(steps, with_hidden, index),
            Self::Directory(store) => directory::apply(store, steps, with_hidden, index),
            Self::Missing(path) => {
                Err(Refusal::Failed(Failure::plain(format_args!("{} is missing", path.display()))))
            }
        }
    }

    /// Writes a hidden key until the index is `to`, and removes it. Each write raises the index by one, also
    /// in etcd. Returns the index.
    pub(crate) fn write_until(&self, to: u64) -> Result<u64, Failure> {
        match self {
            Self::Server(server) => server.write_until(to),
            Self::Directory(_) | Self::Missing(_) => Ok(to),
        }
    }
}

/// Returns the conditions of a transaction: each key with the index of its last change, or `None` if it must
/// be missing.
fn checks(steps: &[Step]) -> impl Iterator<Item = (&str, Option<u64>)> {
    let removed: BTreeSet<&str> =
        steps.iter().filter(|step| step.is_removal()).map(|step| step.key.as_str()).collect();
    // A key that replaces a removed one exists when the conditions are checked, so it has no condition.
    let is_replaced = move |key: &str| {
        let above = key.match_indices('/').map(|(position, _)| &key[..position]);
        above.chain([key]).any(|above| removed.contains(above))
    };
    steps.iter().filter_map(move |step| match step.guard {
        Guard::Index(index) => Some((step.key.as_str(), Some(index))),
        Guard::Absent if !is_replaced(&step.key) => Some((step.key.as_str(), None)),
        Guard::Absent | Guard::Empty | Guard::Directory => None,
    })
}

/// Returns the refusal of a value that is too large. The store's message does not have its key, so this adds it.
fn value_too_large(failure: &Failure, steps: &[Step]) -> Refusal {
    let largest = steps.iter().max_by_key(|step| step.after.as_ref().map_or(0, Vec::len));
    let key = largest.map_or_else(String::new, |step| format!("{}: ", terminal::name(&step.key)));
    let text = format_args!("{key}{}", failure.text().trim_end());
    Refusal::ValueTooLarge(Failure::with_code(text, exit::SERVER_ERROR))
}
