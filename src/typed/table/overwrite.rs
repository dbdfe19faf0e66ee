//! Sends the writes without a condition, which are inserts and removals. [`in_flight`](super::in_flight) has the rules
//! for their order.

use std::future::poll_fn;
use std::sync::Arc;

use parking_lot::Mutex;

use super::ATTEMPTS_MAX;
use super::in_flight::{Shape, StartedWrite, WriteOutcome, WritesInFlight};
use super::replacement::{Expiry, add_marks, add_replacement};
use crate::base::model::key::Key;
use crate::engine::{Outcome, Pending, SubmitMode};
use crate::error::Error;
use crate::state::tree::Command;
use crate::store::{Service, Store, Waiter};
use crate::typed::convert::content::Content;

/// The name of the empty directory that an insert creates in an entry, so that the entry exists and can be deleted.
/// The name is hidden, so ordinary watchers see only the deletion, even if the entry is new.
const PLACEHOLDER: &str = "_";

/// The inserts and removals of all tables of one store.
#[derive(Default)]
pub(super) struct Overwrites(Mutex<WritesInFlight>);

impl Service for Overwrites {
    fn close(&self) {}

    fn note_removal(&self, key: &Key) {
        self.0.lock().note_removal(key);
    }
}

impl Overwrites {
    pub(super) fn of(store: &Store) -> Result<Arc<Self>, Error> {
        store.service(|| Ok(Self::default()))
    }

    /// Writes `content` at `key`, whatever is there.
    pub(super) fn insert(
        self: &Arc<Self>,
        store: &Store,
        key: Key,
        content: Content,
        marks: Vec<Key>,
        expiry: Expiry,
    ) -> Waiter<()> {
        let overwrites = Arc::clone(self);
        let store = store.clone();
        Waiter::new(async move {
            let engine = store.engine();
            let deadline = engine.deadline();
            let insert = Insert { store: &store, key: &key, content: &content, marks: &marks, expiry };
            let write = overwrites.start(&store, &key, insert.shape())?;

            let mut command = insert.first_command(&write.started)?;
            for _ in 0..ATTEMPTS_MAX {
                let pending = engine.submit_with::<()>(command, deadline, SubmitMode::Normal);
                match write.wait_for(pending, outcome_of_insert).await {
                    WriteOutcome::Applied { .. } => return Ok(()),
                    WriteOutcome::WrongShape(found) => command = insert.command_for(found)?,
                    WriteOutcome::Failed(error) => return Err(error),
                }
            }
            Err(Error::Busy)
        })
    }

    /// Removes whatever is at `key`, and returns whether there was anything.
    pub(super) fn remove(self: &Arc<Self>, store: &Store, key: Key) -> Waiter<bool> {
        let overwrites = Arc::clone(self);
        let store = store.clone();
        Waiter::new(async move {
            let write = overwrites.start(&store, &key, Shape::Missing)?;
            match write.wait_for(store.remove(&key).entry().submit(), outcome_of_removal).await {
                WriteOutcome::Applied { has_existed } => Ok(has_existed),
                WriteOutcome::WrongShape(_) => unreachable!("a removal expects no shape"),
                WriteOutcome::Failed(error) => Err(error),
            }
        })
    }

    fn start<'a>(
        self: &'a Arc<Self>,
        store: &Store,
        key: &'a Key,
        new_shape: Shape,
    ) -> Result<OwnWrite<'a>, Error> {
        // A forked child may find the mutex locked forever.
        store.engine().check_process()?;
        Ok(OwnWrite { overwrites: self, key, started: self.0.lock().start(key, new_shape) })
    }
}

/// A caller's write among the [`WritesInFlight`]. Dropping it ends the write.
struct OwnWrite<'a> {
    overwrites: &'a Arc<Overwrites>,
    key: &'a Key,
    started: StartedWrite,
}

