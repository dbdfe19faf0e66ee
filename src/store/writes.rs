//! The calls that start a [`Put`], a [`Delete`] or a [`Transaction`].

use super::{Delete, Put, Store, Transaction};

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
