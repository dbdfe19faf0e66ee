//! [`Store::transact`]: runs a closure on tables until its writes commit.
//!
//! ```text
//!   linearizable read ─► run the closure ─► commit ─► result
//!                             ▲               │ a conflict, or rivals are queued
//!                             └─ wait for a turn ◄─┘
//! ```
//! Only the step that calls the closure is generic, which keeps the builds of applications small.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::current_run;
use super::turns::{Turn, Turns};
use super::{ATTEMPTS_MAX, TableTransaction};
use crate::base::model::key::Key;
use crate::engine::Clock;
use crate::engine::{Deadline, SubmitMode};
use crate::error::Error;
use crate::state::tree::{Command, OperationRef};
use crate::store::{Store, Waiter, block_for, block_on};

/// This fraction of the request timeout is kept for the commit.
const COMMIT_SHARE_DIVISOR: u32 = 4;

/// After this many conflicts, a caller that only reads the contended key takes ever fewer turns.
const TURNS_BEFORE_BACKOFF: usize = 2;

/// # Change several entries together
impl Store {
    /// Runs `body` on any [tables](Store::table) of this store, and commits its writes atomically. If `body` returns an
    /// error, nothing is written. Transactions behave as if they ran one at a time, through any member or mirror.
    ///
    /// `body` starts after a linearizable read, and runs in the thread or task that waits, without any lock. It runs
    /// again if another writer changes what it has read, so it should have no side effects. A read such as `table.get` inside
    /// `body` takes part, too, unless `body` has written that entry. A write such as `table.insert` fails there.
    ///
    /// The callers of one store that conflict take turns, so a burst on one entry takes linear time. All runs share one
    /// request timeout, which can run out in a long queue, or if a writer on another store never pauses.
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
        Transact { body, result: None, step: Attempt::first(self) }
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
    step: Waiter<NextStep>,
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
    /// - [`Error::Contended`] if the transaction conflicts a thousand times.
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
        while let NextStep::Run(attempt) = ready!(Pin::new(&mut self.step).poll(context))? {
            let mut transaction = TableTransaction::new(&attempt.store);
            let result = transaction.run(&mut self.body)?;
            let Some(command) = transaction.into_command()? else { return Poll::Ready(Ok(result)) };
            self.step = attempt.commit(command);
            self.result = Some(result);
        }
        Poll::Ready(Ok(self.result.take().expect("a commit follows a run")))
    }
}

impl<R, F> fmt::Debug for Transact<R, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transact").finish_non_exhaustive()
    }
}

enum NextStep {
    Run(Attempt),
    /// The writes of the last run are committed.
    Return,
}

/// What a call carries from one run of its closure to the next.
struct Attempt {
    store: Store,
    deadline: Deadline,
    /// A caller that is still queued then gives up, because its commit would probably end with an unknown outcome.
    queue_deadline: Deadline,
    conflicts: usize,
    turn: Option<Turn>,
}

impl Attempt {
    fn first(store: &Store) -> Waiter<NextStep> {
        let store = store.clone();
        let allowed = current_run::refuse_write(&store);
        Waiter::new(async move {
            allowed?;
            let deadline = store.engine().deadline();
            let queue_deadline =
                deadline.map(|deadline| deadline - Clock::until(deadline) / COMMIT_SHARE_DIVISOR);
            // On stale values, the closure could wrongly fail, panic, or find nothing to change.
            if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await?;
            }
            Ok(NextStep::Run(Self { store, deadline, queue_deadline, conflicts: 0, turn: None }))
        })
    }

    fn commit(mut self, command: Command) -> Waiter<NextStep> {
        Waiter::new(async move {
            if self.turn.is_none()
                && let Some(key) =
                    Turns::find_contended(&self.store, command.operations().map(OperationRef::key))
            {
                drop(command);
                return self.wait_for_turn(key).await;
            }

            let keeps_turn =
                self.turn.as_ref().is_some_and(|turn| needs_turn(&command, turn.key(), self.conflicts));
            let written = (self.conflicts >= TURNS_BEFORE_BACKOFF)
                .then(|| Vec::from_iter(command.operations().map(|operation| operation.key().clone())));
            // A turn that is passed on must not last for an fsync, so the write is then only queued.
            let mode =
                if self.turn.is_some() && !keeps_turn { SubmitMode::Delayed } else { SubmitMode::Awaited };
            let pending = self.store.engine().submit_with::<()>(command, self.deadline, mode);
            if !keeps_turn {
                self.turn = None;
            }

            match pending.await {
                Err(Error::CompareFailed { key, .. }) => {
                    self.conflicts += 1;
                    if self.conflicts == ATTEMPTS_MAX {
                        return Err(Error::Contended);
                    }
                    // Inserts and expiries ignore turns. A reader that loses against them would hold up the updates in vain.
                    let has_only_read =
                        written.is_some_and(|written| !written.iter().any(|own| key.is_within(own)));
                    if has_only_read && !self.conflicts.is_power_of_two() {
                        self.turn = None;
                        self.store.engine().check_deadline(self.queue_deadline)?;
                        return Ok(NextStep::Run(self));
                    }
                    self.wait_for_turn(key).await
                }
                result => result.map(|()| NextStep::Return),
            }
        })
    }

    /// Queues for `key`, unless the call has a turn already. A call never has two, so there is no deadlock.
    async fn wait_for_turn(mut self, key: Key) -> Result<NextStep, Error> {
        let turn = match &mut self.turn {
            Some(turn) => turn,
            None => self.turn.insert(Turn::new(&self.store, key)?),
        };
        turn.wait(self.store.engine(), self.queue_deadline).await?;
        Ok(NextStep::Run(self))
    }
}

/// Whether a caller has to keep its turn for `key` until `command` is applied.
///
/// A turn that is kept lasts for an fsync, so only callers that would conflict with each other keep it. Other callers
/// can share an fsync: those that only read the entry `key`, and those that write their own entries in the table `key`.
fn needs_turn(command: &Command, key: &Key, conflicts: usize) -> bool {
    let depends_on_key = command.checks().iter().any(|check| key.is_within(&check.key));
    let changes_key = command.operations().any(|operation| operation.key().is_nested_with(key));
    // A reader that has lost twice could otherwise lose against the writers for ever.
    let may_starve = conflicts > 1;
    depends_on_key && (changes_key || may_starve)
}
