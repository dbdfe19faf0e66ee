//! `get_as`: reads one stored key as a Rust type.

use serde::de::DeserializeOwned;

use crate::base::node::Node;
use crate::error::Error;
use crate::store::{Store, View};

/// # Read a key as a type
impl Store {
    /// Deserializes the file or directory at `key` as `T`, by the rules of [`Node::deserialize`]. Returns
    /// `None` only if the key does not exist, so that a default never hides a bad value. Like [`Store::get`],
    /// it reads from local memory.
    ///
    /// This call **does not see the layers of [settings](Store::settings)**, such as defaults, files and
    /// environment variables. It also returns a stored value that the settings have rejected. For the values
    /// in effect, use [`Live::load`](crate::Live::load).
    ///
    /// # Errors
    ///
    /// - [`Error::Unreadable`] if the content cannot be deserialized as `T`.
    /// - The errors of [`Store::get`], except for [`Error::KeyNotFound`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let threads: u32 = store.get_as("/app/threads")?.unwrap_or(4);
    /// assert_eq!(threads, 4);
    ///
    /// store.set("/app/threads", 8)?;
    /// assert_eq!(store.get_as::<u32>("/app/threads")?, Some(8));
    ///
    /// store.set("/app/threads", "eight")?;
    /// assert!(store.get_as::<u32>("/app/threads").is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn get_as<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Option<T>, Error> {
        deserialize_if_found(self.get(key))
    }
}

impl View {
    /// Deserializes the file or directory at `key` as `T`. Returns `None` only if the key does not exist in
    /// this view. Like [`Store::get_as`], it does not see the layers of settings.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get_as`].
    pub fn get_as<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Option<T>, Error> {
        deserialize_if_found(self.get(key))
    }
}

fn deserialize_if_found<T: DeserializeOwned>(found: Result<Node, Error>) -> Result<Option<T>, Error> {
    match found {
        Ok(node) => node.deserialize().map(Some),
        Err(Error::KeyNotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
