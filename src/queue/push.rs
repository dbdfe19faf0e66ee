//! [`TaskBuilder`]: adds a task to a queue.

use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::BuildHasher;
use std::time::Duration;

use super::Queue;
use crate::base::model::ids::Timestamp;
use crate::base::node::ticket::{self, Ticket};
use crate::error::Error;
use crate::state::tree::{Check, Expect, Role};
use crate::store::Waiter;
use crate::typed::convert::names;
use crate::typed::table::TableTransaction;

/// The limit for an id and for the name of a group. A claim copies both, and has to fit into the reserve of a full store.
const NAME_BYTES_MAX: usize = 256;

/// A task with options, from [`Queue::task`]. Call [`push`](TaskBuilder::push), or pass it to [`TableTransaction::push_task`].
///
/// ```
/// use std::time::Duration;
///
/// let store = spinney::Store::in_memory();
/// let queue = store.queue::<String>("/mail")?;
/// let reminder = "your trial ends".to_owned();
/// queue.task(&reminder).id("trial-17").after(Duration::from_hours(24)).push().wait()?;
/// assert!(queue.try_claim().wait()?.is_none());
/// assert!(queue.cancel("trial-17").wait()?);
/// # Ok::<(), spinney::Error>(())
/// ```
#[must_use = "call `push`, or pass it to `push_task`"]
pub struct TaskBuilder<'a, T> {
    queue: &'a Queue<T>,
    task: &'a T,
    id: Option<String>,
    group: Option<String>,
    start: Start,
}

#[derive(Clone, Copy, Debug)]
enum Start {
    After(Duration),
    At(Timestamp),
}

impl<T: PartialEq> Queue<T> {
    /// Adds `task` at the end of the queue. It is short for `queue.task(&task).push()`. To commit a task together with
    /// other writes, use [`TableTransaction::push`].
    ///
    /// # Errors
    ///
    /// The errors of [`TaskBuilder::push`].
    #[doc(alias = "enqueue", alias = "send", alias = "submit")]
    pub fn push(&self, task: &T) -> Waiter<()> {
        let push = self.task(task).write();
        Waiter::new(async move { push.await.map(drop) })
    }

    /// Prepares a push with a delay, an id or a group.
    pub fn task<'a>(&'a self, task: &'a T) -> TaskBuilder<'a, T> {
        TaskBuilder { queue: self, task, id: None, group: None, start: Start::After(Duration::ZERO) }
    }
}

