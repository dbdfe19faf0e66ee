//! [`TableTransaction`]: the reads and writes of one run of a closure.
//!
//! A run reads from one view, and collects its writes. Each key that it has read or written becomes a condition that
//! the key is unchanged since that view. So if the command is applied, the run would have been the same at that point
//! of the log.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, iter, ptr};

use super::EditResult;
use super::iter::EntryReader;
use super::replacement::{Expiry, Replacement, add_marks};
use super::unknown::{EntryUpdate, with_descendants};
use super::{Table, TableIter, if_found, refused};
use crate::base::model::codec;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{self, AttributedTransaction, Check, Command, Delete, Operation, Purpose, Role};
use crate::store::attempt::BargedRun;
use crate::store::current_run::{self, CurrentRun, DirectReads};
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
    /// Further conditions.
    checks: Vec<Check>,
    operations: Vec<Operation>,
    /// The encoded size of `operations`.
    bytes: usize,
    /// A private copy of the view's tree after the first `applied` operations. The others are applied only when a read
    /// needs them.
    root: Node,
    applied: usize,
    /// The keys that the other operations write.
    unapplied: BTreeMap<Key, ()>,
    /// The number of tasks that the transaction pushes, less those that it finishes.
    added_tasks: isize,
    /// Whether the next read is the first one, and may still replace `view`.
    may_barge: AtomicBool,
    pub(super) barged: Option<BargedRun>,
    /// Whether the run has learned something from `view` that no condition states.
    has_unchecked_read: bool,
}

/// What a transaction has done last with a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    Read,
    Removed,
    Written(Expiry),
}

/// What replaces an entry.
struct NewEntry<'a> {
    content: &'a Content,
    /// The nodes of the old entry that the type does not know.
    unknown: &'a [&'a Node],
    /// See [`secret_marks`](super::secret_marks).
    marks: &'a [Key],
    expiry: Expiry,
    role: Role,
}

impl TableTransaction {
    pub(super) fn new(store: &Store, view: View, may_barge: bool) -> Self {
        let root = view.root().clone();
        Self {
            store: store.clone(),
            view,
            keys: BTreeMap::new(),
            checks: Vec::new(),
            operations: Vec::new(),
            bytes: 0,
            root,
            applied: 0,
            unapplied: BTreeMap::new(),
            added_tasks: 0,
            may_barge: may_barge.into(),
            barged: None,
            has_unchecked_read: false,
        }
    }

    /// Runs `writes` once on the local tree, and returns their command.
    pub(crate) fn blind(
        store: &Store,
        writes: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<Command, Error> {
        current_run::refuse_write(store)?;
        let mut transaction = Self::new(store, store.view(), false);
        writes(&mut transaction)?;
        Ok(transaction.into_command()?.expect("the caller writes"))
    }

    /// Runs `body`, and adds the reads that have bypassed its argument.
    pub(super) fn run<R>(&mut self, body: impl FnOnce(&mut Self) -> R) -> R {
        let run = CurrentRun::begin(&self.store, &self.view);
        let result = body(self);
        match run.end() {
            DirectReads::Keys(keys) if !(self.has_unchecked_read && self.view.is_predicted()) => {
                for key in keys {
                    self.keys.entry(key).or_insert(KeyUse::Read);
                }
            }
            // A run on a prediction that writes nothing is repeated on committed data.
            DirectReads::Keys(_) | DirectReads::Inconsistent => self.operations.clear(),
        }
        result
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
    /// larger `table` is. For a large or busy table, find candidates with [`TableTransaction::peek`], and confirm them with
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
        TableIter::new(EntryReader::of(table), dir, self.view.index(), &range)
    }

    /// Like [`TableTransaction::range`], but the transaction does not depend on the result, and so does not conflict
    /// with other writes to `table`. The result lacks the writes of this transaction.
    ///
    /// # Errors
    ///
    /// The errors of [`Table::range`].
    pub fn peek<'a, T>(
        &self,
        table: &Table<T>,
        range: impl RangeBounds<&'a str>,
    ) -> Result<TableIter<T>, Error> {
        self.check_store(&table.store)?;
        self.may_barge.store(false, Ordering::Relaxed);

        // No condition would confirm a prediction.
        let view = if self.view.is_predicted() { &self.store.view() } else { &self.view };
        TableIter::new(EntryReader::of(table), if_found(view.get(&table.dir))?, view.index(), &range)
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
        table.verify(&key, value, &content)?;
        let old = self.read(&table.store, &key)?;
        let expiry = self.expiry_of_insert(&key, old.as_ref(), table.expiry())?;
        self.replace(
            &key,
            old.as_ref(),
            &NewEntry {
                content: &content,
                unknown: &[],
                marks: &table.missing_marks(&content),
                expiry,
                role: table.role,
            },
        )
    }

