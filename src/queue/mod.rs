//! [`Queue`]: tasks that workers share, each of which is finished exactly once.
//!
//! | to | call |
//! | --- | --- |
//! | add a task | [`Queue::push`], or [`Queue::task`] for a delay, an id or a group |
//! | get a task | [`Queue::claim`], [`Queue::try_claim`] |
//! | end a claim | [`finish`], [`retry`] or [`fail`] in a transaction, or [`Claim::release`] |
//! | look at the tasks | [`Queue::counts`], [`Queue::tasks`] |
//! | change a task from outside | [`Queue::cancel`], [`Queue::retry`] |
//!
//! [The guide](crate::manual::guides::queues) has examples and the rules.
//!
//! [`finish`]: crate::TableTransaction::finish
//! [`retry`]: crate::TableTransaction::retry
//! [`fail`]: crate::TableTransaction::fail

// How the files work together (start reading at `layout.rs`, and follow the picture up):
//
//   push     worker ── claim     operator     listing    the calls
//                │                  │
//            dispatcher ── returns                       one for each queue in a store: a watch, timers and a lock
//                │
//         shared_contenders                              which claims share the key that keeps them alive
//                │
//             matcher ── races                           which call tries which task
//                │
//              line                                      which tasks can go out, in which order
//                │
//             layout ── base/node/ticket.rs              the keys, the state of a task, and the writes
//
// The last four rows are pure, and `tests.rs` runs them under faults. A task takes three writes: push, claim and finish.
// A waiting worker writes nothing.
//
// Invariants:
// - A task is claimed only if its last claim has ended or that claim's contender is gone, and such a key never returns.
// - A task is finished, retried or failed only while the contender of its claim exists, and its ticket is as the claim wrote it.

mod claim;
mod dispatcher;
mod layout;
mod line;
mod listing;
mod matcher;
mod operator;
mod push;
mod races;
mod returns;
mod shared_contenders;
#[cfg(test)]
mod tests;
mod worker;

use std::any::{TypeId, type_name};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::locks::TTL_DEFAULT;
use crate::store::{IntoValue, Store, parse};
use crate::typed::convert::names;
use crate::typed::table::Table;
use dispatcher::Dispatcher;
use layout::{Layout, QueueView, StoredTask};
use line::Decoder;

pub use claim::Claim;
pub use listing::{Counts, Task, TaskState, Tasks};
pub use push::TaskBuilder;
#[cfg(feature = "http")]
pub(crate) use {listing::Listing, operator::Operator};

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
    attempts_max: Option<u32>,
}

struct SharedQueue {
    store: Store,
    layout: Layout,
    decoder: Decoder,
    /// A program that only pushes needs none.
    dispatcher: OnceLock<Arc<Dispatcher>>,
    /// Whether a worker has used this handle. Only such a handle cleans up, because reading should write nothing.
    is_of_worker: AtomicBool,
}

/// # Share tasks among workers
impl Store {
    /// Returns the queue in the directory `dir`, which need not exist. Tasks are stored as in [`Store::table`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::table`].
    pub fn queue<T: Serialize + DeserializeOwned>(&self, dir: impl AsRef<str>) -> Result<Queue<T>, Error> {
        Queue::new(self, dir.as_ref(), Decoder::Serde(type_name::<T>()), |tasks| self.table(tasks))
    }

    /// Like [`Store::queue`], but stores the tasks as in [`Store::table_with`].
    ///
    /// If `read` captures a variable, keep the handle or clone it. Each new handle tries all unreadable tasks again.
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
        Queue::new(self, dir.as_ref(), decoder_of(&read), |tasks| self.table_with(tasks, read, write))
    }
}

fn decoder_of<F: 'static>(_read: &F) -> Decoder {
    static CLOSURES: AtomicU64 = AtomicU64::new(0);
    if size_of::<F>() == 0 {
        Decoder::Function(TypeId::of::<F>())
    } else {
        Decoder::Closure(CLOSURES.fetch_add(1, Ordering::Relaxed))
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
        let shared = Arc::new(SharedQueue {
            store: store.clone(),
            layout,
            decoder,
            dispatcher: OnceLock::new(),
            is_of_worker: AtomicBool::new(false),
        });
        Ok(Self { tasks, shared, claim_ttl: TTL_DEFAULT, attempts_max: None })
    }

    /// Returns a handle of the same queue whose tasks return `ttl` after their worker has died. Default: 10 s. A living
    /// worker can take any time. The minimum is the same as for [`Store::lease`].
    #[must_use = "only the returned handle has the TTL"]
    #[doc(alias = "visibility_timeout", alias = "with_ttl")]
    pub fn with_claim_ttl(&self, ttl: Duration) -> Self {
        Self { claim_ttl: ttl, ..self.clone() }
    }

    /// Returns a handle of the same queue whose workers set a task aside as failed once it has had this many
    /// [attempts](Claim::attempts). Each task gets at least one. By default, no task is ever given up.
    ///
    /// The limit is not stored, so give all workers of a queue the same one.
    #[must_use = "only the returned handle has the limit"]
    #[doc(alias = "max_retries")]
    pub fn with_max_attempts(&self, attempts: u32) -> Self {
        Self { attempts_max: Some(attempts.max(1)), ..self.clone() }
    }

    /// The number of tasks that are ready, delayed or running. Failed tasks do not count. It is read from local memory.
    #[must_use]
    pub fn len(&self) -> usize {
        let indexed = self.shared.dispatcher().and_then(|dispatcher| dispatcher.read(|line, _| line.len()));
        // A closed store and a forked child have no dispatcher.
        let counted = |_| self.counts().map(|counts| counts.ready + counts.delayed + counts.running);
        indexed.or_else(counted).unwrap_or_default()
    }

    /// Whether all tasks are finished or have failed. A member that has no data yet cannot know that, and returns false.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.store().engine().check_has_data().is_ok() && self.len() == 0
    }

    fn store(&self) -> &Store {
        &self.shared.store
    }

    fn decode(&self, queue: &QueueView, task: &StoredTask<'_>) -> Result<T, Error> {
        let is_removed = || Error::Unreadable {
            key: task.file.key().clone(),
            reason: format!(
                "the content of the task {:?} was removed: cancel that task",
                names::decode(task.ticket.id)
            ),
        };
        self.tasks.decode(queue.entry(task.ticket.id).ok_or_else(is_removed)?)
    }
}

impl SharedQueue {
    fn dispatcher(&self) -> Result<&Arc<Dispatcher>, Error> {
        if let Some(dispatcher) = self.dispatcher.get() {
            return Ok(dispatcher);
        }
        let dispatcher = Dispatcher::of(&self.store, &self.layout)?;
        Ok(self.dispatcher.get_or_init(|| dispatcher))
    }
}

impl Drop for SharedQueue {
    fn drop(&mut self) {
        if *self.is_of_worker.get_mut()
            && let Some(dispatcher) = self.dispatcher.get()
        {
            dispatcher.forget_handle(&self.store, self.decoder);
        }
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { tasks: self.tasks.clone(), shared: Arc::clone(&self.shared), ..*self }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("dir", &self.shared.layout.dir).finish_non_exhaustive()
    }
}
