//! [`TableTransaction`]: the reads and writes of one run of a closure.
//!
//! A run reads from one view, and collects its writes. Each key that it has read or written becomes a condition that
//! the key is unchanged since that view. So if the command is applied, the run would have been the same at that point
//! of the log.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::{fmt, iter, ptr};

use super::replacement::{Expiry, add_replacement};
use super::{Table, TableIter, if_found, refused};
use crate::base::model::codec;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{self, AttributedTransaction, Command, Operation};
use crate::store::{Store, Transaction, View};
use crate::typed::convert::content::Content;

/// Reads and writes tables inside the closure of [`Store::transact`].
///
/// Reads see all tables at one index, and the earlier writes of this transaction. A call that fails has written
/// nothing. Each call fails with [`Error::InvalidRequest`] if its table belongs to another store.
pub struct TableTransaction {
    store: Store,
    view: View,
    /// The keys that must still be as in `view`, with everything below them.
    keys: BTreeMap<Key, KeyUse>,
    operations: Vec<Operation>,
    /// The encoded size of `operations`.
    bytes: usize,
    /// A private copy of the view's tree after the first `applied` operations. The others are applied only when a read
    /// needs them.
    root: Node,
    applied: usize,
}

/// What a transaction has done last with a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    Read,
    Removed,
    Written(Expiry),
}

impl TableTransaction {
    pub(super) fn new(store: &Store) -> Self {
        let view = store.view();
        let root = view.root().clone();
        Self {
            store: store.clone(),
            view,
            keys: BTreeMap::new(),
            operations: Vec::new(),
            bytes: 0,
            root,
            applied: 0,
        }
    }

    /// Like [`Table::get`].
    ///
    /// # Errors
    ///
    /// The errors of [`Table::get`] and [`Table::key`].
    pub fn get<T>(&mut self, table: &Table<T>, name: &str) -> Result<Option<T>, Error> {
        let entry = self.read(&table.store, &table.key(name)?)?;
        table.codec.decode(entry.as_ref())
    }

