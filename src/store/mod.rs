//! [`Store`], the handle through which programs read, write and watch keys.
//!
//! This folder is the public API over the engines. A read takes its result from the tree in memory. A write
//! is checked against the size limits, turned into a command, and passed to the [`Engine`], which executes
//! it. There is one engine for a standalone store, one for a *member* of a cluster, and one for a *mirror*: a
//! store that keeps a copy of a member's keys in memory, and forwards its writes to that member.
//!
//! Start with this file, and then follow a write through `put.rs`.
//!
//! | topic | files |
//! | --- | --- |
//! | opening a store | `builder.rs`; `cluster_builder.rs` for a member, `connect.rs` for a mirror |
//! | writing | `put.rs`, `delete.rs`, `transaction.rs`, `value.rs`, `limits.rs` |
//! | reading | `view.rs`, `watch.rs`, `history.rs` |
//! | administration | `status.rs`, `cluster.rs`, `membership_changes.rs`, `backup.rs`, `recover.rs` |
//! | waiting, and the lifetime of a handle | `waiter.rs`, `rare_calls.rs`, `weak.rs`, `service.rs`, `shutdown.rs` |
//! | calls for the HTTP server | `http_support.rs`, `v3/` |

pub mod backup;
mod builder;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(feature = "cluster")]
mod cluster_builder;
#[cfg(feature = "connect")]
mod connect;
mod delete;
mod history;
#[cfg(feature = "http")]
mod http_support;
mod limits;
#[cfg(feature = "cluster")]
mod membership_changes;
pub(crate) mod parts;
mod put;
mod rare_calls;
mod recover;
mod service;
mod shutdown;
mod status;
mod transaction;
pub(crate) mod v3;
mod value;
mod view;
mod waiter;
mod watch;
mod weak;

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

use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::{Engine, StandaloneEngine};
use crate::error::Error;

/// Longest election timeout of a cluster with default settings. The minimum TTL of a lock depends on it. A
/// standalone store uses this value too, so that a TTL that is too short is refused before the program ever
/// runs in a cluster.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(600);

/// Handle of a store: a tree of keys with watches, TTLs and a log.
///
/// Cloning gives another handle of the same store and is cheap. All methods take `&self`, so threads and
/// tasks can share the store. Dropping the last handle completes submitted writes, ends all watches, stops
/// the store's threads and closes its directory.
///
/// Keys are text: `/a/b`, `a/b` and `/a/b/` are the same key. Values are bytes: see [`IntoValue`].
///
/// ```
/// use spinney::Store;
///
/// # let directory = tempfile::tempdir().unwrap();
/// # let path = directory.path().join("data");
/// let store = Store::open(&path)?;
/// store.set("/message1", "Book1")?;
/// assert_eq!(store.get("/message1")?.text(), Some("Book1"));
///
/// let handle = store.clone();
/// std::thread::spawn(move || handle.set("/message1", "Book2")).join().unwrap()?;
/// assert_eq!(store.get("/message1")?.text(), Some("Book2"));
/// # Ok::<(), spinney::Error>(())
/// ```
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

impl Store {
    /// Opens the data directory at `path` with default settings. A missing directory is created.
    ///
    /// The store contains all acknowledged writes, even if the previous process crashed. Nodes whose TTL
    /// ended while the store was closed expire now.
    ///
    /// # Errors
    ///
    /// [`Error::Log`] if the directory cannot be used: another handle has it open, it belongs to another
    /// program, a newer version wrote it, it is damaged, or the operating system reports an error. Nothing is
    /// changed then.
    ///
    /// ```
    /// use spinney::{Error, Store, WalError};
    ///
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// let store = Store::open(&path)?;
    /// store.set("/a", "1")?;
    /// assert!(matches!(Store::open(&path), Err(Error::Log(WalError::InUse { .. }))));
    /// drop(store);
    /// assert_eq!(Store::open(&path)?.get("/a")?.text(), Some("1"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::builder().dir(path).open()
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
    /// The errors of [`Store::open`], and [`WalError::NoLog`](crate::WalError::NoLog) if the directory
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

