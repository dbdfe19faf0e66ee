//! [`Table`]: a directory as a map from names to values of one type.
//!
//! ```text
//!   name ──► percent-encode ──► key ───────────────────────────┐
//!   value ──► encode ──► decode, and compare with the value ───┴──► one command that replaces the entry
//! ```
//! Start reading at [`Table`], and continue with [`transact`].
//!
//! | module | job |
//! | --- | --- |
//! | [`transact`] | runs a closure until its writes commit |
//! | [`transaction`] | collects the reads and writes of one run |
//! | [`insert`] | sends a write without a condition |
//! | [`replacement`] | builds the operations that replace an entry |
//! | [`iter`], [`order`] | iterate in the order of the names |
//! | [`changes`] | follows each change |
//! | [`single_value`] | encodes an announced entry as one file |
//! | [`codec`], [`unknown`] | convert values, and keep the fields that a type does not know |
//! | [`overdue`] | refuses expired entries while the store is cut off |
//! | [`secret_marks`] | records which fields are secret |
//!
//! Invariants:
//! - Each name has its own key, which is a visible child of the directory. A write touches only that child, and
//!   the first write of a secret its mark.
//! - A value is written only if it reads back as an equal value. The type's `PartialEq` decides that, because
//!   `Serialize` can hide a difference.
//! - A write is retried only after an error which proves that the write has changed nothing.
//! - Only the top node of an entry gets a deadline, so the entry expires as a whole.

mod changes;
mod codec;
mod edit_result;
mod insert;
mod iter;
mod order;
mod overdue;
mod replacement;
pub(crate) mod secret_marks;
pub(crate) mod single_value;
mod transact;
mod transaction;
mod unknown;

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, future};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::convert::names;
use super::entries::{Entries, EntryScope};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{Purpose, Role};
use crate::store::{IntoValue, Store, Waiter, current_run, parse};
use crate::typed::convert::content::Content;
use codec::EntryCodec;
use insert::Insert;
use iter::EntryReader;
use replacement::Expiry;

pub use changes::{Changes, ChangesIter, TableEvent};
pub use edit_result::EditResult;
pub use iter::TableIter;
pub use transact::Transact;
pub use transaction::TableTransaction;

/// A directory that behaves as a replicated `BTreeMap<String, T>`, from [`Store::table`] or [`Store::table_with`].
///
/// Any string is a valid name, and a call changes only the entry that it names. A value that would not read back
/// equal is refused, and nothing is written then.
///
/// Writes work through any member or mirror. Reads come from local memory, and include each write of this store that
/// has returned. To see the writes of all other stores, too, wait for [`Store::latest`] first.
///
/// [`Store::transact`] changes several entries together, and [`Table::with_ttl`] lets entries expire.
///
/// A table has no thread and no cache. Cloning it is cheap. Like a [`Store`], it keeps the store open.
/// [The guide](crate::manual::guides::tables) compares the two formats, and explains how to change the type.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let limits = store.table::<u32>("/limits")?;
/// limits.insert("/api/v1", &100).wait()?; // In async code: `.await?`.
/// limits.update("/api/v1", |limit| *limit.get_or_insert(0) += 1).wait()?;
/// assert_eq!(limits.get("/api/v1")?, Some(101));
/// assert!(limits.remove("/api/v1").wait()?);
/// # Ok::<(), spinney::Error>(())
/// ```
#[doc(alias = "map")]
pub struct Table<T> {
    store: Store,
    dir: Key,
    codec: Arc<EntryCodec<T>>,
    ttl: Option<Duration>,
    /// The role that the nodes of its entries record.
    role: Role,
}

