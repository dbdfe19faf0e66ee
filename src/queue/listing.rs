//! What a queue holds: its [`Counts`] and its [`Tasks`]. The library, the CLI, the web page and the metrics all read them here.

use std::fmt;
use std::time::Duration;

use foldhash::HashSet;

use super::Queue;
use super::layout::{QueueView, StoredTask};
use crate::base::model::ids::Timestamp;
use crate::base::node::Node;
use crate::base::node::ticket::Status;
use crate::error::Error;
use crate::typed::convert::names;

/// The number of tasks in each [`TaskState`], from [`Queue::counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Tasks that wait for a worker, or for an earlier task of their group.
    pub ready: usize,
    /// Tasks whose time has not come.
    pub delayed: usize,
    /// Tasks that a worker holds.
    pub running: usize,
    /// Tasks that are set aside.
    pub failed: usize,
    /// How long the oldest ready task has been ready, apart from those that wait for their group. It keeps growing if the
    /// workers do not keep up.
    pub oldest_ready_age: Option<Duration>,
}

/// What a task is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// It waits for a worker, or for an earlier task of its group.
    Ready,
    /// It waits for its time, after a delayed push, a retry or a lost claim.
    Delayed {
        /// When it becomes ready.
        until: Timestamp,
    },
    /// A worker holds it.
    Running {
        /// The worker's process, as `HOST:PID`, or as `NAME@HOST:PID` if its store has [a name](crate::Store::name).
        worker: String,
    },
    /// It is set aside until somebody retries or cancels it.
    Failed {
        /// What its worker has passed to [`fail`](crate::TableTransaction::fail), or that its attempts are used up.
        reason: String,
    },
}

/// A task in a queue, from [`Queue::tasks`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Task<T> {
    /// The id that [`Queue::cancel`] and [`Queue::retry`] take.
    pub id: String,
    /// Its [group](super::TaskBuilder::group).
    pub group: Option<String>,
    /// What it is doing.
    pub state: TaskState,
    /// See [`Claim::attempts`](super::Claim::attempts).
    pub attempts: u32,
    /// When it was pushed.
    pub pushed: Timestamp,
    /// What was pushed.
    pub value: T,
}

/// The tasks of a queue at one moment, from [`Queue::tasks`].
pub struct Tasks<T> {
    queue: Queue<T>,
    listing: Listing,
    /// The first ticket that has not been returned.
    next: u64,
}

/// A queue at one moment, whatever the type of its tasks.
pub(crate) struct Listing {
    view: QueueView,
    now: Timestamp,
}

impl<T> Queue<T> {
    /// Counts the tasks in each state. It reads local memory, and takes time in proportion to the number of tasks.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get`](crate::Store::get) for a member that has no data yet.
    #[doc(alias = "stats", alias = "metrics")]
    pub fn counts(&self) -> Result<Counts, Error> {
        Ok(self.listing()?.counts())
    }

    /// Iterates over the tasks in the order of their pushes, from local memory. A task that cannot be read as `T` yields
    /// [`Error::Unreadable`], and the iteration goes on.
    ///
    /// # Errors
    ///
    /// The errors of [`Queue::counts`].
    #[doc(alias = "list", alias = "iter", alias = "peek")]
    pub fn tasks(&self) -> Result<Tasks<T>, Error> {
        Ok(Tasks { queue: self.clone(), listing: self.listing()?, next: 0 })
    }

    fn listing(&self) -> Result<Listing, Error> {
        let store = self.store();
        store.engine().check_has_data()?;
        Ok(Listing::of(store.view().root().descendant(&self.shared.layout.dir), store.now()))
    }
}

impl Listing {
    /// Reads the queue whose directory is `dir`.
    pub(crate) fn of(dir: Option<&Node>, now: Timestamp) -> Self {
        Self { view: QueueView::of(dir), now }
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        let mut groups = HashSet::default();
        for StoredTask { ticket, holder, .. } in self.view.tasks_from(0) {
            let has_failed = matches!(ticket.status, Status::Failed(_));
            let is_blocked = !has_failed && ticket.group.is_some_and(|group| !groups.insert(group));
            match ticket.status {
                _ if holder.is_some() => counts.running += 1,
                Status::Failed(_) => counts.failed += 1,
                _ if ticket.is_delayed(self.now) => counts.delayed += 1,
                _ if is_blocked => counts.ready += 1,
                Status::Waiting | Status::Claimed { .. } => {
                    counts.ready += 1;
                    counts.oldest_ready_age =
                        counts.oldest_ready_age.max(Some(self.now.since(ticket.ready_at())));
                }
            }
        }
        counts
    }

    /// Iterates over the tasks from the position `first` on, each with its position. A value is the task's entry, which is
    /// `None` if another writer has removed it.
    #[cfg(feature = "http")]
    pub(crate) fn tasks_from(&self, first: u64) -> impl Iterator<Item = (u64, Task<Option<&Node>>)> {
        self.view
            .tasks_from(first)
            .map(|task| (task.number(), self.describe(&task, self.view.entry(task.ticket.id))))
    }

    fn describe<V>(&self, task: &StoredTask<'_>, value: V) -> Task<V> {
        let ticket = &task.ticket;
        let state = match (task.worker_name(), ticket.status) {
            (Some(worker), _) => TaskState::Running { worker },
            (None, Status::Failed(reason)) => TaskState::Failed { reason: reason.to_owned() },
            _ if ticket.is_delayed(self.now) => TaskState::Delayed { until: ticket.ready_at() },
            (None, Status::Waiting | Status::Claimed { .. }) => TaskState::Ready,
        };
        let id = names::decode(ticket.id).into_owned();
        let group = ticket.group.map(|group| names::decode(group).into_owned());
        Task { id, group, state, attempts: ticket.attempts, pushed: ticket.pushed, value }
    }
}

impl<T> Iterator for Tasks<T> {
    type Item = Result<Task<T>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let view = &self.listing.view;
        let task = view.tasks_from(self.next).next()?;
        self.next = task.number().checked_add(1)?;
        Some(self.queue.decode(view, &task).map(|value| self.listing.describe(&task, value)))
    }
}

impl<T> fmt::Debug for Tasks<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").field("queue", &self.queue).finish_non_exhaustive()
    }
}
