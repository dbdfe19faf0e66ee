//! [`Store`] and its core API, in the order in which a new user needs the calls.
//!
//! Larger topics, such as backups and the history, add their methods in their own files.

use std::fmt;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "connect")]
use super::Connector;
use super::handle::Handle;
use super::limits::Limits;
use super::{
    BackupInfo, Builder, Delete, IntoValue, Put, Status, Transaction, View, Waiter, WatchBuilder, WeakStore,
    canonical, current_run, parse,
};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::{Engine, Outcome, Pending, StandaloneEngine};
use crate::error::Error;
use crate::state::replica::WriteResult;
use crate::state::tree::Command;

/// Handle of a store: a tree of keys with watches, TTLs and a log.
///
/// Cloning gives another handle of the same store and is cheap. All methods take `&self`, so threads and
/// tasks can share the store. Dropping the last handle completes submitted writes, ends all watches, stops
/// the store's threads and closes its directory. If a [`Watch`](crate::Watch) has fallen behind, one thread remains
/// until that watch is drained or dropped.
///
/// If your application forks, open the store after the fork: see [`Error::Forked`].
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
/// To read your application's configuration as a Rust type that follows edits, begin with [`Store::settings`].
///
/// # Calls by topic
///
/// | topic | begin with |
/// | --- | --- |
/// | [Open from the environment or a URL](#open-from-the-environment-or-a-url) | [`from_env`](Self::from_env), [`open_url`](Self::open_url) |
/// | [Open a store](#open-a-store) | [`open`](Self::open), [`in_memory`](Self::in_memory), [`builder`](Self::builder), `connect` |
/// | [Read, write and watch keys](#read-write-and-watch-keys) | [`get`](Self::get), [`get_as`](Self::get_as), [`set`](Self::set), [`watch`](Self::watch) |
/// | [Use a directory as a map](#use-a-directory-as-a-map) | [`table`](Self::table), [`table_with`](Self::table_with) |
/// | [Change several entries together](#change-several-entries-together) | [`transact`](Self::transact) |
/// | [Watch keys as a type](#watch-keys-as-a-type) | [`watch_entries`](Self::watch_entries), [`watch_entry`](Self::watch_entry) |
/// | [Typed settings](#typed-settings) | [`settings`](Self::settings) |
/// | [Locks, jobs and registrations](#locks-jobs-and-registrations) | [`lock`](Self::lock), [`job`](Self::job), [`announce`](Self::announce) |
/// | [Conditions, TTLs and transactions](#conditions-ttls-and-transactions) | [`put`](Self::put), [`txn`](Self::txn) |
/// | [Read several keys at one index](#read-several-keys-at-one-index) | [`view`](Self::view) |
/// | [Status](#status) | [`status`](Self::status); `cluster` for the members |
/// | [Shut down](#shut-down) | [`shutdown`](Self::shutdown) |
/// | [Async variants](#async-variants) | await `put`, `remove` or `txn`; rarer calls have a variant that ends in `_async` |
/// | [Back up and recover](#back-up-and-recover) | [`backup`](Self::backup), [`restore`](Self::restore), [`recover_cluster`](Self::recover_cluster) |
/// | [See and undo edits](#see-and-undo-edits) | [`edits`](Self::edits), [`revert`](Self::revert) |
/// | [Enable etcd's v3 API](#enable-etcds-v3-api) | [`enable_v3`](Self::enable_v3) |
#[derive(Clone)]
pub struct Store(pub(super) Arc<Handle>);

/// # Open a store
///
/// With these calls, your code decides where the data lives. [`Store::from_env`] leaves that to the deployment.
impl Store {
    /// Opens the data directory at `path` with default options. A missing directory is created.
    ///
    /// The store contains all acknowledged writes, even if the previous process crashed. Nodes whose TTL
    /// elapsed while the store was closed expire now.
    ///
    /// # Errors
    ///
    /// [`Error::Log`] if the directory cannot be used: another handle has it open, it belongs to another
    /// program, a newer version wrote it, it is corrupt, or the operating system reports an error. Nothing is
    /// changed then.
    ///
    /// ```
    /// use spinney::error::WalError;
    /// use spinney::{Error, Store};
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

