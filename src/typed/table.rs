//! [`Table`]: a directory as a map from names to values of one type.
//!
//! ```text
//!   name ──► percent-encode ──► key ───────────────────────────┐
//!   value ──► encode ──► decode, and compare with the value ───┴──► one command that replaces the entry
//! ```
//! Invariants:
//! - Each name has its own key, which is a visible child of the directory. A write touches only that child.
//! - A value is written only if it reads back as an equal value. The type's `PartialEq` decides that, because
//!   `Serialize` can hide a difference.
//! - A write is retried only after an error which proves that the write has changed nothing.

use std::sync::Arc;
use std::{fmt, future, iter};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::convert::content::{self, Content};
use super::convert::{names, ser};
use super::entries::{Entries, EntryScope, ReadEntry, custom_reader};
use super::secret;
use crate::base::collections::sort;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::SubmitMode;
use crate::error::Error;
use crate::state::tree::Command;
use crate::store::{IntoValue, Store, Transaction, View, Waiter, parse};

/// A standalone store has no request timeout, so this limit ends a call that always loses against other writers.
const ATTEMPTS_MAX: usize = 1_000;

/// A directory that behaves as a replicated `BTreeMap<String, T>`, from [`Store::table`] or [`Store::table_with`].
///
/// Any string is a valid name, and a call changes only the entry that it names. A value that would not read back
/// equal is refused, and nothing is written then.
///
/// Writes work through any member or mirror. Reads come from local memory, and include each write of this store that
/// has returned. To see the writes of all other stores, too, wait for [`Store::latest`] first.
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
        let codec = EntryCodec {
            read: Arc::new(|node| node.deserialize()),
            write: Box::new(|key, value| ser::content(value).map_err(|error| error.refusal(key))),
            advice: "for values that do not fit one key per field, use `Store::table_with` and JSON",
        };
        Table::new(self, dir.as_ref(), codec)
    }

    /// Like [`Store::table`], but stores each entry as one value in a format of your choice. `write` sees the real
    /// value of a [`Secret`](crate::Secret).
    ///
    /// With serde_json, enable its feature `float_roundtrip`. Otherwise some fractions read back slightly changed, and
    /// are refused.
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
        let codec = EntryCodec {
            read: custom_reader(read),
            write: Box::new(move |key, value| match secret::exposed(|| write(value)) {
                Ok(bytes) => Ok(Content::untyped(bytes.into_value())),
                Err(error) => Err(refused(key, error)),
            }),
            advice: "change the value, or give `Store::table_with` a format that preserves it \
                (for fractions, serde_json needs its feature `float_roundtrip`)",
        };
        Table::new(self, dir.as_ref(), codec)
    }
}

impl<T> Table<T> {
    fn new(store: &Store, dir: &str, codec: EntryCodec<T>) -> Result<Self, Error> {
        let dir = parse(dir)?;
        store.engine().check_mirrored(&dir)?;
        Ok(Self { store: store.clone(), dir, codec: Arc::new(codec) })
    }

    /// Returns the value of the entry `name`, or `None` if there is no such entry. Each call decodes the value anew.
    ///
    /// # Errors
    ///
    /// - [`Error::Unreadable`] if another writer has stored something that is not a `T`.
    /// - [`Error::NotADirectory`] if a file is in the place of the table's directory.
    pub fn get(&self, name: &str) -> Result<Option<T>, Error> {
        let node = if_found(self.store.get(entry_path(&self.dir, name)))?;
        node.as_ref().map(&*self.codec.read).transpose()
    }

    /// Returns all entries at one index, sorted by name. The iterator holds no lock, and sees no later write.
    ///
    /// A bad entry is an [`Error::Unreadable`] for that entry alone. So is a key whose name another writer has
    /// encoded differently from [`Table::key`].
    ///
    /// # Errors
    ///
    /// [`Error::NotADirectory`] if a file is in the place of the table's directory.
    pub fn iter(&self) -> Result<impl Iterator<Item = Result<(String, T), Error>> + use<T>, Error> {
        let nodes = sorted_entries(&self.store, &self.dir)?;
        let read = Arc::clone(&self.codec.read);
        Ok(nodes.into_iter().map(move |node| Ok((entry_name(&node)?, read(&node)?))))
    }

    /// Subscribes to the entries, as [`Store::watch_entries`] does. Keys that [`Table::get`] cannot find are left out.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::watch_entries`].
    pub fn watch(&self) -> Result<Entries<T>, Error> {
        Entries::start(&self.store, &self.dir, EntryScope::Table, Arc::clone(&self.codec.read))
    }

    /// Returns the key of the entry `name`, for calls such as [`Store::announce`] and [`Store::txn`]. The name is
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
        let store = self.store.clone();
        let path = entry_path(&self.dir, name);
        Waiter::new(async move { Ok(if_found(store.remove(path).recursive().await)?.is_some()) })
    }
}

