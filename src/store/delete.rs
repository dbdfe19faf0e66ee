//! [`Delete`]: a delete with options.

use std::sync::Arc;

use super::value::{IntoValue, value};
use super::{Store, parse};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::engine::{FromWriteResult, Pending};
use crate::error::Error;
use crate::state::tree::{Condition, Delete as DeleteCommand, Operation};

/// Delete with options, from [`Store::remove`]. Run it with [`send`](Delete::send),
/// [`submit`](Delete::submit) or `.await`.
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/app/a", "1")?;
/// store.remove("/app/a").if_value("1").send()?;
/// store.remove("/app").dir().send()?; // It is empty now.
/// store.set("/app/b", "2")?;
/// store.remove("/app").recursive().send()?;
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "call `send` or `submit`, or await it"]
pub struct Delete<'a> {
    store: &'a Store,
    key: Result<Key, Error>,
    last_name: Result<(), Error>,
    dir: bool,
    recursive: bool,
    condition: Condition,
}

impl<'a> Delete<'a> {
    pub(super) fn new(store: &'a Store, key: &str) -> Self {
        let condition = Condition::default();
        let last_name = store.limits().last_name(key);
        Self { store, key: parse(key), last_name, dir: false, recursive: false, condition }
    }

    /// Allows the node to be an empty directory as well as a file. If the directory is not empty, the delete
    /// fails with [`Error::DirectoryNotEmpty`].
    pub fn dir(mut self) -> Self {
        self.dir = true;
        self
    }

    /// Allows the node to be a directory as well as a file. A directory is deleted with everything below it.
    ///
    /// The key must not end in a slash, so that `format!("/users/{name}")` with an empty name deletes nothing.
    pub fn recursive(mut self) -> Self {
        self.recursive = true;
        self
    }

    /// Deletes only a file with this value. Otherwise the delete fails with [`Error::CompareFailed`].
    pub fn if_value(mut self, expected: impl IntoValue) -> Self {
        self.condition.value = Some(value(expected));
        self
    }

    /// Deletes only a file whose `modified` index is `expected`. Otherwise the delete fails with
    /// [`Error::CompareFailed`].
    pub fn if_index(mut self, expected: impl Into<Index>) -> Self {
        self.condition.index = Some(expected.into());
        self
    }

    /// Deletes the node, and blocks until the change is durable and has been sent to all watchers.
    ///
    /// # Errors
    ///
    /// - [`Error::KeyNotFound`] if the node does not exist.
    /// - [`Error::NotAFile`] if it is a directory, and neither [`dir`](Delete::dir) nor
    ///   [`recursive`](Delete::recursive) was set.
    /// - [`Error::CompareFailed`] if a condition does not hold.
    /// - Otherwise the errors of [`Store::set`].
    pub fn send(self) -> Result<Arc<Change>, Error> {
        let store = self.store;
        store.write_plain(self.operation()?.into()).map(FromWriteResult::from_write_result)
    }

    /// Submits the delete and returns at once. See [`Put::submit`](super::Put::submit).
    pub fn submit(self) -> Pending<Arc<Change>> {
        let store = self.store;
        match self.operation() {
            Ok(operation) => store.submit_plain(operation.into()),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Validates the key, the sizes and the options, and converts the request to an operation on the tree.
    pub(super) fn operation(self) -> Result<Operation, Error> {
        let Self { store, key, last_name, dir, recursive, condition } = self;
        let key = key?;
        if dir || recursive {
            last_name?;
        }
        store.limits().key_to_remove(&key, &condition)?;
        store.limits().values(&[], Some(&condition))?;

        let condition = if condition == Condition::default() { None } else { Some(condition) };
        if condition.is_some() && (dir || recursive) {
            return Err(Error::InvalidRequest { reason: "only files can have conditions on value or index" });
        }
        Ok(Operation::Delete(DeleteCommand { key, dir, recursive, condition }))
    }
}

/// Awaiting calls [`submit`](Delete::submit). From then on, dropping the future does not cancel the write.
impl IntoFuture for Delete<'_> {
    type Output = Result<Arc<Change>, Error>;
    type IntoFuture = Pending<Arc<Change>>;

    fn into_future(self) -> Self::IntoFuture {
        self.submit()
    }
}
