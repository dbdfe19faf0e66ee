//! The everyday calls of a [`Store`]: reading, writing and watching a key.

use std::sync::Arc;

use crate::base::model::event::Change;
use crate::base::node::Node;
use crate::error::Error;
use crate::store::{self, IntoValue, Store, WatchBuilder};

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
        let path = store::canonical(text)?;
        self.engine().check_mirrored(&path)?;
        Ok(tree.get(&path)?.clone())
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
            return store::Waiter::new(mirror.node(store::parse(key.as_ref())?)).wait();
        }
        self.engine().wait_for_linearizable_read()?;
        self.get(key)
    }
}