impl<T: PartialEq> Table<T> {
    /// Sets the entry `name` to `value`. The write has no condition, so the last writer wins.
    ///
    /// Nothing remains of an earlier entry: neither its TTL, nor hidden keys, nor fields that `T` does not know.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if [`Table::get`] would not return an equal value.
    /// - [`Error::TooLarge`] if a key, a value, or all fields together exceed a limit of the store.
    /// - The errors of [`Store::set`]. The write is never repeated after an unknown outcome.
    pub fn insert(&self, name: &str, value: &T) -> Waiter<()> {
        let prepare = || {
            let key = self.key(name)?;
            let content = self.codec.encode(&key, value)?;
            self.codec.verify(&key, value, &content)?;
            Ok(overwrite(self.store.clone(), key, content))
        };
        prepare().unwrap_or_else(|error| Waiter::new(future::ready(Err(error))))
    }

    /// Atomically replaces the entry `name` with what `edit` makes of it, and returns the result of `edit`. `None`
    /// stands for a missing entry. Nothing is written if `edit` changes neither the value nor its encoding.
    ///
    /// `edit` receives the value from a linearizable read, and runs in the thread or task that waits, without any lock.
    /// It runs again if another writer changes the entry first, so it should have no side effects. All attempts share
    /// one request timeout, which can run out if another writer of this entry never pauses.
    ///
    /// **The write drops fields that `T` does not know**, unlike [`Live::update`](crate::Live::update). With serde's
    /// `deny_unknown_fields`, the call fails instead.
    ///
    /// # Errors
    ///
    /// - The errors of [`Store::latest`], [`Table::get`] and [`Table::insert`].
    /// - [`Error::Refused`] if the entry has a TTL, which the write would remove.
    /// - [`Error::Busy`] if the update conflicts a thousand times.
    /// - [`Error::NotUpgraded`], as for [`Transaction::check_unchanged`].
    ///
    /// ```
    /// let owners = spinney::Store::in_memory().table::<u32>("/owners")?;
    /// let claim = |user| owners.update("acme", move |owner| *owner.get_or_insert(user));
    /// assert_eq!(claim(1).wait()?, 1);
    /// assert_eq!(claim(2).wait()?, 1); // The first claim stays.
    /// assert_eq!(owners.update("acme", Option::take).wait()?, Some(1));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn update<R: Send + 'static>(
        &self,
        name: &str,
        mut edit: impl FnMut(&mut Option<T>) -> R + Send + 'static,
    ) -> Waiter<R>
    where
        T: 'static,
    {
        let table = self.clone();
        let key = self.key(name);
        Waiter::new(async move {
            let key = key?;
            let engine = table.store.engine();
            let deadline = engine.deadline();
            // On a stale value, `edit` could wrongly find nothing to change.
            table.store.latest().await?;

            for _ in 0..ATTEMPTS_MAX {
                let (result, command) = table.run_edit(&key, &mut edit)?;
                let Some(command) = command else { return Ok(result) };
                match engine.submit_with::<()>(command, deadline, SubmitMode::Awaited).await {
                    Err(Error::CompareFailed { .. }) => {}
                    outcome => return outcome.map(|()| result),
                }
            }
            Err(Error::Busy)
        })
    }

    /// Runs `edit` on the local copy of an entry. Returns its result, and a command if the value has changed.
    fn run_edit<R>(
        &self,
        key: &Key,
        edit: impl FnOnce(&mut Option<T>) -> R,
    ) -> Result<(R, Option<Command>), Error> {
        let view = self.store.view();
        let node = if_found(view.get(key))?;
        let read = || node.as_ref().map(&*self.codec.read).transpose();
        let encode = |value: Option<&T>| value.map(|value| self.codec.encode(key, value)).transpose();

        let mut value = read()?;
        let before = encode(value.as_ref());
        let result = edit(&mut value);
        let after = encode(value.as_ref());

        // Each comparison alone can miss a change: `Serialize` can skip a field, and so can `PartialEq`.
        if before.as_ref().ok() == after.as_ref().ok() && read()? == value {
            return Ok((result, None));
        }

        let after = after?;
        if let (Some(value), Some(content)) = (&value, &after) {
            self.codec.verify(key, value, content)?;
        }
        Ok((result, Some(swap_command(&self.store, &view, key, after.as_ref())?)))
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), dir: self.dir.clone(), codec: Arc::clone(&self.codec) }
    }
}

impl<T> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// The format of a table's values.
struct EntryCodec<T> {
    read: Arc<ReadEntry<T>>,
    write: Box<WriteEntry<T>>,
    /// What the user can do about a value that this format cannot store.
    advice: &'static str,
}

type WriteEntry<T> = dyn Fn(&Key, &T) -> Result<Content, Error> + Send + Sync;

impl<T: PartialEq> EntryCodec<T> {
    fn encode(&self, key: &Key, value: &T) -> Result<Content, Error> {
        (self.write)(key, value).map_err(|error| self.with_advice(error))
    }

