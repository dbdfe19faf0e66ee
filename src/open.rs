//! [`Store::from_env`], which needs `store_url` and therefore cannot be in `store/`.

use crate::store::{Store, Waiter};
use crate::store_url;

/// # Open from the environment or a URL
///
/// A service should use [`Store::from_env`], so that its deployment decides where the data lives. To decide that in
/// code, use [`Store::open`] or [`Store::in_memory`].
impl Store {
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
    /// [`Error::InvalidSetting`]: crate::Error::InvalidSetting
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