    /// Like [`Table::update`]: replaces the entry `name` with what `edit` makes of it, and returns the result of `edit`.
    ///
    /// # Errors
    ///
    /// - The errors of [`TableTransaction::get`] and [`TableTransaction::insert`].
    /// - [`Error::Refused`] if the entry has a lease of the v3 API, or a key below it expires, because the write would
    ///   make that key permanent, or if it would drop a field that `T` does not know.
    pub fn update<T: PartialEq, R: EditResult>(
        &mut self,
        table: &Table<T>,
        name: &str,
        edit: impl FnOnce(&mut Option<T>) -> R,
    ) -> Result<R, Error> {
        self.update_key(table, &table.key(name)?, edit)
    }

    pub(super) fn update_key<T: PartialEq, R: EditResult>(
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
        if result.is_failure() {
            return Ok(result);
        }
        let after = encode(value.as_ref());

        // Each comparison alone can miss a change: `Serialize` can skip a field, and so can `PartialEq`.
        if before.as_ref().ok() == after.as_ref().ok() && decode()? == value {
            return Ok(result);
        }

        if let (Some(value), Some(content)) = (value, after?) {
            table.verify(key, &value, &content)?;
            let expiry = self.expiry_of_update(key, old.as_ref(), table.expiry())?;
            let unknown = match (&old, &before) {
                (Some(old), Ok(Some(before))) => {
                    EntryUpdate { codec: &table.codec, old, before, after: &content }.unknown_nodes(&value)?
                }
                _ => Vec::new(),
            };
            self.replace(
                key,
                old.as_ref(),
                &NewEntry {
                    content: &content,
                    unknown: &unknown,
                    marks: &table.missing_marks(&content),
                    expiry,
                    role: table.role,
                },
            )?;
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
        Ok(self.take(&table.store, &table.key(name)?)?.is_some())
    }

    /// The store as this run reads it, without its own writes. A caller that relies on it must [require](Self::require) that.
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// Adds a condition that holds in [`TableTransaction::view`].
    pub(crate) fn require(&mut self, check: Check) {
        self.checks.push(check);
    }

    /// Records that the run relies on a fact of [`TableTransaction::view`] that stays true once it is committed, such as the
    /// loss of a lock. That needs no condition, but a prediction of it may be wrong, so a run on a prediction is discarded.
    pub(crate) fn require_committed(&mut self) {
        self.has_unchecked_read = true;
    }

    /// Runs `writes`, and takes back what they have added if they fail.
    pub(crate) fn all_or_nothing(
        &mut self,
        writes: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (count, bytes) = (self.operations.len(), self.bytes);
        writes(self).inspect_err(|_| {
            self.operations.truncate(count);
            self.bytes = bytes;
            self.root = self.view.root().clone();
            self.applied = 0;
            self.unapplied.insert(Key::root(), ());
        })
    }

    /// Records that the writes so far have pushed a task, or with a negative `count` have finished one.
    pub(crate) fn count_tasks(&mut self, count: isize) {
        self.added_tasks += count;
    }

    /// Adds `writes`, without making the transaction depend on their keys.
    pub(crate) fn add_unchecked(&mut self, writes: Transaction<'_>) -> Result<(), Error> {
        self.add_operations(writes.into_operations()?)
    }

    /// Deletes the file at `key`, without making the transaction depend on that key.
    pub(crate) fn delete_unchecked(&mut self, key: &Key) -> Result<(), Error> {
        self.add_operations([deletion(key, false)])
    }

    /// Adds the writes of a new entry, without making the transaction depend on its key.
    pub(crate) fn insert_unchecked<T: PartialEq>(
        &mut self,
        table: &Table<T>,
        name: &str,
        value: &T,
    ) -> Result<(), Error> {
        let key = table.key(name)?;
        let content = table.codec.encode(&key, value)?;
        table.verify(&key, value, &content)?;
        let writes = add_marks(table.store.txn(), &table.missing_marks(&content));
        let entry = Replacement { key: &key, content: &content, expiry: table.expiry(), role: table.role };
        self.add_unchecked(entry.add_to(writes, false)?)
    }

    /// Writes the file at `key`.
    pub(crate) fn put_file(&mut self, key: &Key, value: String, role: Role) -> Result<(), Error> {
        let writes = self.store.txn().put_key(key.clone(), |put| put.value(value).role(role));
        self.add(key, KeyUse::Written(Expiry::Never), writes.into_operations()?)
    }

    /// Removes the node at `key`, and returns it.
    pub(crate) fn take(&mut self, store: &Store, key: &Key) -> Result<Option<Node>, Error> {
        let node = self.read(store, key)?;
        if node.is_some() {
            self.delete(key)?;
        }
        Ok(node)
    }

    fn check_store(&self, table_store: &Store) -> Result<(), Error> {
        if ptr::eq(table_store.engine().state(), self.store.engine().state()) {
            return Ok(());
        }
        let reason =
            "the table belongs to another store: call `transact` on the store that has opened the table";
        Err(Error::InvalidRequest { reason })
    }

    /// Returns the node at `key` after the writes so far, and makes the transaction depend on it.
    pub(crate) fn read(&mut self, table_store: &Store, key: &Key) -> Result<Option<Node>, Error> {
        self.check_store(table_store)?;
        if std::mem::take(self.may_barge.get_mut()) {
            self.barge(key);
        }

        if key::nested_values(&self.unapplied, key).next().is_some() {
            let writes = tree::Transaction::of(self.operations[self.applied..].to_vec());
            self.root = tree::preview(self.root.clone(), self.view.index(), self.view.time(), writes, drop)?;
            self.applied = self.operations.len();
            self.unapplied.clear();
        }

        self.keys.entry(key.clone()).or_insert(KeyUse::Read);
        Ok(if_found(tree::find(&self.root, key, self.view.index()).map_err(Error::from))?.cloned())
    }

    /// Goes on with the turn of `key` if that is contended, and if nothing that the run has done so far depends on its view.
    fn barge(&mut self, key: &Key) {
        if self.checks.is_empty()
            && self.operations.is_empty()
            && current_run::is_untouched(&self.store)
            && let Some((barged, view)) = BargedRun::at(&self.store, key, &self.view)
        {
            current_run::replace_view(&self.store, &view);
            self.root = view.root().clone();
            self.view = view;
            self.barged = Some(barged);
        }
    }

    /// `table_expiry` is the expiry of the table's new entries.
    fn expiry_of_insert(&self, key: &Key, old: Option<&Node>, table_expiry: Expiry) -> Result<Expiry, Error> {
        if table_expiry == Expiry::Never {
            self.expiry_of_update(key, old, table_expiry)
        } else {
            Ok(table_expiry)
        }
    }

    fn expiry_of_update(&self, key: &Key, old: Option<&Node>, table_expiry: Expiry) -> Result<Expiry, Error> {
        let Some(old) = old else { return Ok(table_expiry) };
        let expiry = match self.keys.get(key) {
            _ if old.deadline().is_some() && table_expiry == Expiry::Never => Expiry::Never,
            // This transaction has written the entry already, so repeat the expiry of that write.
            Some(KeyUse::Written(expiry)) => *expiry,
            // A mirror receives no refreshes, so the entry may have a TTL that it does not know.
            _ if old.deadline().is_some() || self.store.engine().is_mirror() => Expiry::AsBefore,
            _ => Expiry::Never,
        };
        check_expiry_is_kept(old, expiry).map(|()| expiry)
    }

    fn replace(&mut self, key: &Key, old: Option<&Node>, new: &NewEntry<'_>) -> Result<(), Error> {
        let mut writes = add_marks(self.store.txn(), new.marks);
        if old.is_some_and(Node::is_dir) {
            writes = writes.remove(key, |delete| delete.recursive());
        }
        writes = Replacement { key, content: new.content, expiry: new.expiry, role: new.role }
            .add_to(writes, false)?;
        for node in new.unknown.iter().flat_map(|node| with_descendants(node)) {
            writes = writes.put_key(node.key().clone(), |put| {
                let put = put.role(new.role).secret_if(node.is_secret());
                if node.is_dir() { put.dir() } else { put.value(node.value()) }
            });
        }
        self.add(key, KeyUse::Written(new.expiry), writes.into_operations()?)
    }

    /// Removes the node at `key`. The caller must have [read](TableTransaction::read) that it exists.
    pub(crate) fn delete(&mut self, key: &Key) -> Result<(), Error> {
        self.add(key, KeyUse::Removed, [deletion(key, true)])
    }

    fn add(
        &mut self,
        key: &Key,
        key_use: KeyUse,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<(), Error> {
        self.add_operations(operations)?;
        self.keys.insert(key.clone(), key_use);
        self.unapplied.insert(key.clone(), ());
        current_run::note_table_write(&self.store, key);
        Ok(())
    }

    fn add_operations(&mut self, operations: impl IntoIterator<Item = Operation>) -> Result<(), Error> {
        let count = self.operations.len();
        self.operations.extend(operations);

        // The commit checks the size, too. But a closure that writes in a loop would use unlimited memory until then.
        let bytes = self.bytes + self.operations[count..].iter().map(codec::encoded_len).sum::<usize>();
        self.store.limits().transaction_bytes(bytes).inspect_err(|_| self.operations.truncate(count))?;
        self.bytes = bytes;
        Ok(())
    }

    /// Returns the command that commits the run, or `None` if the run has written nothing.
    pub(super) fn into_command(self) -> Result<Option<Command>, Error> {
        if self.operations.is_empty() {
            return Ok(None);
        }

        let purpose = if self.added_tasks > 0 { Purpose::Push } else { Purpose::Entries };
        let writes = tree::Transaction { checks: self.checks, operations: self.operations, purpose };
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

fn deletion(key: &Key, recursive: bool) -> Operation {
    Operation::Delete(Delete { key: key.clone(), dir: false, recursive, condition: None })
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