    /// Fails unless `content`, which is the encoding of `value`, reads back as an equal value.
    fn verify(&self, key: &Key, value: &T, content: &Content) -> Result<(), Error> {
        if content.existing().is_none() {
            return Err(refused(key, "an entry cannot be `None`: use `Table::remove`"));
        }
        let read = (self.read)(&content.to_node(key)).map_err(|error| self.with_advice(error))?;
        if read == *value {
            return Ok(());
        }

        // Encode the other value, too, in order to name the field that differs.
        let reason = "this value would not be equal when it is read back";
        Err(match content.difference(&self.encode(key, &read)?) {
            Some(path) => self.with_advice(refused(&content::below(key, &path)?, reason)),
            None => refused(
                key,
                format!("{reason}; avoid NaN, `Some(None)`, and data in fields that serde skips"),
            ),
        })
    }

    /// Turns an error of `read` or `write` into the refusal of a write.
    fn with_advice(&self, error: Error) -> Error {
        match error {
            Error::Refused { key, reason } | Error::Unreadable { key, reason } => {
                Error::Refused { key, reason: format!("{reason}; {}", self.advice) }
            }
            error => error,
        }
    }
}

/// Returns the key of the entry `name` as text, which [`Store::get`] can look up without parsing it.
fn entry_path(dir: &Key, name: &str) -> String {
    let parent = if dir.is_root() { "" } else { dir.as_str() };
    [parent, "/", &names::encode(name)].concat()
}

/// The inverse of [`entry_path`]. Fails for other encodings, or else `a%20b` and `a b` would have the same name.
fn entry_name(node: &Node) -> Result<String, Error> {
    let name = names::decode(node.name());
    let encoded = names::encode(&name);
    if encoded != node.name() {
        let reason = format!("a table stores this name as `{encoded}`: rename the key");
        return Err(Error::Unreadable { key: node.key().clone(), reason });
    }
    Ok(name.into_owned())
}

/// Returns the children of `dir`, sorted by their decoded names.
fn sorted_entries(store: &Store, dir: &Key) -> Result<Vec<Node>, Error> {
    let mut nodes = if_found(store.list(dir))?.unwrap_or_default();
    sort::by(&mut nodes, |left, right| names::decode(left.name()).cmp(&names::decode(right.name())));
    Ok(nodes)
}

/// Writes `content` at `key`, whatever is there.
///
/// The log has no operation that removes a directory only if it exists. So this guesses from the local copy whether
/// a directory is in the way. A wrong guess changes nothing, and its error gives the right answer.
fn overwrite(store: Store, key: Key, content: Content) -> Waiter<()> {
    Waiter::new(async move {
        let deadline = store.engine().deadline();
        let mut is_dir = store.get(&key).is_ok_and(|node| node.is_dir());
        for _ in 0..ATTEMPTS_MAX {
            let command = add_replacement(store.txn(), &key, is_dir, &content)?.into_command()?;
            match store.engine().submit_with::<()>(command, deadline, SubmitMode::Normal).await {
                Err(Error::NotAFile { .. }) => is_dir = true,
                Err(Error::KeyNotFound { .. }) => is_dir = false,
                outcome => return outcome,
            }
        }
        Err(Error::Busy)
    })
}

/// Returns the command that replaces or removes the entry at `key`, if that entry is still as in `view`.
fn swap_command(store: &Store, view: &View, key: &Key, content: Option<&Content>) -> Result<Command, Error> {
    let transaction = store.txn().check_unchanged(key, view);
    let Some(content) = content else {
        return transaction.remove(key, |delete| delete.recursive()).into_command();
    };

    let entry = view.root().descendant(key);
    if let Some(node) = entry.and_then(first_expiring) {
        let reason = "the update would remove the TTL of this key: write it with `Store::put` and a TTL, \
            or make the entry permanent with `Table::insert`";
        return Err(refused(node.key(), reason));
    }
    add_replacement(transaction, key, entry.is_some_and(Node::is_dir), content)?.into_command()
}

/// Returns the first node at or below `entry` that has a TTL or a lease of the v3 API.
fn first_expiring(entry: &Node) -> Option<&Node> {
    let mut nodes = iter::once(entry).chain(entry.descendants_with_hidden());
    nodes.find(|node| node.deadline().is_some() || node.lease().is_some())
}

/// Adds the operations that write `content` at `key`. With `is_dir`, they fail if `key` is missing. Without it,
/// they fail if `key` is a directory.
fn add_replacement<'a>(
    mut transaction: Transaction<'a>,
    key: &Key,
    is_dir: bool,
    content: &Content,
) -> Result<Transaction<'a>, Error> {
    if is_dir {
        transaction = transaction.remove(key, |delete| delete.recursive());
    }
    // Each directory comes before its children.
    for (path, part) in content.parts().filter(|(_, part)| part.existing().is_some()) {
        transaction = transaction.put(content::below(key, &path)?, |put| match part {
            Content::Value(leaf) => put.value(&leaf.bytes),
            _ => put.dir(),
        });
    }
    Ok(transaction)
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
