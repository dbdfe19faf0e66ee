//! [`Announced`]: an entry of a table that exists as long as its process.

use std::fmt;
use std::time::Duration;

use super::Registration;
#[cfg(doc)]
use crate::error::Error;
use crate::store::Waiter;
use crate::typed::table::Table;

/// An entry of a table that exists as long as this process keeps it alive, from [`Table::announce`]. It behaves as a
/// [`Registration`] does. Dropping it removes the entry without waiting.
#[must_use = "dropping it removes the entry"]
pub struct Announced<T> {
    registration: Registration,
    table: Table<T>,
}

impl<T: PartialEq + 'static> Table<T> {
    /// Like [`Store::announce`](crate::Store::announce), for the entry `name` of this table. Readers find it with
    /// [`Table::get`], [`Table::iter`] or [`Table::watch`].
    ///
    /// The entry is one key, so that it appears and expires as a whole. A table of fields stores it as JSON.
    ///
    /// # Errors
    ///
    /// - The errors of [`Store::announce`](crate::Store::announce).
    /// - [`Error::Refused`] if [`Table::get`] would not return an equal value.
    /// - [`Error::NotAFile`] if [`Table::insert`] has written an entry with fields under this name.
    /// - The errors of [`Store::set`](crate::Store::set), only for the table's first [`Secret`](crate::settings::Secret),
    ///   because the store has to record that it masks the entries.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    /// struct Worker { free: u32 }
    ///
    /// let workers = spinney::Store::in_memory().table::<Worker>("/workers")?;
    /// let here = workers.announce("host-1", &Worker { free: 4 }, Duration::from_secs(10)).wait()?;
    /// here.set(&Worker { free: 3 }).wait()?;
    /// assert_eq!(workers.get("host-1")?, Some(Worker { free: 3 }));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "register")]
    pub fn announce(&self, name: &str, value: &T, ttl: Duration) -> Waiter<Announced<T>> {
        let table = self.clone();
        let prepared = self.key(name).and_then(|key| Ok((self.encode_single_value(&key, value)?, key)));
        Waiter::new(async move {
            let (value, key) = prepared?;
            let value = value.into_marked(table.store()).await?;
            let registration = Registration::announce(table.store(), key, value, ttl).await?;
            Ok(Announced { registration, table })
        })
    }
}

impl<T> Announced<T> {
    /// Like [`Registration::set`].
    ///
    /// # Errors
    ///
    /// The errors of [`Registration::set`], and [`Error::Refused`] if the value would not read back equal.
    #[doc(alias = "update")]
    pub fn set(&self, value: &T) -> Waiter<()>
    where
        T: PartialEq,
    {
        let store = self.table.store().clone();
        let key = self.registration.key().clone();
        let lease = self.registration.lease().clone();
        let value = self.table.encode_single_value(&key, value);
        Waiter::new(async move { lease.put(key, value?.into_marked(&store).await?).await.map(drop) })
    }

    /// Like [`Registration::problem`].
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.registration.problem()
    }
}

impl<T> fmt::Debug for Announced<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Announced").field("key", self.registration.key()).finish_non_exhaustive()
    }
}