    /// Creates a store in memory. Its data is lost when the last handle is dropped.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::builder().open().expect("the default options are valid")
    }

    /// Returns a [`Builder`], to open a store with options.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Opens a mirror: a store that keeps a copy of a cluster's whole tree in memory, and forwards writes to
    /// a member. `urls` are the client URLs of members. [`Connector`] describes how a mirror behaves.
    ///
    /// # Errors
    ///
    /// The errors of [`Connector::connect`].
    ///
    /// ```
    /// # #[cfg(feature = "http")] {
    /// use spinney::Store;
    ///
    /// let member = Store::in_memory();
    /// member.set("/app/port", 8080)?;
    /// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// let url = format!("http://{}", listener.local_addr()?);
    /// let _server = spinney::http::Server::new(member).listen(listener).start()?;
    ///
    /// let store = Store::connect([url])?;
    /// assert_eq!(store.get("/app/port")?.parse(), Some(8080));
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg(feature = "connect")]
    pub fn connect(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Self::connector(urls).connect()
    }

    /// Returns a [`Connector`], to open a mirror with options.
    ///
    /// Each URL points to a member or a proxy, in the form `http://HOST:PORT`, `https://HOST:PORT` or
    /// `unix:PATH`. The mirror tries them in random order, and then the client URLs that the members
    /// advertise, if they have the same scheme. A host name may stand for several members, and is resolved
    /// again for each attempt.
    #[cfg(feature = "connect")]
    pub fn connector(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Connector {
        Connector::new(urls)
    }

    /// Opens the data directory at `path` for reading. Nothing is changed in it, so it may be on a read-only
    /// file system. No other handle may have it open for writing. Writes fail with
    /// [`Error::Unavailable`], whose [`root_cause`](Error::root_cause) is [`Error::ReadOnly`].
    ///
    /// The directory can belong to a member of a cluster. Its whole log is read then, whose last writes
    /// may never have been acknowledged, and [`Status::warnings`] tells up to which index the data reaches.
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
}

/// # Read, write and watch keys
///
/// `get` and `list` read from memory, and never wait. A write blocks until it is durable, so an async task awaits
/// [`Store::put`] or [`Store::remove`] instead.
impl Store {
    /// Returns the file or directory at `key` from local memory. In a cluster or on a mirror, the result can
    /// be stale: use [`Store::get_latest`] to see all acknowledged writes.
    ///
    /// A directory includes everything below it: see [`Node::children`]. To read a number or another type from
    /// a key that may be missing, use [`Store::get_as`].
    ///
    /// # Errors
    ///
    /// - [`Error::KeyNotFound`], with the first missing part of the path.
    /// - [`Error::NotADirectory`] if the path leads through a file.
    /// - [`Error::InvalidKey`] if `key` is not a valid key.
    /// - [`Error::NotMirrored`] if this store is a mirror, and `key` is outside its prefixes.
    /// - [`Error::Unavailable`] on a member that has never received data. The cause names the members that it waits for.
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
        if current_run::is_running() {
            return current_run::get(self, text);
        }

