//! [`Store`], the handle through which programs read, write and watch keys.
//!
//! This folder is the public API over the engines. A read takes its result from the tree in memory. A write
//! is checked against the size limits, turned into a command, and passed to the [`Engine`], which executes
//! it. There is one engine for a standalone store, one for a *member* of a cluster, and one for a *mirror*: a
//! store that keeps a copy of a member's keys in memory, and forwards its writes to that member.
//!
//! Start with this file and `src/keys.rs`, and then follow a write through `put.rs`.
//!
//! | topic | files |
//! | --- | --- |
//! | opening a store | `builder.rs`; `cluster_builder.rs` for a member, `connect.rs` for a mirror |
//! | writing | `writes.rs`, `put.rs`, `delete.rs`, `transaction.rs`, `value.rs`, `limits.rs` |
//! | reading | `view.rs`, `watch.rs`, `history.rs` |
//! | administration | `status.rs`, `cluster.rs`, `membership_changes.rs`, `backup.rs`, `recover.rs` |
//! | waiting, and the lifetime of a handle | `waiter.rs`, `weak.rs`, `service.rs`, `shutdown.rs` |
//! | calls for the HTTP server | `http_support.rs`, `v3/` |

mod builder;
#[cfg(feature = "cluster")]
mod cluster_builder;
mod delete;
#[cfg(feature = "http")]
mod http_support;
mod limits;
pub(crate) mod parts;
mod put;
mod service;
mod transaction;
mod value;
mod waiter;
mod watch;

// The modules below add public methods to `Store`, which rustdoc lists in this order. The blank lines keep rustfmt
// from sorting them.
mod writes;

mod view;

mod history;

mod status;

#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod membership_changes;

mod shutdown;
mod weak;

pub mod backup;
mod recover;
#[cfg(feature = "testing")]
pub(crate) mod stepped;
pub(crate) mod v3;

#[cfg(feature = "connect")]
mod connect;

use std::borrow::Cow;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use backup::BackupInfo;
#[cfg(feature = "testing")]
pub(crate) use builder::start_in_test;
pub use builder::{Builder, open_on};
#[cfg(feature = "cluster")]
pub use cluster::{Cluster, MemberInfo};
#[cfg(feature = "connect")]
pub use connect::{Connector, MirrorStatus};
pub use delete::Delete;
#[cfg(feature = "http")]
pub(crate) use http_support::ReadResult;
pub(crate) use limits::IN_ORDER_NAME_BYTES;
pub use put::Put;
pub(crate) use recover::ClusterRecovery;
#[cfg(feature = "cli")]
pub(crate) use recover::LostMember;
pub use recover::recover_cluster_on;
pub(crate) use service::Service;
use service::Services;
use shutdown::ShutdownDuties;
pub use status::{LogStatus, Status};
pub use transaction::{CheckBuilder, Transaction};
pub use value::IntoValue;
pub use view::{Difference, View};
pub use waiter::Waiter;
pub(crate) use waiter::{Unpark, block_for, block_on};
pub use watch::WatchBuilder;
pub use weak::WeakStore;

use crate::base::model::key::{self, Key};
use crate::engine::{Engine, StandaloneEngine};
use crate::error::Error;

/// Longest election timeout of a cluster with default options. The minimum TTL of a lock depends on it. A
/// standalone store uses this value too, so that a TTL that is too short is refused before the program ever
/// runs in a cluster.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(600);