impl OwnWrite<'_> {
    fn wait_for<T: Outcome>(
        &self,
        pending: Pending<T>,
        outcome_of: fn(&Key, Result<(), Error>) -> WriteOutcome,
    ) -> impl Future<Output = WriteOutcome> {
        // The engine records the result, because earlier writes may wait for it while nobody polls this one.
        let overwrites = Arc::clone(self.overwrites);
        let key = self.key.clone();
        let number = self.started.number;
        pending.forward(move |result| {
            let outcome = outcome_of(&key, result.map(drop));
            let wakers = overwrites.0.lock().complete(&key, number, outcome);
            wakers.wake();
        });
        poll_fn(move |context| self.overwrites.0.lock().poll(self.key, number, context.waker()))
    }
}

impl Drop for OwnWrite<'_> {
    fn drop(&mut self) {
        let wakers = self.overwrites.0.lock().end(self.key, self.started.number);
        wakers.wake();
    }
}

/// Builds the commands that can insert `content` at `key`.
struct Insert<'a> {
    store: &'a Store,
    key: &'a Key,
    content: &'a Content,
    marks: &'a [Key],
    expiry: Expiry,
}

impl Insert<'_> {
    fn shape(&self) -> Shape {
        if matches!(self.content, Content::Value(_)) { Shape::File } else { Shape::Directory }
    }

    fn first_command(&self, write: &StartedWrite) -> Result<Command, Error> {
        let (stored, can_expire) = match self.store.engine().tree().get(self.key) {
            Ok(node) if node.is_dir() => (Shape::Directory, node.deadline().is_some()),
            Ok(_) => (Shape::File, false),
            Err(_) => (Shape::Missing, false),
        };
        let expected = write.expected.unwrap_or(stored);

        // A second attempt would fall behind the later writes of other entries. So allow for an expiry, and in a burst
        // also for another writer that creates or removes the entry first. A single write does without that, because its
        // watchers would see a deletion for each new entry. A file needs no such care, because a put replaces it.
        let may_be_dir =
            expected == Shape::Directory || (expected == Shape::Missing && self.shape() == Shape::Directory);
        if may_be_dir
            && (can_expire || !write.is_alone)
            && let Some(command) = self.command_for_directory_or_nothing()
        {
            return Ok(command);
        }
        self.command_for(expected)
    }

    /// Returns the shortest command that replaces an entry of this shape.
    fn command_for(&self, expected: Shape) -> Result<Command, Error> {
        let is_dir = expected == Shape::Directory;
        add_replacement(add_marks(self.store.txn(), self.marks), self.key, is_dir, self.content, self.expiry)?
            .into_command()
    }

    /// Returns a command that fails only on a file, or `None` if the placeholder would exceed a limit.
    fn command_for_directory_or_nothing(&self) -> Option<Command> {
        let transaction = add_marks(self.store.txn(), self.marks)
            .put_key(self.key.join(PLACEHOLDER).ok()?, |put| put.dir());
        add_replacement(transaction, self.key, true, self.content, self.expiry).ok()?.into_command().ok()
    }
}

fn outcome_of_insert(key: &Key, result: Result<(), Error>) -> WriteOutcome {
    match result {
        Ok(()) => WriteOutcome::Applied { has_existed: false },
        Err(Error::KeyNotFound { .. }) => WriteOutcome::WrongShape(Shape::Missing),
        Err(Error::NotAFile { .. }) => WriteOutcome::WrongShape(Shape::Directory),
        Err(Error::NotADirectory { key: file, .. }) if file == *key => WriteOutcome::WrongShape(Shape::File),
        Err(error) => WriteOutcome::Failed(error),
    }
}

fn outcome_of_removal(_: &Key, result: Result<(), Error>) -> WriteOutcome {
    match result {
        Ok(()) => WriteOutcome::Applied { has_existed: true },
        Err(Error::KeyNotFound { .. }) => WriteOutcome::Applied { has_existed: false },
        Err(error) => WriteOutcome::Failed(error),
    }
}