        // Fast path: files can be looked up by their full key. A hit proves that `text` is a valid key in
        // canonical form, so nothing has to be checked.
        match self.engine().state().indexed_file(text) {
            Some(file) => Ok(file),
            None => self.check_key_and_get(text),
        }
    }

    /// The general path of [`Store::get`], for directories, missing keys and other spellings of a key. It takes no
    /// part in a transaction.
    pub(crate) fn check_key_and_get(&self, text: &str) -> Result<Node, Error> {
        self.engine().check_has_data()?;
        let tree = self.engine().tree();
        let path = canonical(text)?;
        self.engine().check_mirrored(&path)?;
        Ok(tree.find(&path)?.clone())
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
    ///   now. [`Error::may_have_applied`] tells whether the write may still have taken effect.
    /// - [`Error::Refused`] if a [guard](Store::guard) rejects the write.
    /// - [`Error::Unauthorized`] if the user of a mirror may not write the key.
    /// - [`Error::Closed`] if the store is closed.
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

    /// Starts a watch of `key`, which need not exist. See [`WatchBuilder`] and [`Watch`](crate::Watch).
    ///
    /// ```
    /// use spinney::Event;
    ///
    /// let store = spinney::Store::in_memory();
    /// let watch = store.watch("/app").recursive().start()?;
    /// store.set("/app/port", 8080)?;
    /// let Event::Change(change) = watch.recv()? else { panic!("the watch fell behind") };
    /// assert_eq!((change.key().as_str(), change.node.parse()), ("/app/port", Some(8080)));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use = "call `start` to start the watch"]
    pub fn watch(&self, key: impl AsRef<str>) -> WatchBuilder<'_> {
        WatchBuilder::new(self, key.as_ref())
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

    /// Returns the node at `key` by a linearizable read: the result reflects every write that any member
    /// acknowledged before the call. This blocks for one round trip to a quorum, which concurrent calls
    /// share.
    ///
    /// On a standalone store, this is the same as [`Store::get`], except that it takes no part in [a transaction](Store::transact).
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get`], and [`Error::Unavailable`] if no leader responded.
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
        self.check_key_and_get(key.as_ref())
    }
}

/// # Conditions, TTLs and transactions
///
/// Each of these calls returns a builder. A thread finishes it with `send` or `commit`, and a task awaits it.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let seen = store.put("/config").value("a").if_absent().send()?.index();
/// store.put("/config").value("b").if_index(seen).send()?;
/// store.txn().check("/config").is("b").delete("/config").set("/old/config", "b").commit()?;
/// store.remove("/old").recursive().send()?;
/// # Ok::<(), spinney::Error>(())
/// ```
impl Store {
    /// Starts a write with options, such as conditions, a TTL or a directory: see [`Put`].
    #[must_use = "call `send` or `submit`, or await it"]
    pub fn put(&self, key: impl AsRef<str>) -> Put<'_> {
        Put::new(self, key.as_ref())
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
}

/// # Read several keys at one index
///
/// Other writers can change the tree between two calls of [`Store::get`]. A [`View`] never changes.
impl Store {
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
        let lacks_data = self.engine().check_has_data().is_err();
        let tree = self.engine().tree();
        let view = View::new(tree.root().clone(), tree.index(), tree.time()).lacking_data(lacks_data);
        #[cfg(feature = "connect")]
        let view =
            view.with_prefixes(self.engine().mirror().map(|mirror| Arc::clone(&mirror.config.prefixes)));
        view
    }

    /// Returns a view of all keys by a linearizable read: the view reflects every write that any member
    /// acknowledged before the call. Unlike [`Store::get_latest`], this lets you read several keys at the
    /// same index.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if no leader responded.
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
}

/// # Status
impl Store {
    /// Returns statistics and problems of the store.
    ///
    /// Without a cluster, this waits for a write in progress, but for no longer than 0.1 s.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of(self.engine())
    }

    /// Returns the name of this service replica, for example to register it under `/services`.
    ///
    /// The name comes from the option `name` of a [URL](Store::open_url), from `Builder::member` or from
    /// `Connector::name`. Without that option, a URL names a member after its host, and a mirror after its
    /// host and its process id. An unnamed standalone store is called `default`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.engine().config().name.as_deref().unwrap_or("default")
    }
}

/// # Shut down
///
/// Dropping the last handle closes the store. A thread that waits on the store usually holds a handle,
/// though, so a service should exit through [`Store::shutdown`], which makes such calls return.
impl Store {
    /// Shuts the store down cleanly, for all its handles. Call this last, when your application has finished
    /// the work that its locks protect. It takes these steps:
    ///
    /// 1. It releases all locks, leases and registrations, so that other service replicas can take over at
    ///    once. If the cluster does not confirm the release within two seconds, they are left to expire. A
    ///    running [job](Store::job) is told to stop, and keeps its lock until its work has returned. If the
    ///    work takes more than three seconds, the job's lock is left to expire, too.
    /// 2. It stops the HTTP server, if the store's [URL](Store::open_url) has started one.
    /// 3. A member transfers its leadership. It stays a member, so that it can restart with its data, unless
    ///    its URL contains `leave_on_stop=true`. The last voter never leaves.
    /// 4. It [closes](Store::close) the store, which completes the submitted writes.
    ///
    /// Once started, the shutdown continues even if you drop the waiter. A further call waits for the first
    /// shutdown. In a callback or a blocking job of this store, use [`Store::close`] instead,
    /// because a shutdown waits for them.
    ///
    /// # Errors
    ///
    /// - [`Error::Unavailable`] if a submitted write was still pending, and could not be completed, as without a
    ///   quorum. Its cause is that of the first such write.
    /// - The errors of `Cluster::leave`, if the member should leave but cannot. The store is closed nevertheless.
    /// - [`Error::TimedOut`] after 25 seconds, for example because the disk hangs. It is safe to exit then.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let lock = store.lock("/jobs/reindex").acquire().wait()?;
    /// store.shutdown().wait()?;
    /// assert!(!lock.is_held() && store.get(lock.key()).is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "close_async")]
    pub fn shutdown(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-stop", move || store.run_shutdown())
    }