/// Handle of a store: a tree of keys with watches, TTLs and a log.
///
/// Cloning gives another handle of the same store and is cheap. All methods take `&self`, so threads and
/// tasks can share the store. Dropping the last handle completes submitted writes, ends all watches, stops
/// the store's threads and closes its directory.
///
/// If your program forks, open the store after the fork: see [`Error::Forked`].
///
/// Keys are text: `/a/b`, `a/b` and `/a/b/` are the same key. Values are bytes: see [`IntoValue`].
///
/// ```
/// use spinney::{Event, Store};
///
/// # let directory = tempfile::tempdir().unwrap();
/// # let path = directory.path().join("data");
/// let store = Store::open(&path)?;
/// store.set("/message", "Hello")?;
/// assert_eq!(store.get("/message")?.text(), Some("Hello"));
///
/// let watch = store.watch("/message").start()?;
/// let handle = store.clone();
/// let writer = std::thread::spawn(move || handle.set("/message", "Goodbye"));
/// let Event::Change(change) = watch.recv()? else { panic!("the watch fell behind") };
/// assert_eq!(change.node.text(), Some("Goodbye"));
/// # writer.join().unwrap()?;
/// # Ok::<(), spinney::Error>(())
/// ```
///
/// # Calls by topic
///
/// | topic | begin with |
/// | --- | --- |
/// | [Open a store](#open-a-store) | [`open`](Self::open), [`in_memory`](Self::in_memory), [`from_env`](Self::from_env) |
/// | [Read, write and watch keys](#read-write-and-watch-keys) | [`get`](Self::get), [`set`](Self::set), [`watch`](Self::watch) |
/// | [Typed settings](#typed-settings) | [`settings`](Self::settings) |
/// | [Locks, jobs and registrations](#locks-jobs-and-registrations) | [`lock`](Self::lock), [`job`](Self::job), [`announce`](Self::announce) |
/// | [Conditions, TTLs and transactions](#conditions-ttls-and-transactions) | [`put`](Self::put), [`txn`](Self::txn) |
/// | [Read several keys at one index](#read-several-keys-at-one-index) | [`view`](Self::view) |
/// | [See and undo edits](#see-and-undo-edits) | [`edits`](Self::edits), [`revert`](Self::revert) |
/// | [Status and cluster](#status-and-cluster) | [`status`](Self::status) |
/// | [Shut down](#shut-down) | [`shutdown`](Self::shutdown) |
/// | [Back up and recover](#back-up-and-recover) | [`backup`](Self::backup), [`restore`](Self::restore) |
/// | [Enable etcd's v3 API](#enable-etcds-v3-api) | [`enable_v3`](Self::enable_v3) |
/// | [Open a mirror](#open-a-mirror) | `connect` |
/// | [Open with options](#open-with-options) | [`builder`](Self::builder), [`open_url`](Self::open_url) |
/// | [Forms that can be awaited](#forms-that-can-be-awaited) | await `put`, `remove` or `txn`; rarer calls have a twin that ends in `_async` |
#[derive(Clone)]
pub struct Store(Arc<Handle>);

/// State that the handles of a store share. It closes the engine when the last handle is dropped.
struct Handle {
    engine: Engine,
    services: Arc<Services>,
    election_timeout: Duration,
    /// A clone of `engine`, from which [`WeakStore`] creates handles for the store's own background threads.
    /// In those handles this field is `None`.
    background: Option<Arc<Engine>>,
    /// False in the handles of the store's own threads and of its own server, which do not keep it open.
    closes_on_drop: bool,
    duties: ShutdownDuties,
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.closes_on_drop {
            self.stop_server();
            self.engine.close();
        }
    }
}

/// # Open with options
impl Store {
    /// Returns a [`Builder`], to open a store with options.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Opens the data directory at `path` for reading. Nothing is changed in it, so it may be on a read-only
    /// file system. No other handle may have it open for writing. Writes fail with
    /// [`Error::Unavailable`], whose [`root_cause`](Error::root_cause) is [`Error::ReadOnly`].
    ///
    /// The directory can belong to a member of a cluster. In that case, changes that are not known to be
    /// committed are left out, and [`Status::warnings`] tells up to which index the data reaches.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::open`], and [`WalError::NoLog`](crate::error::WalError::NoLog) if the directory
    /// contains no log.
    ///
    /// ```
    /// use spinney::Store;
    ///
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// Store::open(&path)?.set("/a", "1")?;
    /// let store = Store::open_read_only(&path)?;
    /// assert_eq!(store.get("/a")?.text(), Some("1"));
    /// assert!(store.set("/a", "2").is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn open_read_only(path: impl AsRef<Path>) -> Result<Self, Error> {
        let (engine, extent) = StandaloneEngine::open_read_only(path.as_ref())?;
        Ok(Self::new(Engine::from(engine).with_warning(extent)))
    }

    pub(super) fn new(engine: Engine) -> Self {
        Self::with_election_timeout(engine, ELECTION_TIMEOUT_DEFAULT)
    }

    fn with_election_timeout(engine: Engine, election_timeout: Duration) -> Self {
        let background = Some(Arc::new(engine.clone()));
        Self(Arc::new(Handle {
            engine,
            services: Arc::default(),
            election_timeout,
            background,
            closes_on_drop: true,
            duties: ShutdownDuties::default(),
        }))
    }

    /// Longest time without a leader before a member of the cluster starts an election.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.0.election_timeout
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.0.engine
    }
}

/// Parses a key. The store's limit on the size of keys is not checked here.
pub(crate) fn parse(text: &str) -> Result<Key, Error> {
    Key::parse(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}

/// Validates a key and normalizes its slashes: for example, `a/b/` becomes `/a/b`.
pub(crate) fn canonical(text: &str) -> Result<Cow<'_, str>, Error> {
    key::canonical(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("index", &self.index()).finish_non_exhaustive()
    }
}

// Checks at compile time that threads can share a store.
const _: () = {
    const fn shared<T: Clone + Send + Sync + 'static>() {}
    shared::<Store>();
};