/// # Use a directory as a map
impl Store {
    /// Returns the directory `dir`, which need not exist, as a map. Values are stored as [`Node::deserialize`] reads
    /// them, so each field of a struct is a key that an operator can edit.
    ///
    /// For values that only programs write, prefer [`Store::table_with`] and JSON. That format is smaller and faster,
    /// and also stores free-form values, such as numbers in a `serde_json::Value`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], and [`Error::NotMirrored`] if this store is a mirror that does not copy all of `dir`.
    ///
    /// ```
    /// #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
    /// struct Tenant { seats: u32 }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.table("/tenants")?.insert("acme", &Tenant { seats: 5 }).wait()?;
    /// assert_eq!(store.get("/tenants/acme/seats")?.text(), Some("5"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn table<T: Serialize + DeserializeOwned>(&self, dir: impl AsRef<str>) -> Result<Table<T>, Error> {
        Table::new(self, dir.as_ref(), EntryCodec::fields(self.downgrade()))
    }

    /// Like [`Store::table`], but stores each entry as one value in a format of your choice. `write` sees the real
    /// value of a [`Secret`](crate::settings::Secret).
    ///
    /// With serde_json, enable its feature `float_roundtrip`. Otherwise some fractions read back slightly changed, and
    /// are refused.
    ///
    /// If another writer has stored an entry as a directory, `read` gets that directory. A `read` that only looks at
    /// [`Node::value`] would take it for an empty value, so the entry is then [`Error::Unreadable`]. To find out, the
    /// table also calls `read` with made-up nodes.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::table`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let ports = store.table_with("/ports", |node| serde_json::from_slice(node.value()), serde_json::to_vec)?;
    /// ports.insert("web", &vec![80, 443]).wait()?;
    /// assert_eq!(store.get("/ports/web")?.text(), Some("[80,443]"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn table_with<T, V: IntoValue, R: fmt::Display, W: fmt::Display>(
        &self,
        dir: impl AsRef<str>,
        read: impl Fn(&Node) -> Result<T, R> + Send + Sync + 'static,
        write: impl Fn(&T) -> Result<V, W> + Send + Sync + 'static,
    ) -> Result<Table<T>, Error> {
        Table::new(self, dir.as_ref(), EntryCodec::custom(self.downgrade(), read, write))
    }
}

impl<T> Table<T> {
    fn new(store: &Store, dir: &str, codec: EntryCodec<T>) -> Result<Self, Error> {
        let dir = parse(dir)?;
        store.engine().check_mirrored(&dir)?;
        Ok(Self { store: store.clone(), dir, codec: Arc::new(codec), ttl: None, role: Role::Data })
    }

    /// Returns this table as the one in which a queue keeps its tasks.
    pub(crate) fn of_queue(mut self) -> Self {
        Arc::get_mut(&mut self.codec).expect("the table is new").is_of_queue = true;
        Self { role: Role::InQueue, ..self }
    }

    /// Returns a handle of the same table whose entries expire after `ttl`, each as a whole.
    ///
    /// | call | new entry | entry that expires | permanent entry |
    /// | --- | --- | --- | --- |
    /// | `insert` with a TTL | gets the TTL | starts the TTL anew | gets the TTL |
    /// | `update` with a TTL | gets the TTL | **keeps its deadline exactly** | stays permanent |
    /// | [`Table::insert`] without | permanent | becomes permanent | stays permanent |
    /// | `update` or [`TableTransaction::insert`] without | permanent | is refused | stays permanent |
    ///
    /// An expiry is a write, and does not reach a member or mirror that is cut off. There, reading an entry fails with
    /// [`Error::Unavailable`] once its time has been up for a second. Registrations stay readable.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let visits = store.table::<u32>("/visits")?.with_ttl(std::time::Duration::from_secs(900));
    /// visits.insert("ada", &1).wait()?;
    /// let deadline = store.get("/visits/ada")?.deadline();
    ///
    /// visits.update("ada", |count| *count.get_or_insert(0) += 1).wait()?;
    /// assert_eq!(store.get("/visits/ada")?.deadline(), deadline);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use = "only the returned handle has the TTL"]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self.clone() }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Decodes the stored `entry`.
    pub(crate) fn decode(&self, entry: &Node) -> Result<T, Error> {
        (self.codec.reader())(entry)
    }

    /// The expiry of an entry that this handle inserts.
    fn expiry(&self) -> Expiry {
        self.ttl.map_or(Expiry::Never, Expiry::After)
    }

    /// Returns the value of the entry `name`, or `None` if there is no such entry. Each call decodes the value anew.
    ///
    /// # Errors
    ///
    /// - [`Error::Unreadable`] if another writer has stored something that is not a `T`.
    /// - [`Error::NotADirectory`] if a file is in the place of the table's directory.
    pub fn get(&self, name: &str) -> Result<Option<T>, Error> {
        let path = entry_path(&self.dir, name);
        let node = if_found(match current_run::join(&self.store, || parse(&path))? {
            Some(view) => view.get(&path),
            None if self.codec.writes_directories => self.store.check_key_and_get(&path),
            None => self.store.get(&path),
        })?;
        if let Some(node) = &node {
            overdue::check(&self.store, self.ttl.is_some(), node)?;
        }
        self.codec.decode(node.as_ref())
    }

