//! [`Store::transact`]: runs a closure on tables until its writes commit.
//!
//! `store/attempt.rs` has the steps. Only the step that calls the closure is generic, which keeps the builds of applications small.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::TableTransaction;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::store::attempt::{Attempt, Run};
use crate::store::{Store, Waiter, block_for, block_on, current_run};

/// # Change several entries together
impl Store {
    /// Runs `body` on any [tables](Store::table) of this store, and commits its writes atomically. If `body` returns an
    /// error, nothing is written. Transactions behave as if they ran one at a time, through any member or mirror.
    ///
    /// `body` starts after a linearizable read, and runs in the thread or task that waits, without any lock. It runs
    /// again if another writer changes what it has read, so it should have no side effects. A read such as `table.get` or
    /// `store.get` inside `body` takes part, too, but does not see the writes of `txn`. The renewal of a TTL counts as a change. To read a
    /// busy key without taking part, use [`Store::view`]. Write only through `txn`: `table.insert` fails there, and `store.set` takes
    /// effect in each run.
    ///
    /// The callers of one store that compete for a key take turns. Each runs on the result of the earlier ones, without waiting for their
    /// commits, so they share an fsync, unless they read the contended key with `store.get`. A result or an error of `body` is returned only once all that it has read is committed.
    /// So a `body` that reads such a key and writes nothing may run twice.
    ///
    /// Keep `body` quick. Beside a writer of its keys that never pauses, it succeeds if it takes up to a millisecond and that
    /// writer uses the same store. In a cluster, all runs share one request timeout.
    ///
    /// The writes get their place in the order of the store's writes only after `body` has run. So wait for the result
    /// of one write before you start another that must follow it, if either is a transaction.
    ///
    /// If `body` returns no error of its own, end it with `Ok::<_, Error>(())`, so that the compiler knows `E`.
    ///
    /// ```
    /// use spinney::{Error, Store};
    ///
    /// let store = Store::in_memory();
    /// let accounts = store.table::<u32>("/accounts")?;
    /// accounts.insert("ada", &10).wait()?;
    ///
    /// let transfer = store.transact(|txn| {
    ///     let Some(left) = txn.get(&accounts, "ada")?.unwrap_or(0).checked_sub(4) else { return Ok(false) };
    ///     txn.insert(&accounts, "ada", &left)?;
    ///     txn.update(&accounts, "bob", |balance| *balance.get_or_insert(0) += 4)?;
    ///     Ok::<_, Error>(true)
    /// });
    /// assert!(transfer.wait()?); // In async code: `.await?`.
    /// assert_eq!((accounts.get("ada")?, accounts.get("bob")?), (Some(6), Some(4)));
    /// # Ok::<(), Error>(())
    /// ```
    #[doc(alias = "transaction")]
    pub fn transact<R, E, F>(&self, body: F) -> Transact<R, F>
    where
        F: FnMut(&mut TableTransaction) -> Result<R, E>,
        E: From<Error>,
    {
        self.transact_at(None, body)
    }

    /// Like [`Store::transact`], for a `body` that may be known to write `key`.
    pub(super) fn transact_at<R, F>(&self, key: Option<Key>, body: F) -> Transact<R, F> {
        let first = current_run::refuse_write(self).map(|()| Attempt::first(self.clone(), key));
        Transact { body, result: None, step: Waiter::new(async move { first?.await.map(Some) }) }
    }
}

/// A transaction over tables, from [`Store::transact`]. A thread calls [`wait`](Transact::wait), and an async task
/// awaits it on any runtime.
///
/// It starts and is cancelled like a [`Waiter`]. Unlike a `Waiter`, it can borrow, and has the closure's error type.
#[must_use = "the transaction runs only while a thread or task waits for it"]
pub struct Transact<R, F> {
    body: F,
    /// The result of the run whose writes are being committed.
    result: Option<R>,
    /// It completes with the attempt if the closure has to run, and with `None` once its writes are committed.
    step: Waiter<Option<Attempt>>,
}

impl<R, E: From<Error>, F: FnMut(&mut TableTransaction) -> Result<R, E>> Transact<R, F> {
    /// Blocks this thread until the transaction has completed, and returns the result of the closure's last run.
    ///
    /// # Errors
    ///
    /// - The error of the closure.
    /// - The errors of [`Store::latest`] and [`Store::set`]. The writes are never repeated after an unknown outcome.
    /// - [`Error::TooLarge`] if the writes and the keys that were read together exceed
    ///   [`Builder::transaction_bytes`](crate::Builder::transaction_bytes). A transaction that only reads has no limit.
    /// - [`Error::Refused`] from a [guard](Store::guard).
    /// - [`Error::Contended`] if the transaction conflicts a thousand times, or if `body` is too slow to win against another writer.
    pub fn wait(mut self) -> Result<R, E> {
        block_on(|context| Pin::new(&mut self).poll(context))
    }

    /// Like [`Transact::wait`], but cancels the transaction and returns `Ok(None)` if it takes longer than `limit`.
    /// Writes that were sent by then may still be applied.
    ///
    /// # Errors
    ///
    /// The errors of [`Transact::wait`].
    pub fn wait_timeout(mut self, limit: Duration) -> Result<Option<R>, E> {
        block_for(limit, |context| Pin::new(&mut self).poll(context)).transpose()
    }
}

// Neither the closure nor its result is ever pinned.
impl<R, F> Unpin for Transact<R, F> {}

/// Completes with what [`Transact::wait`] returns, without blocking a thread.
impl<R, E: From<Error>, F: FnMut(&mut TableTransaction) -> Result<R, E>> Future for Transact<R, F> {
    type Output = Result<R, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // The attempt is a local variable, so its turn also ends if the closure fails or panics.
        while let Some(mut attempt) = ready!(Pin::new(&mut self.step).poll(context))? {
            let (may_barge, view) = (attempt.may_barge(), attempt.begin_run());
            let mut transaction = TableTransaction::new(attempt.store(), view, may_barge);
            let result = catch_unwind(AssertUnwindSafe(|| transaction.run(&mut self.body)));
            let barged = transaction.barged.take();
            let outcome = result.map(|result| Ok((result?, transaction.into_command()?)));
            self.step = match attempt.end_run(outcome, barged) {
                Run::Write(command, result) => {
                    self.result = Some(result);
                    attempt.commit(command)
                }
                Run::Done(result) => return Poll::Ready(result),
                Run::Unconfirmed => attempt.run_again(),
            };
        }
        Poll::Ready(Ok(self.result.take().expect("a commit follows a run")))
    }
}

impl<R, F> fmt::Debug for Transact<R, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transact").finish_non_exhaustive()
    }
}