    /// Creates a store in memory. Its data is lost when the last handle is dropped.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::builder().open().expect("the default settings are valid")
    }

    /// Returns a [`Builder`], to open a store with other settings.
    pub fn builder() -> Builder {
        Builder::default()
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

    /// Returns the file or directory at `key` from local memory. In a cluster or on a mirror, the result can
    /// be stale: use [`Store::get_latest`] to see all acknowledged writes.
    ///
    /// A directory includes everything below it: see [`Node::children`].
    ///
    /// # Errors
    ///
    /// - [`Error::KeyNotFound`], with the first missing part of the path.
    /// - [`Error::NotADirectory`] if the path leads through a file.
    /// - [`Error::InvalidKey`] if `key` is not a valid key.
    /// - [`Error::NotMirrored`] if this store is a mirror, and `key` is outside its prefixes.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/port", 8080)?;
    /// assert_eq!(store.get("/app/port")?.parse(), Some(8080));
    /// let app = store.get("/app")?;
    /// assert_eq!(app.children().map(|node| node.name()).collect::<Vec<_>>(), ["port"]);
    /// assert_eq!(store.get("/none/of/these").unwrap_err().cause(), "/none");
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[inline]
    pub fn get(&self, key: impl AsRef<str>) -> Result<Node, Error> {
        let text = key.as_ref();

        // Fast path: files can be looked up by their full key. A hit proves that `text` is a valid key in
        // canonical form, so nothing has to be checked.
        match self.engine().state().indexed_file(text) {
            Some(file) => Ok(file),
            None => self.check_key_and_get(text),
        }
    }

    /// The general path of [`Store::get`], for directories, missing keys and other spellings of a key.
    fn check_key_and_get(&self, text: &str) -> Result<Node, Error> {
        let tree = self.engine().tree();
        let path = canonical(text)?;
        self.engine().check_mirrored(&path)?;
        Ok(tree.get(&path)?.clone())
    }

    /// Returns the node at `key` by a linearizable read: the result reflects every write that any member
    /// acknowledged before the call. This blocks for one round trip to a majority, which concurrent calls
    /// share.
    ///
    /// On a standalone store, this is the same as [`Store::get`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get`], and [`Error::Unavailable`] if no leader answered.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/message1", "Book1")?;
    /// assert_eq!(store.get_latest("/message1")?.text(), Some("Book1"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn get_latest(&self, key: impl AsRef<str>) -> Result<Node, Error> {
        #[cfg(feature = "connect")]
        if let Some(mirror) = self.engine().mirror() {
            return Waiter::new(mirror.node(parse(key.as_ref())?)).wait();
        }
        self.engine().wait_for_linearizable_read()?;
        self.get(key)
    }

    /// Like [`Store::get_latest`], but can be awaited.
    pub fn get_latest_async(&self, key: impl AsRef<str>) -> Waiter<Node> {
        let store = self.clone();
        let key = parse(key.as_ref());
        Waiter::new(async move {
            let key = key?;
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                return mirror.node(key).await;
            }

            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            store.get(key)
        })
    }

    /// Returns a view of all keys by a linearizable read: the view reflects every write that any member
    /// acknowledged before the call. Unlike [`Store::get_latest`], this lets you read several keys at the
    /// same index.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if no leader answered.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/a", 1).set("/b", 2).commit()?;
    /// let view = store.latest().wait()?;
    /// assert_eq!((view.get("/a")?.parse(), view.get("/b")?.parse()), (Some(1), Some(2)));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn latest(&self) -> Waiter<View> {
        let store = self.clone();
        Waiter::new(async move {
            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            Ok(store.view())
        })
    }

    /// Returns the children of the directory at `key`, sorted by name. Hidden children, whose names start
    /// with `_`, are left out.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get`], and [`Error::NotADirectory`] if `key` is a file.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/services/web", "10.0.0.1:80")?;
    /// store.set("/services/db", "10.0.0.2:5432")?;
    /// let names: Vec<_> = store.list("/services")?.iter().map(|node| node.name().to_owned()).collect();
    /// assert_eq!(names, ["db", "web"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn list(&self, key: impl AsRef<str>) -> Result<Vec<Node>, Error> {
        let directory = self.get(key)?;
        if !directory.is_dir() {
            return Err(Error::NotADirectory { key: directory.key().clone(), index: self.index() });
        }
        Ok(directory.children().cloned().collect())
    }

    /// Writes the file at `key`. Missing directories above it are created.
    ///
    /// Returns the change, with the previous node in `prev_node`. Watchers get the same change.
    ///
    /// # Errors
    ///
    /// - [`Error::NotAFile`] if `key` is a directory, [`Error::NotADirectory`] if the path leads through a
    ///   file, and [`Error::RootReadOnly`].
    /// - [`Error::InvalidKey`] and [`Error::TooLarge`] for an invalid request.
    /// - [`Error::Busy`], [`Error::NoSpace`] and [`Error::Unavailable`] if the store cannot accept the write
    ///   now.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// assert!(store.set("/jobs/7", "queued")?.prev_node.is_none());
    /// assert!(store.set("/jobs/7", "running")?.prev_node.is_some());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn set(&self, key: impl AsRef<str>, value: impl IntoValue) -> Result<Arc<Change>, Error> {
        self.put(key).value(value).send()
    }

    /// Starts a write with options, such as conditions, a TTL or a directory: see [`Put`].
    #[must_use = "call `send` or `submit`, or await it"]
    pub fn put(&self, key: impl AsRef<str>) -> Put<'_> {
        Put::new(self, key.as_ref())
    }

    /// Creates the directory at `key`, and missing directories above it.
    ///
    /// # Errors
    ///
    /// [`Error::KeyExists`] if `key` exists. Otherwise the errors of [`Store::set`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.mkdir("/foo-service")?;
    /// assert!(store.get("/foo-service")?.is_dir());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn mkdir(&self, key: impl AsRef<str>) -> Result<Arc<Change>, Error> {
        self.put(key).dir().if_absent().send()
    }

    /// Creates a file with a generated name in the directory at `key`. The name is the index of this change,
    /// padded to 20 digits, so files created in this way sort in the order of their creation.
    ///
    /// # Errors
    ///
    /// [`Error::NotADirectory`] if `key` is a file. Otherwise the errors of [`Store::set`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.create_in_order("/queue", "first")?;
    /// store.create_in_order("/queue", "second")?;
    /// let jobs: Vec<_> = store.list("/queue")?.iter().filter_map(|job| job.parse::<String>()).collect();
    /// assert_eq!(jobs, ["first", "second"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn create_in_order(&self, key: impl AsRef<str>, value: impl IntoValue) -> Result<Arc<Change>, Error> {
        self.put(key).value(value).in_order().send()
    }

    /// Deletes the file at `key`.
    ///
    /// # Errors
    ///
    /// [`Error::KeyNotFound`] if it does not exist. [`Error::NotAFile`] for a directory: use
    /// [`Store::remove`]. Otherwise the errors of [`Store::set`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/a", "1")?;
    /// let deleted = store.delete("/a")?;
    /// assert_eq!(deleted.prev_node.as_ref().and_then(|node| node.text()), Some("1"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn delete(&self, key: impl AsRef<str>) -> Result<Arc<Change>, Error> {
        self.remove(key).send()
    }

    /// Starts a delete with options, such as directories or conditions: see [`Delete`].
    #[must_use = "call `send` or `submit`, or await it"]
    pub fn remove(&self, key: impl AsRef<str>) -> Delete<'_> {
        Delete::new(self, key.as_ref())
    }

    /// Starts a transaction: several operations that are applied together or not at all, under conditions.
    /// See [`Transaction`].
    #[must_use = "call `commit` or `submit`, or await it"]
    pub fn txn(&self) -> Transaction<'_> {
        Transaction::new(self)
    }

    /// Starts a watch of `key`, which need not exist. See [`WatchBuilder`] and [`Watch`](crate::Watch).
    #[must_use = "call `start` to start the watch"]
    pub fn watch(&self, key: impl AsRef<str>) -> WatchBuilder<'_> {
        WatchBuilder::new(self, key.as_ref())
    }

    /// Returns a consistent view of all keys at the current index. Its cost does not depend on the number of
    /// keys, and later writes do not change it.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/a", "1")?;
    /// let view = store.view();
    /// store.set("/a", "2")?;
    /// assert_eq!(view.get("/a")?.text(), Some("1"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn view(&self) -> View {
        let tree = self.engine().tree();
        let view = View::new(tree.root().clone(), tree.index(), tree.time());
        #[cfg(feature = "connect")]
        let view =
            view.with_prefixes(self.engine().mirror().map(|mirror| Arc::clone(&mirror.config.prefixes)));
        view
    }

    /// Returns the index of the newest change. The index is a counter that grows with each change to the
    /// tree. etcd calls it `X-Etcd-Index`.
    ///
    /// To miss no change after a read, start a watch from the next index.
    #[must_use]
    pub fn index(&self) -> Index {
        self.engine().tree().index()
    }

    /// Returns the current time on the store's own clock, called log time. The deadlines of TTLs refer to
    /// this clock: see [`Node::ttl_at`].
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.engine().now()
    }

    /// Returns the name of this replica, for example to register it under `/services`.
    ///
    /// The name comes from the option `name` of a [URL](Store::open_url), from `Builder::member` or from
    /// `Connector::name`. Without that option, a URL names a member after its host, and a mirror after its host
    /// and its process id. An unnamed store that runs alone is called `default`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.engine().config().name.as_deref().unwrap_or("default")
    }

    /// Returns statistics and problems of the store.
    #[must_use]
    pub fn status(&self) -> Status {
        let mut status = Status::of(self.engine());
        status.warnings.extend(self.0.services.warnings());
        status
    }

    /// Takes a snapshot, which replaces the log written so far, and waits until it is on disk. Reads and
    /// writes continue meanwhile.
    ///
    /// The store does this itself when the log reaches [`Builder::log_bytes`]. For an in-memory store, it
    /// does nothing.
    ///
    /// # Errors
    ///
    /// [`Error::NotSaved`] if the snapshot could not be written. The log is not changed then.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let path = directory.path().join("data");
    /// let store = spinney::Store::open(&path)?;
    /// store.set("/a", "1")?;
    /// store.snapshot()?;
    /// let log = store.status().log.expect("the store has a directory");
    /// assert_eq!(log.saved, log.applied);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn snapshot(&self) -> Result<(), Error> {
        self.engine().take_snapshot()
    }

    /// Closes the store for all its handles, as dropping the last one does: releases locks, leases and
    /// registrations, completes submitted writes, ends all watches, and closes the directory. A running
    /// [job](Store::job) gets up to three seconds to stop if it blocks another thread. Async work and the caller's
    /// own work may need this thread, so `close` does not wait for them, which can leave their locks to expire.
    ///
    /// A thread that waits on the store usually holds a handle, so dropping yours would not close the store.
    /// After `close`, the waiting calls return, and further writes fail with [`Error::Closed`]. If a lock was
    /// just being acquired, its key can remain until its TTL ends. A service should end with
    /// [`Store::shutdown`], which waits for such keys, and can be awaited.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let worker = store.clone();
    /// let thread = std::thread::spawn(move || -> Result<(), spinney::Error> {
    ///     let watch = worker.watch("/jobs").recursive().start()?;
    ///     while watch.recv().is_ok() {
    ///         worker.set("/last", "done")?;
    ///     }
    ///     Ok(())
    /// });
    /// store.close();
    /// thread.join().unwrap()?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn close(&self) {
        self.0.services.close_with(Service::close);
        self.0.stop_server();
        self.engine().close();
    }
}

/// Parses a key. The store's limit on the size of keys is not checked here.
pub(crate) fn parse(text: &str) -> Result<Key, Error> {
    Key::parse(text).map_err(|reason| Error::InvalidKey { text: text.to_owned(), reason })
}

/// Validates a key and normalizes its slashes: for example, `a/b/` becomes `/a/b`.
fn canonical(text: &str) -> Result<Cow<'_, str>, Error> {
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