    /// Closes the store from one of its own callbacks or blocking jobs, which [`Store::shutdown`] would wait for.
    /// Anywhere else, prefer `shutdown`.
    ///
    /// This closes the store for all its handles, as dropping the last handle does: it releases locks, leases
    /// and registrations, completes submitted writes, ends all watches, and closes the directory. A running
    /// [job](Store::job) gets up to three seconds to stop if it blocks another thread. Async work and the
    /// caller's own work may need this thread, so `close` does not wait for them, which can leave their locks
    /// to expire.
    ///
    /// Afterwards, waiting calls return, and further writes fail with [`Error::Closed`]. If a lock was just
    /// being acquired, its key can remain until it expires.
    ///
    /// If several threads close the store at once, each returns when the store is closed. The exception is a guard's
    /// check, behind which submitted writes are queued. There, `close` only
    /// refuses further writes, and the store closes in the background once the queue is empty. Updates and the
    /// write that is being checked may then fail with [`Error::Closed`].
    ///
    /// A member that cannot reach a quorum waits for its writes for two seconds, or for three election timeouts if that
    /// is longer. The writes then fail.
    ///
    /// ```
    /// use std::time::Duration;
    /// use spinney::locks::Schedule;
    ///
    /// let store = spinney::Store::in_memory();
    /// let job = store.job("/jobs/import", Schedule::every(Duration::from_secs(60)))?;
    /// job.run_blocking(|_| {
    ///     store.close();
    ///     Ok(())
    /// })?;
    /// assert!(store.set("/late", 1).is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn close(&self) {
        self.0.close();
    }

    /// Returns a handle that does not keep the store open: see [`WeakStore`].
    #[must_use]
    pub fn downgrade(&self) -> WeakStore {
        WeakStore::new(&self.0)
    }
}

/// # Async variants
///
/// Each of these calls does the same as the blocking call without `_async`, and works on any runtime. Calls
/// that return a [`Waiter`] or a write's builder can be awaited as they are.
// A rare call runs its blocking variant on a short-lived thread, so that there is only one implementation. A call that
// an application may make for each request must not start a thread, so it awaits the engine's own future.
impl Store {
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
            store.check_key_and_get(&key)
        })
    }

    /// Like [`Store::get_at`], but can be awaited.
    pub fn get_at_async(&self, key: impl AsRef<str>, index: impl Into<Index>) -> Waiter<Option<Node>> {
        let store = self.clone();
        let key = parse(key.as_ref());
        let index = index.into();
        Waiter::new(async move { store.node_at(&key?, index).await })
    }

    /// Like [`Store::snapshot`], but can be awaited.
    pub fn snapshot_async(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || store.snapshot())
    }

    /// Like [`Store::backup`], but can be awaited. Returns `writer`, too, so that you can fsync a file or use
    /// the bytes of a buffer.
    pub fn backup_async<W: Write + Send + 'static>(&self, mut writer: W) -> Waiter<(BackupInfo, W)> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || {
            let info = store.backup(&mut writer)?;
            Ok((info, writer))
        })
    }

    /// Like [`Store::enable_v3`], but can be awaited.
    pub fn enable_v3_async(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-call", move || store.enable_v3())
    }
}

// What the request builders share.
impl Store {
    /// Makes the write of a [`Put`], a [`Delete`] or a [`Transaction`], and waits for its result.
    #[inline]
    pub(super) fn write_plain(&self, command: Command) -> Result<WriteResult, Error> {
        current_run::note_plain_write(self, &command);
        self.engine().write(command)
    }

    /// Like [`Store::write_plain`], but does not wait.
    #[inline]
    pub(super) fn submit_plain<T: Outcome>(&self, command: Command) -> Pending<T> {
        current_run::note_plain_write(self, &command);
        self.engine().submit(command)
    }

    pub(crate) fn limits(&self) -> Limits<'_> {
        Limits(self.engine().config())
    }

    /// Checks that [`Transaction::check_unchanged`] can be used for `dir`. That condition counts the nodes in
    /// `dir`, so it fails on a mirror that lacks some of them. No mirror receives everything below the root.
    pub(crate) fn check_countable(&self, dir: &Key) -> Result<(), Error> {
        if dir.is_root() && self.engine().is_mirror() {
            let reason =
                "a mirror cannot tell whether the whole tree is unchanged: use a directory below `/`";
            return Err(Error::InvalidRequest { reason });
        }
        self.engine().check_mirrored(dir)
    }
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
