//! [`Queue`]: tasks that workers share, each of which is finished exactly once.
//!
//! ```text
//!   push ──► entry and ticket ─┐
//!                              ├─► matcher ─► claim record ─► finish: deletes all four, with the result
//!   claim ─► contender ────────┘
//! ```
//! Start reading at [`layout`], which has the stored form. [`matcher`] pairs tasks with workers, and [`dispatcher`] wakes
//! them.
//!
//! Invariants:
//! - A task is claimed only if the contender of its last claim is gone, and such a key never returns.
//! - A task is finished only while the contender of its claim exists, and that write deletes the contender.

mod dispatcher;
mod layout;
mod matcher;
#[cfg(test)]
mod tests;

use std::any::type_name;
use std::collections::hash_map::RandomState;
use std::fmt;
use std::future::{self, poll_fn};
use std::hash::BuildHasher;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Lock, Loss, TTL_DEFAULT};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::SubmitMode;
use crate::error::{Error, ErrorKind};
use crate::state::tree::{Command, Role};
use crate::store::{IntoValue, Store, Waiter, parse};
use crate::typed::convert::content::below;
use crate::typed::table::{Table, TableTransaction};
use dispatcher::{Decoder, Dispatcher};
use layout::{ClaimRecord, FreeTask, Layout};

/// A worker that has lost this many races waits anew, because the other stores may be passing it over.
const LOST_RACES_MAX: usize = 2;

/// The pause before a worker tries again to reach its cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Tasks that workers share, from [`Store::queue`]. A task is finished in the same transaction as its result, so that
/// happens exactly once. [The guide](crate::manual::guides::queues) has the details.
///
/// Cloning a queue is cheap. Like a [`Store`], it keeps the store open.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let queue = store.queue::<u64>("/render")?;
/// let squares = store.table::<u64>("/squares")?;
/// queue.push(&7).wait()?; // In async code: `.await?`.
///
/// let claim = queue.claim().wait()?;
/// let square = claim.task() * claim.task();
/// store
///     .transact(|txn| {
///         txn.finish(&claim)?;
///         txn.insert(&squares, &claim.task().to_string(), &square)
///     })
///     .wait()?;
/// assert!(queue.is_empty() && squares.get("7")? == Some(49));
/// # Ok::<(), spinney::Error>(())
/// ```
#[doc(alias = "WorkQueue", alias = "TaskQueue")]
pub struct Queue<T> {
    tasks: Table<T>,
    shared: Arc<SharedQueue>,
    claim_ttl: Duration,
}

struct SharedQueue {
    store: Store,
    layout: Layout,
    decoder: Decoder,
    /// Started by the first claim.
    dispatcher: OnceLock<Arc<Dispatcher>>,
}

/// A task that this worker holds, from [`Queue::claim`]. Pass it to [`TableTransaction::finish`]. If it is dropped before
/// that, or its process dies, the task returns to its place in the queue.
#[must_use = "dropping it returns the task to the queue"]
pub struct Claim<T> {
    task: T,
    entry: Key,
    ticket: Key,
    record: ClaimRecord,
    lock: Lock,
    from: ClaimedFrom,
}

/// The queue of a claim. Its dispatcher follows the claim until this is dropped.
struct ClaimedFrom {
    queue: Arc<SharedQueue>,
    worker: Key,
}

/// # Share tasks among workers
impl Store {
    /// Returns the queue in the directory `dir`, which need not exist. Tasks are stored as in [`Store::table`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::table`].
    pub fn queue<T: Serialize + DeserializeOwned>(&self, dir: impl AsRef<str>) -> Result<Queue<T>, Error> {
        Queue::new(self, dir.as_ref(), Decoder::Type(type_name::<T>()), |tasks| self.table(tasks))
    }

    /// Like [`Store::queue`], but stores the tasks as in [`Store::table_with`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::table`].
    pub fn queue_with<T, V: IntoValue, R: fmt::Display, W: fmt::Display>(
        &self,
        dir: impl AsRef<str>,
        read: impl Fn(&Node) -> Result<T, R> + Send + Sync + 'static,
        write: impl Fn(&T) -> Result<V, W> + Send + Sync + 'static,
    ) -> Result<Queue<T>, Error> {
        Queue::new(self, dir.as_ref(), Decoder::custom(), |tasks| self.table_with(tasks, read, write))
    }
}

impl<T> Queue<T> {
    fn new(
        store: &Store,
        dir: &str,
        decoder: Decoder,
        open: impl FnOnce(&Key) -> Result<Table<T>, Error>,
    ) -> Result<Self, Error> {
        let layout = Layout::new(parse(dir)?)?;
        store.engine().check_mirrored(&layout.dir)?;
        let tasks = open(&layout.tasks)?.of_queue();
        let shared =
            Arc::new(SharedQueue { store: store.clone(), layout, decoder, dispatcher: OnceLock::new() });
        Ok(Self { tasks, shared, claim_ttl: TTL_DEFAULT })
    }