    /// Like [`Table::range`].
    ///
    /// If the transaction also writes, it may then conflict with any write to `table`, and its commit takes longer the
    /// larger `table` is. For a large or busy table, find candidates with [`Table::range`], and confirm them with
    /// [`TableTransaction::get`].
    ///
    /// # Errors
    ///
    /// The errors of [`Table::range`].
    pub fn range<'a, T>(
        &mut self,
        table: &Table<T>,
        range: impl RangeBounds<&'a str>,
    ) -> Result<TableIter<T>, Error> {
        let dir = self.read(&table.store, &table.dir)?;
        TableIter::new(table, dir, self.view.index(), &range)
    }

    /// Like [`Table::insert`], but does not make an entry permanent by accident.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if the value would not read back equal, or if the entry expires and `table` is not from
    ///   [`Table::with_ttl`]. To make such an entry permanent, remove it first.
    /// - [`Error::TooLarge`] if a key, a value, or all writes together exceed a limit of the store.
    pub fn insert<T: PartialEq>(&mut self, table: &Table<T>, name: &str, value: &T) -> Result<(), Error> {
        let key = table.key(name)?;
        let content = table.codec.encode(&key, value)?;
        table.codec.verify(&key, value, &content)?;
        let old = self.read(&table.store, &key)?;
        self.insert_content(&key, old.as_ref(), &content, table.expiry())
    }

    /// Like [`Table::update`]: replaces the entry `name` with what `edit` makes of it, and returns the result of `edit`.
    ///
    /// # Errors
    ///
    /// - The errors of [`TableTransaction::get`] and [`TableTransaction::insert`].
    /// - [`Error::Refused`] if the entry has a lease of the v3 API, or a key below it expires, because the write would
    ///   make that key permanent.
    pub fn update<T: PartialEq, R>(
        &mut self,
        table: &Table<T>,
        name: &str,
        edit: impl FnOnce(&mut Option<T>) -> R,
    ) -> Result<R, Error> {
        self.update_key(table, &table.key(name)?, edit)
    }

    pub(super) fn update_key<T: PartialEq, R>(
        &mut self,
        table: &Table<T>,
        key: &Key,
        edit: impl FnOnce(&mut Option<T>) -> R,
    ) -> Result<R, Error> {
        let old = self.read(&table.store, key)?;
        let decode = || table.codec.decode(old.as_ref());
        let encode = |value: Option<&T>| value.map(|value| table.codec.encode(key, value)).transpose();

        let mut value = decode()?;
        let before = encode(value.as_ref());
        let result = edit(&mut value);
        let after = encode(value.as_ref());

        // Each comparison alone can miss a change: `Serialize` can skip a field, and so can `PartialEq`.
        if before.as_ref().ok() == after.as_ref().ok() && decode()? == value {
            return Ok(result);
        }

        if let (Some(value), Some(content)) = (value, after?) {
            table.codec.verify(key, &value, &content)?;
            self.update_content(key, old.as_ref(), &content, table.expiry())?;
        } else {
            self.delete(key)?;
        }
        Ok(result)
    }

    /// Like [`Table::remove`].
    ///
    /// # Errors
    ///
    /// The errors of [`Table::key`], and [`Error::TooLarge`] if all writes together exceed a limit of the store.
    pub fn remove<T>(&mut self, table: &Table<T>, name: &str) -> Result<bool, Error> {
        let key = table.key(name)?;
        let exists = self.read(&table.store, &key)?.is_some();
        if exists {
            self.delete(&key)?;
        }
        Ok(exists)
    }

    /// Returns the node at `key` after the writes so far, and makes the transaction depend on it.
    fn read(&mut self, table_store: &Store, key: &Key) -> Result<Option<Node>, Error> {
        if !ptr::eq(table_store.engine().state(), self.store.engine().state()) {
            let reason =
                "the table belongs to another store: call `transact` on the store that has opened the table";
            return Err(Error::InvalidRequest { reason });
        }

        let is_written = |key_use: &KeyUse| *key_use != KeyUse::Read;
        if self.applied < self.operations.len() && key::nested_values(&self.keys, key).any(is_written) {
            let writes = tree::Transaction {
                checks: Vec::new(),
                operations: self.operations[self.applied..].to_vec(),
            };
            self.root = tree::preview(self.root.clone(), self.view.index(), self.view.time(), writes, drop)?;
            self.applied = self.operations.len();
        }

        self.keys.entry(key.clone()).or_insert(KeyUse::Read);
        Ok(if_found(tree::find(&self.root, key, self.view.index()).map_err(Error::from))?.cloned())
    }

    /// `table_expiry` is the expiry of the table's new entries.
    fn insert_content(
        &mut self,
        key: &Key,
        old: Option<&Node>,
        content: &Content,
        table_expiry: Expiry,
    ) -> Result<(), Error> {
        if let (Some(old), Expiry::Never) = (old, table_expiry) {
            check_expiry_is_kept(old, Expiry::Never)?;
        }
        self.replace(key, old, content, table_expiry)
    }

    /// `table_expiry` is the expiry of the table's new entries.
    fn update_content(
        &mut self,
        key: &Key,
        old: Option<&Node>,
        content: &Content,
        table_expiry: Expiry,
    ) -> Result<(), Error> {
        let Some(old) = old else { return self.replace(key, None, content, table_expiry) };
        let expiry = match self.keys.get(key) {
            _ if old.deadline().is_none() || table_expiry == Expiry::Never => Expiry::Never,
            // This transaction has written the entry already, so repeat the expiry of that write.
            Some(KeyUse::Written(expiry)) => *expiry,
            _ => Expiry::AsBefore,
        };
        check_expiry_is_kept(old, expiry)?;
        self.replace(key, Some(old), content, expiry)
    }

    fn replace(
        &mut self,
        key: &Key,
        old: Option<&Node>,
        content: &Content,
        expiry: Expiry,
    ) -> Result<(), Error> {
        let writes = add_replacement(self.store.txn(), key, old.is_some_and(Node::is_dir), content, expiry)?;
        self.add(key, KeyUse::Written(expiry), writes.into_operations()?)
    }

    fn delete(&mut self, key: &Key) -> Result<(), Error> {
        let writes = self.store.txn().remove(key, |delete| delete.recursive());
        self.add(key, KeyUse::Removed, writes.into_operations()?)
    }

    fn add(&mut self, key: &Key, key_use: KeyUse, operations: Vec<Operation>) -> Result<(), Error> {
        // The commit checks the size, too. But a closure that writes in a loop would use unlimited memory until then.
        let bytes = self.bytes + operations.iter().map(codec::encoded_len).sum::<usize>();
        self.store.limits().transaction_bytes(bytes)?;

        self.bytes = bytes;
        self.operations.extend(operations);
        self.keys.insert(key.clone(), key_use);
        Ok(())
    }

    /// Returns the command that commits the run, or `None` if the run has written nothing.
    pub(super) fn into_command(self) -> Result<Option<Command>, Error> {
        if self.operations.is_empty() {
            return Ok(None);
        }

        let writes = tree::Transaction { checks: Vec::new(), operations: self.operations };
        let writes = AttributedTransaction { transaction: writes, ..AttributedTransaction::default() };
        let mut transaction = Transaction::resume(&self.store, writes);
        for key in self.keys.keys() {
            // The condition on a directory includes the keys below it.
            let mut above = iter::successors(key::parent(key), |path| key::parent(path));
            if !above.any(|path| self.keys.contains_key(path)) {
                transaction = transaction.check_key_unchanged(key, &self.view);
            }
        }
        transaction.into_command().map(Some)
    }
}

impl fmt::Debug for TableTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableTransaction").field("index", &self.view.index().get()).finish_non_exhaustive()
    }
}

/// Fails if replacing `entry` by one with this `expiry` would drop a TTL or a lease of the v3 API.
fn check_expiry_is_kept(entry: &Node, expiry: Expiry) -> Result<(), Error> {
    if entry.deadline().is_some() && expiry == Expiry::Never {
        let reason = "the write would remove the TTL of this key: use a handle from `Table::with_ttl`, \
            or make the entry permanent with `Table::insert`";
        return Err(refused(entry.key(), reason));
    }

    let expires = |node: &&Node| node.deadline().is_some() || node.lease().is_some();
    let expiring =
        if entry.lease().is_some() { Some(entry) } else { entry.descendants_with_hidden().find(expires) };
    let Some(node) = expiring else { return Ok(()) };
    let reason = "the update would remove the TTL of this key: write it with `Store::put` and a TTL, \
        or replace the whole entry with `Table::insert`";
    Err(refused(node.key(), reason))
}