    /// Returns the number of entries. The call neither visits nor decodes them, so it also counts those for which
    /// [`Table::iter`] yields an error.
    ///
    /// # Errors
    ///
    /// The errors of [`Table::iter`].
    ///
    /// ```
    /// let ports = spinney::Store::in_memory().table::<u16>("/ports")?;
    /// assert!(ports.is_empty()?);
    /// ports.insert("http", &80).wait()?;
    /// assert_eq!(ports.len()?, 1);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "count")]
    pub fn len(&self) -> Result<usize, Error> {
        Ok(self.iter()?.count())
    }

    /// Whether [`Table::len`] is zero.
    ///
    /// # Errors
    ///
    /// The errors of [`Table::iter`].
    pub fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len()? == 0)
    }

    /// Returns all entries at one index, sorted by name. The iterator holds no lock, and sees no later write.
    ///
    /// A bad entry is an [`Error::Unreadable`] for that entry alone. So is a key whose name another writer has
    /// encoded differently from [`Table::key`].
    ///
    /// # Errors
    ///
    /// [`Error::NotADirectory`] if a file is in the place of the table's directory.
    pub fn iter(&self) -> Result<TableIter<T>, Error> {
        self.range(..)
    }

    /// Like [`Table::iter`], but only for the names within `range`. The cost depends on the entries that you take,
    /// from either end, and hardly on the size of the table. A range that ends before it starts is empty.
    ///
    /// # Errors
    ///
    /// The errors of [`Table::iter`].
    ///
    /// ```
    /// use std::ops::Bound::{Excluded, Unbounded};
    ///
    /// let ports = spinney::Store::in_memory().table::<u16>("/ports")?;
    /// for (name, port) in [("dns", 53), ("http", 80), ("ssh", 22)] {
    ///     ports.insert(name, &port).wait()?;
    /// }
    /// assert_eq!(ports.range("a".."i")?.count(), 2);
    ///
    /// let next_page: Vec<_> = ports.range((Excluded("http"), Unbounded))?.take(50).collect::<Result<_, _>>()?;
    /// assert_eq!(next_page, [("ssh".to_owned(), 22)]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn range<'a>(&self, range: impl RangeBounds<&'a str>) -> Result<TableIter<T>, Error> {
        let view =
            current_run::join(&self.store, || Ok(self.dir.clone()))?.unwrap_or_else(|| self.store.view());
        TableIter::new(EntryReader::of(self), if_found(view.get(&self.dir))?, view.index(), &range)
    }

    /// Subscribes to the entries, as [`Store::watch_entries`] does. Keys that [`Table::get`] cannot find are left out.
    /// For each change with its old value, use [`Table::changes`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::watch_entries`].
    pub fn watch(&self) -> Result<Entries<T>, Error> {
        Entries::start(&self.store, &self.dir, EntryScope::Table, self.codec.reader())
    }

    /// Returns the key of the entry `name`, for example as the directory of another table. The name is
    /// percent-encoded like a map key in [`Node::deserialize`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`] if the directory is nested too deeply to have children.
    ///
    /// ```
    /// let limits = spinney::Store::in_memory().table::<u32>("/limits")?;
    /// assert_eq!(limits.key("/api/v1")?.as_str(), "/limits/%2Fapi%2Fv1");
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn key(&self, name: &str) -> Result<Key, Error> {
        parse(&entry_path(&self.dir, name))
    }

    /// Removes the entry `name`, even if it is unreadable. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::set`].
    pub fn remove(&self, name: &str) -> Waiter<bool> {
        let removal = current_run::refuse_write(&self.store).and_then(|()| self.key(name)).and_then(|key| {
            self.store.txn().purpose(Purpose::Entries).remove(key, |delete| delete.recursive()).into_command()
        });
        let store = self.store.clone();
        Waiter::new(async move { Ok(if_found(store.engine().submit::<()>(removal?).await)?.is_some()) })
    }
}

