//! Lets a table notice that it is called inside the closure of [`Store::transact`], instead of through `txn`.
//!
//! Such a read takes part in the transaction. Such a write is refused, because it would be repeated with each run.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::base::model::key::{self, Key};
use crate::error::Error;
use crate::store::{Store, View};

thread_local! {
    /// The runs on this thread, innermost last. Each belongs to another store.
    static RUNS: RefCell<Vec<Run>> = const { RefCell::new(Vec::new()) };
}

struct Run {
    store: usize,
    view: View,
    read: Vec<Key>,
    written: BTreeMap<Key, ()>,
}

/// Marks this thread as running a closure, until it is dropped.
pub(super) struct CurrentRun(());

impl CurrentRun {
    pub(super) fn begin(store: &Store, view: &View) -> Self {
        let run =
            Run { store: identity(store), view: view.clone(), read: Vec::new(), written: BTreeMap::new() };
        RUNS.with_borrow_mut(|runs| runs.push(run));
        Self(())
    }

    /// Returns the keys that tables have read directly.
    pub(super) fn end(self) -> Vec<Key> {
        RUNS.with_borrow_mut(|runs| {
            runs.last_mut().map(|run| std::mem::take(&mut run.read)).unwrap_or_default()
        })
    }
}

impl Drop for CurrentRun {
    fn drop(&mut self) {
        drop(RUNS.with_borrow_mut(Vec::pop));
    }
}

pub(super) fn note_write(store: &Store, key: &Key) {
    with_run(store, |run| run.written.insert(key.clone(), ()));
}

/// Inside a closure, makes its transaction depend on `key`, and returns the view to read from.
pub(super) fn join(store: &Store, key: impl FnOnce() -> Result<Key, Error>) -> Result<Option<View>, Error> {
    let joined = with_run(store, |run| {
        let key = key()?;
        if key::nested_values(&run.written, &key).next().is_some() {
            let reason =
                "only `txn` sees the writes of its transaction: read through `txn.get` or `txn.range`";
            return Err(Error::InvalidRequest { reason });
        }
        run.read.push(key);
        Ok(run.view.clone())
    });
    joined.transpose()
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
