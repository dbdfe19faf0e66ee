//! Lets a table or the store notice that it is called inside the closure of `Store::transact`, instead of through `txn`.
//!
//! Such a read takes part in the transaction. A write of a table is refused, because it would be repeated with each run.
//! A plain write such as [`Store::set`] takes effect at once. Plain reads of its keys then take no part, because the
//! transaction would conflict with that write in each run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Store, View, parse};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::Command;

thread_local! {
    /// The runs on this thread, innermost last. Each belongs to another store.
    static RUNS: RefCell<Vec<Run>> = const { RefCell::new(Vec::new()) };
}

struct Run {
    store: usize,
    view: View,
    table_reads: BTreeSet<Key>,
    /// The keys that the closure has written through `txn`.
    table_writes: BTreeMap<Key, ()>,
    plain_reads: BTreeSet<Key>,
    plain_writes: BTreeMap<Key, ()>,
    /// Whether a plain read has returned a committed node that differs from the predicted one.
    has_left_prediction: bool,
}

impl Run {
    fn read_plainly(&mut self, store: &Store, key: Key) -> Result<Node, Error> {
        let result = if self.view.is_predicted() {
            self.read_committed(store, &key)
        } else if !self.plain_writes.is_empty() {
            // The view lacks those writes.
            store.check_key_and_get(&key)
        } else {
            self.view.get(&key)
        };

        if let Err(Error::NotADirectory { key: file, .. }) = &result {
            self.plain_reads.insert(file.clone());
        }
        self.plain_reads.insert(key);
        result
    }

    /// A predicted node has indexes that may never be real, so the closure gets the committed one.
    fn read_committed(&mut self, store: &Store, key: &Key) -> Result<Node, Error> {
        let committed = store.check_key_and_get(key);
        self.has_left_prediction |= match (&committed, self.view.get(key)) {
            (Ok(committed), Ok(predicted)) => !committed.is_same(&predicted),
            (Err(Error::KeyNotFound { .. }), Err(Error::KeyNotFound { .. })) => false,
            _ => true,
        };
        committed
    }
}

/// What a closure has read without `txn`.
pub(crate) enum DirectReads {
    /// The transaction depends on these keys.
    Keys(BTreeSet<Key>),
    /// It has seen both a prediction and committed data, so its outcome must be discarded.
    Inconsistent,
}

/// Marks this thread as running a closure, until it is dropped.
pub(crate) struct CurrentRun(());

impl CurrentRun {
    pub(crate) fn begin(store: &Store, view: &View) -> Self {
        let run = Run {
            store: identity(store),
            view: view.clone(),
            table_reads: BTreeSet::new(),
            table_writes: BTreeMap::new(),
            plain_reads: BTreeSet::new(),
            plain_writes: BTreeMap::new(),
            has_left_prediction: false,
        };
        RUNS.with_borrow_mut(|runs| runs.push(run));
        Self(())
    }

    pub(crate) fn end(self) -> DirectReads {
        RUNS.with_borrow_mut(|runs| {
            let run = runs.last_mut().expect("a run stays on its thread's stack until it is dropped");
            if run.has_left_prediction {
                return DirectReads::Inconsistent;
            }
            let mut keys = std::mem::take(&mut run.table_reads);
            let is_unwritten = |key: &Key| key::nested_values(&run.plain_writes, key).next().is_none();
            keys.extend(std::mem::take(&mut run.plain_reads).into_iter().filter(is_unwritten));
            DirectReads::Keys(keys)
        })
    }
}

impl Drop for CurrentRun {
    fn drop(&mut self) {
        drop(RUNS.with_borrow_mut(Vec::pop));
    }
}

pub(crate) fn note_table_write(store: &Store, key: &Key) {
    with_run(store, |run| run.table_writes.insert(key.clone(), ()));
}

/// Whether the current closure has read and written nothing without `txn`.
pub(crate) fn is_untouched(store: &Store) -> bool {
    let is_untouched = |run: &mut Run| {
        run.table_reads.is_empty() && run.plain_reads.is_empty() && run.plain_writes.is_empty()
    };
    with_run(store, is_untouched).unwrap_or(false)
}

pub(crate) fn replace_view(store: &Store, view: &View) {
    with_run(store, |run| run.view = view.clone());
}

/// Inside a closure, makes its transaction depend on the entry or table at `key`, and returns the view to read from.
pub(crate) fn join(store: &Store, key: impl FnOnce() -> Result<Key, Error>) -> Result<Option<View>, Error> {
    let joined = with_run(store, |run| {
        let key = key()?;
        if key::nested_values(&run.table_writes, &key).next().is_some() {
            let reason =
                "only `txn` sees the writes of its transaction: read through `txn.get` or `txn.range`";
            return Err(Error::InvalidRequest { reason });
        }
        run.table_reads.insert(key);
        Ok(run.view.clone())
    });
    joined.transpose()
}

/// Whether this thread runs a closure of any store. This is all that a call outside of a closure pays.
#[inline]
pub(super) fn is_running() -> bool {
    RUNS.try_with(|runs| !runs.borrow().is_empty()).unwrap_or(false)
}

/// Reads the node at `text`. Inside a closure of `store`, makes the transaction depend on that key.
#[cold]
pub(super) fn get(store: &Store, text: &str) -> Result<Node, Error> {
    let joined = with_run(store, |run| {
        let key = parse(text)?;
        store.check_countable(&key)?;
        run.read_plainly(store, key)
    });
    joined.unwrap_or_else(|| store.check_key_and_get(text))
}

/// Call this before a plain write is sent.
pub(super) fn note_plain_write(store: &Store, command: &Command) {
    if is_running() {
        let keys = command.operations().map(|operation| (operation.key().clone(), ()));
        with_run(store, |run| run.plain_writes.extend(keys));
    }
}

pub(crate) fn refuse_write(store: &Store) -> Result<(), Error> {
    let reason = "a closure of `transact` or `update` can run several times, so it cannot start another write: \
                  use `txn.insert`, `txn.update`, `txn.remove` or `txn.push` in one `transact`";
    with_run(store, |_| Err(Error::InvalidRequest { reason })).unwrap_or(Ok(()))
}

fn with_run<R>(store: &Store, action: impl FnOnce(&mut Run) -> R) -> Option<R> {
    // A destructor of another thread-local variable may call a table after `RUNS` is gone.
    let found = RUNS
        .try_with(|runs| runs.borrow_mut().iter_mut().rfind(|run| run.store == identity(store)).map(action));
    found.ok().flatten()
}

fn identity(store: &Store) -> usize {
    std::ptr::from_ref(store.engine().state()).addr()
}