    /// Returns a handle of the same queue whose tasks return `ttl` after their worker has died. Default: 10 s. A living
    /// worker can take any time. The minimum is the same as for [`Store::lease`].
    #[must_use = "only the returned handle has the TTL"]
    #[doc(alias = "visibility_timeout", alias = "with_ttl")]
    pub fn with_claim_ttl(&self, ttl: Duration) -> Self {
        Self { claim_ttl: ttl, ..self.clone() }
    }

    /// The number of tasks that are not finished, including the claimed ones. It is read from local memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.layout.view(self.shared.store.view().root()).len()
    }

    /// Whether all tasks are finished.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds `task` at the end of the queue. To commit it together with other writes, use [`TableTransaction::push`].
    ///
    /// # Errors
    ///
    /// - The errors of [`Table::insert`].
    /// - [`Error::NoSpace`] if the task would exceed 15/16 of the store's `tree_bytes`, which leaves space for the results of
    ///   tasks.
    #[doc(alias = "enqueue", alias = "send", alias = "submit")]
    pub fn push(&self, task: &T) -> Waiter<()>
    where
        T: PartialEq,
    {
        // The entry's name is new, so the write needs no linearizable read before it.
        let store = self.shared.store.clone();
        match TableTransaction::blind(&store, |txn| txn.push(self, task)) {
            Ok(command) => Waiter::new(async move {
                // The release of the previous claim may still be queued.
                store.engine().help_worker();
                store.engine().submit(command).await
            }),
            Err(error) => Waiter::new(future::ready(Err(error))),
        }
    }

    /// Waits for the oldest task that no other worker holds. The worker that has waited longest goes first. The call
    /// keeps waiting during an outage of the cluster, and dropping it loses no task.
    ///
    /// Tasks that cannot be read as `T` are left to other workers, and [`Status::warnings`](crate::Status::warnings)
    /// names them.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidLock`] if the TTL of claims is too short.
    /// - The errors of [`Store::set`] that waiting would not cure, such as those of a closed store or a full disk. A store
    ///   that has reached `tree_bytes` still has [a reserve](crate::manual::guides::queues#limits) for claims.
    #[doc(alias = "pop", alias = "dequeue", alias = "recv", alias = "take")]
    pub fn claim(&self) -> Waiter<Claim<T>>
    where
        T: Send + 'static,
    {
        let queue = self.clone();
        Waiter::new(async move {
            let engine = queue.shared.store.engine();
            loop {
                match queue.wait_in_line().await {
                    Ok(Some(claim)) => return Ok(claim),
                    Ok(None) => {}
                    Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::LeaseLost) => {
                        engine.timers().sleep(RETRY_INTERVAL).await?;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// Takes a place among the waiting workers, and claims a task. Returns `None` if the caller needs a new place.
    /// Giving up the place also ends a claim whose outcome is unknown.
    async fn wait_in_line(&self) -> Result<Option<Claim<T>>, Error> {
        let SharedQueue { store, layout, decoder, dispatcher } = &*self.shared;
        let started =
            dispatcher.get().cloned().map_or_else(|| Dispatcher::of(store, layout, *decoder), Ok)?;
        let dispatcher = dispatcher.get_or_init(|| started);
        let lock = store.lock(&layout.workers).ttl(self.claim_ttl).join_workers().await?;

        for _ in 0..LOST_RACES_MAX {
            let (free, entry, task) = self.next_readable(dispatcher, &lock).await?;
            let (write, record) = layout.claim(&free, lock.token(), lock.condition())?;
            let engine = store.engine();
            match engine
                .submit_with(Command::Transaction(write), engine.deadline(), SubmitMode::Awaited)
                .await
            {
                Ok(()) => {
                    let ticket = free.ticket.key().clone();
                    dispatcher.follow_claim(lock.key(), &ticket, record);
                    let from = ClaimedFrom { queue: Arc::clone(&self.shared), worker: lock.key().clone() };
                    return Ok(Some(Claim { task, entry, ticket, record, lock, from }));
                }
                Err(Error::CompareFailed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Waits for a task that can be decoded. Also returns the key of its entry.
    async fn next_readable(
        &self,
        dispatcher: &Arc<Dispatcher>,
        lock: &Lock,
    ) -> Result<(FreeTask, Key, T), Error> {
        loop {
            let free = next_task(dispatcher, lock).await?;
            match self.decode(&free) {
                Ok((entry, task)) => return Ok((free, entry, task)),
                Err(error) => dispatcher.skip(&free, &error),
            }
        }
    }

    fn decode(&self, free: &FreeTask) -> Result<(Key, T), Error> {
        let unreadable =
            |key: &Key, reason: &str| Error::Unreadable { key: key.clone(), reason: reason.to_owned() };
        let entry =
            free.entry.as_ref().ok_or_else(|| unreadable(free.ticket.key(), "its task was removed"))?;
        // No claim counts this attempt, so a panic would end one worker after the other.
        let task = catch_unwind(AssertUnwindSafe(|| self.tasks.decode(entry)))
            .map_err(|_| unreadable(entry.key(), "its decoder has panicked"))??;
        Ok((entry.key().clone(), task))
    }
}

/// Waits until the worker that has `lock` as its place should try a task.
async fn next_task(dispatcher: &Arc<Dispatcher>, lock: &Lock) -> Result<FreeTask, Error> {
    struct Sleeper<'a>(&'a Dispatcher, &'a Lock);
    impl Drop for Sleeper<'_> {
        fn drop(&mut self) {
            self.0.leave(self.1.token());
        }
    }

    let _sleeper = Sleeper(dispatcher, lock);
    let mut listener = lock.lease().listen()?;
    poll_fn(|context| match dispatcher.task_for(lock.token(), context.waker()) {
        Some(task) => Poll::Ready(Ok(task)),
        None => listener.poll(context).map(|loss| Err(Error::LeaseLost { key: lock.key().clone(), loss })),
    })
    .await
}

impl<T> Claim<T> {
    /// The task.
    #[must_use]
    #[doc(alias = "value", alias = "payload")]
    pub fn task(&self) -> &T {
        &self.task
    }

    /// How often the task has been claimed, including this time. To set a task aside that keeps failing, finish it, and
    /// insert it into a table in the same transaction. A call of [`Queue::claim`] that is dropped just as it gets the task
    /// counts, too.
    #[must_use]
    #[doc(alias = "tries", alias = "retries", alias = "deliveries")]
    pub fn attempts(&self) -> u32 {
        self.record.attempts
    }

    /// The lock that stands for this claim. It tells whether the claim [is lost](Lock::lost), also because an operator has
    /// removed the task or reverted the queue. Its
    /// [token](Lock::token) can fence other resources.
    #[must_use = "the claim is held whether or not its lock is used"]
    pub fn lock(&self) -> &Lock {
        &self.lock
    }
}

impl TableTransaction {
    /// Like [`Queue::push`]. Workers get the task only if the transaction commits.
    ///
    /// # Errors
    ///
    /// The errors of [`TableTransaction::insert`]. A transaction that pushes more tasks than it finishes can fail with
    /// [`Error::NoSpace`], as [`Queue::push`] does.
    #[doc(alias = "enqueue")]
    pub fn push<T: PartialEq>(&mut self, queue: &Queue<T>, task: &T) -> Result<(), Error> {
        let SharedQueue { store, layout, .. } = &*queue.shared;

        // The time keeps neighbours in the queue together in the tree.
        let id = format!("{:011x}{:016x}", store.now().get(), RandomState::new().hash_one(0));
        self.all_or_nothing(|txn| {
            txn.insert(&queue.tasks, &id, task)?;
            txn.add_unchecked(
                store.txn().put(&layout.order, |put| put.value(&id).in_order().role(Role::InQueue)),
            )
        })?;
        self.count_tasks(1);
        Ok(())
    }

    /// Removes the task of `claim` from its queue, if the claim is still held when the transaction is applied.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseLost`] if the claim is lost or was finished before. Another worker may then have the task.
    #[doc(alias = "ack", alias = "complete", alias = "done")]
    pub fn finish<T>(&mut self, claim: &Claim<T>) -> Result<(), Error> {
        let SharedQueue { store, layout, .. } = &*claim.from.queue;
        let key = claim.lock.key();
        let lost = |txn: &Self, deleted| Error::LeaseLost {
            key: key.clone(),
            loss: Loss::Deleted { key: deleted, index: txn.view().index() },
        };
        self.check_held(&claim.lock)?;
        self.all_or_nothing(|txn| {
            let record_key = below(&layout.claims, claim.ticket.name())?;
            if txn.take(store, &record_key)?.as_ref().and_then(ClaimRecord::read) != Some(claim.record) {
                return Err(lost(txn, record_key));
            }
            if txn.take(store, &claim.ticket)?.is_none() {
                return Err(lost(txn, claim.ticket.clone()));
            }
            txn.take(store, &claim.entry)?;
            txn.add_unchecked(store.txn().delete(key))
        })?;
        self.count_tasks(-1);
        Ok(())
    }
}

impl Drop for ClaimedFrom {
    fn drop(&mut self) {
        if let Some(dispatcher) = self.queue.dispatcher.get() {
            dispatcher.forget_claim(&self.worker);
        }
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { tasks: self.tasks.clone(), shared: Arc::clone(&self.shared), claim_ttl: self.claim_ttl }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("dir", &self.shared.layout.dir).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Claim<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("ticket", &self.ticket)
            .field("attempts", &self.attempts())
            .finish_non_exhaustive()
    }
}