impl<T: PartialEq> TaskBuilder<'_, T> {
    /// Lets the task go out no earlier than `delay` after its push.
    #[doc(alias = "delay")]
    pub fn after(self, delay: Duration) -> Self {
        Self { start: Start::After(delay), ..self }
    }

    /// Lets the task go out no earlier than `time`, by [the store's clock](crate::Store::now).
    #[doc(alias = "schedule")]
    pub fn at(self, time: Timestamp) -> Self {
        Self { start: Start::At(time), ..self }
    }

    /// Gives the task an id of 1 to 256 bytes. While a task with that id is in the queue, even a running or a failed one, the
    /// push changes nothing. So it is safe to repeat after an outage, unless the task has been finished meanwhile.
    #[doc(alias = "unique", alias = "deduplicate")]
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    /// Puts the task into a group, whose name has 1 to 256 bytes. The tasks of a group run one at a time and in the order of
    /// their pushes, so a delayed task holds up the later ones. A failed or cancelled task lets the next one run.
    #[doc(alias = "partition", alias = "fifo")]
    pub fn group(self, group: impl Into<String>) -> Self {
        Self { group: Some(group.into()), ..self }
    }

    /// Adds the task, and returns its id.
    ///
    /// # Errors
    ///
    /// - The errors of [`Table::insert`](crate::Table::insert).
    /// - [`Error::InvalidRequest`] if the id or the group is empty or too long.
    /// - [`Error::NoSpace`] if the task would exceed 15/16 of the store's `tree_bytes`, which leaves space for the results of
    ///   tasks.
    pub fn push(self) -> Waiter<String> {
        Waiter::new(self.write())
    }

    /// The write needs no linearizable read before it, because its condition decides whether the id is new.
    fn write(self) -> impl Future<Output = Result<String, Error>> + Send + use<T> + 'static {
        let store = self.queue.store().clone();
        let mut id = String::new();
        let mut entry = None;
        let command = TableTransaction::blind(&store, |txn| {
            let now = store.now();
            id = self.checked_id(now)?;
            if self.id.is_some() {
                let key = entry.insert(self.queue.tasks.key(&id)?).clone();
                txn.require(Check { key, expect: Expect::Absent });
            }
            txn.insert_unchecked(&self.queue.tasks, &id, self.task)?;
            self.add_ticket(txn, &id, now)
        });
        async move {
            // The deletion of a contender may still be queued.
            store.engine().help_worker();
            match store.engine().submit(command?).await {
                Err(Error::CompareFailed { key, .. }) if Some(&key) == entry.as_ref() => Ok(id),
                result => result.map(|()| id),
            }
        }
    }

    fn checked_id(&self, now: Timestamp) -> Result<String, Error> {
        let is_valid = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
        if !self.id.iter().chain(&self.group).all(is_valid) {
            return Err(Error::InvalidRequest {
                reason: "the id and the group of a task must have 1 to 256 bytes",
            });
        }
        Ok(self.id.clone().unwrap_or_else(|| ticket::generated_id(now, RandomState::new().hash_one(0))))
    }

    fn add_ticket(&self, txn: &mut TableTransaction, id: &str, now: Timestamp) -> Result<(), Error> {
        let due = match self.start {
            Start::After(delay) => now.after(delay),
            Start::At(time) => time,
        };
        let (id, group) = (names::encode(id), self.group.as_deref().map(names::encode));
        let ticket = Ticket {
            group: group.as_deref(),
            due: Some(due).filter(|due| *due > now),
            ..Ticket::new(&id, now)
        };

        let writes = self.queue.store().txn();
        let order = &self.queue.shared.layout.order;
        txn.add_unchecked(
            writes.put(order, |put| put.value(ticket.to_string()).in_order().role(Role::InQueue)),
        )?;
        txn.count_tasks(1);
        Ok(())
    }
}

impl TableTransaction {
    /// Like [`Queue::push`]. Workers get the task only if the transaction commits.
    ///
    /// # Errors
    ///
    /// The errors of [`TableTransaction::push_task`].
    #[doc(alias = "enqueue")]
    pub fn push<T: PartialEq>(&mut self, queue: &Queue<T>, task: &T) -> Result<(), Error> {
        self.push_task(queue.task(task)).map(drop)
    }

    /// Like [`TaskBuilder::push`]. Workers get the task only if the transaction commits. An id that this transaction has
    /// finished is free again.
    ///
    /// # Errors
    ///
    /// The errors of [`TableTransaction::insert`] and [`TaskBuilder::push`]. Only a transaction that pushes more tasks than it
    /// finishes has to leave space for results.
    #[expect(clippy::needless_pass_by_value, reason = "a builder is used once")]
    pub fn push_task<T: PartialEq>(&mut self, task: TaskBuilder<'_, T>) -> Result<String, Error> {
        let Queue { tasks, .. } = task.queue;
        let now = tasks.store().now();
        let id = task.checked_id(now)?;
        if self.read(tasks.store(), &tasks.key(&id)?)?.is_none() {
            self.all_or_nothing(|txn| {
                txn.insert(tasks, &id, task.task)?;
                task.add_ticket(txn, &id, now)
            })?;
        }
        Ok(id)
    }
}

impl<T> fmt::Debug for TaskBuilder<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, id, group, start, .. } = self;
        let mut fields = f.debug_struct("TaskBuilder");
        fields.field("queue", queue).field("id", id).field("group", group).field("start", start);
        fields.finish_non_exhaustive()
    }
}
