//! The usual ways to open a [`Store`]. The others are in `store/` and `store_url/`.

use std::path::Path;

use crate::error::Error;
use crate::store::{Store, Waiter};
use crate::store_url;

/// # Open a store
///
/// A service should use [`Store::from_env`], so that its deployment decides where the data lives. There are also calls
/// to open [a mirror](#open-a-mirror), and a store [with options](#open-with-options).
impl Store {
    /// Opens the data directory at `path` with default options. A missing directory is created.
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

    /// Opens the store that the environment variable `SPINNEY_STORE` describes, with a URL as for
    /// [`Store::open_url`]. This is the recommended way to open the store of a service, and
    /// [`Store::shutdown`] is its counterpart.
    ///
    /// Each option can also be a variable of its own, such as `SPINNEY_STORE_NAME` for `name`, so that all
    /// replicas can share one URL. `SPINNEY_STORE_PASSWORD` and `SPINNEY_STORE_SECRET` exist only as variables.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if a variable is misspelt or empty, or if `SPINNEY_STORE` is not set. There is
    /// no default, because a replica must not run on an empty store of its own by mistake. Otherwise the
    /// errors of [`Store::open_url`].
    ///
    /// ```
    /// async fn run() -> Result<(), spinney::Error> {
    ///     let store = spinney::Store::from_env().await?;
    ///     println!("{} is up", store.name());
    ///     store.shutdown().await
    /// }
    /// ```
    pub fn from_env() -> Waiter<Self> {
        store_url::open_from_env()
    }
}