impl<T: PartialEq> Table<T> {
    /// Sets the entry `name` to `value`. The write has no condition, so the last writer wins.
    ///
    /// Nothing remains of an earlier entry: neither its TTL, nor hidden keys, nor fields that `T` does not know.
    ///
    /// The inserts and removals of a store take effect in the order in which they start, which is when they are first
    /// polled. So you can have many in flight.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if [`Table::get`] would not return an equal value.
    /// - [`Error::TooLarge`] if a key, a value, or all fields together exceed a limit of the store.
    /// - The errors of [`Store::set`]. The write is never repeated after an unknown outcome.
    pub fn insert(&self, name: &str, value: &T) -> Waiter<()> {
        let prepare = || {
            current_run::refuse_write(&self.store)?;
            let key = self.key(name)?;
            let content = self.codec.encode(&key, value)?;
            self.verify(&key, value, &content)?;
            let marks = self.missing_marks(&content);
            Ok(Insert {
                store: self.store.clone(),
                key,
                content,
                marks,
                expiry: self.expiry(),
                role: self.role,
            })
        };
        let insert: Result<_, Error> = prepare();
        Waiter::new(async move { insert?.send().await })
    }

    /// Fails unless `content` fits into a transaction, and reads back as `value`.
    fn verify(&self, key: &Key, value: &T, content: &Content) -> Result<(), Error> {
        // Each field repeats the key, so building the nodes first could take gigabytes.
        self.store.limits().transaction_bytes(replacement::bytes_min(key.len(), content))?;
        self.codec.verify(key, value, content)
    }

    fn missing_marks(&self, content: &Content) -> Vec<Key> {
        secret_marks::missing(&self.dir, content, |key| self.store.check_key_and_get(key).ok())
    }

    /// Atomically replaces the entry `name` with what `edit` makes of it, and returns the result of `edit`. `None`
    /// stands for a missing entry. Nothing is written if `edit` changes neither the value nor its encoding.
    ///
    /// This is [`Store::transact`] with one [`TableTransaction::update`]. So `edit` receives the value from a
    /// linearizable read, and runs again if another writer changes the entry first. It should have no side effects.
    ///
    /// If `edit` returns an `Err`, nothing is written. To let the closure borrow, use `transact`.
    ///
    /// Fields that `T` does not know are kept. The update is refused if that is not possible: in a format of
    /// [`Store::table_with`], or in an item of a list that the edit changes or moves.
    ///
    /// # Errors
    ///
    /// The errors of [`TableTransaction::update`] and [`Transact::wait`].
    ///
    /// ```
    /// let owners = spinney::Store::in_memory().table::<u32>("/owners")?;
    /// let claim = |user| owners.update("acme", move |owner| *owner.get_or_insert(user));
    /// assert_eq!(claim(1).wait()?, 1);
    /// assert_eq!(claim(2).wait()?, 1); // The first claim stays.
    /// assert_eq!(owners.update("acme", Option::take).wait()?, Some(1));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn update<R: EditResult + Send + 'static>(
        &self,
        name: &str,
        mut edit: impl FnMut(&mut Option<T>) -> R + Send + 'static,
    ) -> Waiter<R>
    where
        T: 'static,
    {
        let key = match self.key(name) {
            Ok(key) => key,
            Err(error) => return Waiter::new(future::ready(Err(error))),
        };
        let table = self.clone();
        let written = Some(key.clone());
        let body = move |txn: &mut TableTransaction| txn.update_key(&table, &key, &mut edit);
        Waiter::new(self.store.transact_at(written, body))
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            dir: self.dir.clone(),
            codec: Arc::clone(&self.codec),
            ttl: self.ttl,
            role: self.role,
        }
    }
}

impl<T> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("dir", &self.dir).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

/// Returns the key of the entry `name` as text, which [`Store::get`] can look up without parsing it.
fn entry_path(dir: &Key, name: &str) -> String {
    let parent = if dir.is_root() { "" } else { dir.as_str() };
    [parent, "/", &names::encode(name)].concat()
}

fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::KeyNotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn refused(key: &Key, reason: impl fmt::Display) -> Error {
    Error::Refused { key: key.clone(), reason: reason.to_string() }
}
