//! [`Operator`]: cancels and retries tasks by their ids, for the library and for the server.

use std::sync::Arc;

use super::Queue;
use super::dispatcher::Dispatcher;
use super::layout::QueueView;
use super::line::Line;
use crate::base::model::edit::Attribution;
use crate::engine::Retries;
use crate::error::Error;
use crate::state::tree::{AttributedTransaction, Check, Command, Purpose, Transaction};
use crate::store::{Store, Waiter, current_run};
use crate::typed::convert::names;

/// Changes the tasks of one queue, whatever their type.
pub(crate) struct Operator {
    store: Store,
    dispatcher: Arc<Dispatcher>,
    attribution: Attribution,
    conditions: Vec<Check>,
    /// A program's writes count as work, so that they push no other edit out of the history.
    purpose: Purpose,
}

impl<T> Queue<T> {
    /// Removes the task with this `id`, whatever its state. If it is running, its claim [is lost](super::Claim::lost).
    /// Returns false if the id is not in the queue.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::latest`] and [`Store::delete`].
    #[doc(alias = "remove", alias = "delete")]
    pub fn cancel(&self, id: impl AsRef<str>) -> Waiter<bool> {
        let (operator, id) = (self.operator(), id.as_ref().to_owned());
        Waiter::new(async move { operator?.cancel(&id).await })
    }

    /// Makes the failed or delayed task with this `id` ready now, with no attempts. In its group, it has its former place.
    /// Returns false, and changes nothing, if the queue has no such task.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::latest`] and [`Store::set`].
    #[doc(alias = "requeue", alias = "redrive")]
    pub fn retry(&self, id: impl AsRef<str>) -> Waiter<bool> {
        let (operator, id) = (self.operator(), id.as_ref().to_owned());
        Waiter::new(async move { operator?.retry(&id).await })
    }

    fn operator(&self) -> Result<Operator, Error> {
        current_run::refuse_write(self.store())?;
        let dispatcher = Arc::clone(self.shared.dispatcher()?);
        Ok(Operator {
            store: self.store().clone(),
            dispatcher,
            attribution: Attribution::default(),
            conditions: Vec::new(),
            purpose: Purpose::Entries,
        })
    }
}

impl Operator {
    /// The history shows the writes with this `attribution`. They fail with [`Error::CompareFailed`] unless the `conditions` hold.
    #[cfg(feature = "http")]
    pub(crate) fn new(
        store: &Store,
        dir: crate::base::model::key::Key,
        attribution: Attribution,
        conditions: Vec<Check>,
    ) -> Result<Self, Error> {
        let dispatcher = Dispatcher::of(store, &super::layout::Layout::new(dir)?)?;
        Ok(Self { store: store.clone(), dispatcher, attribution, conditions, purpose: Purpose::Edit })
    }

    /// Whether the queue has a task with this `id`, according to local memory.
    #[cfg(feature = "http")]
    pub(crate) fn contains(&self, id: &str) -> Result<bool, Error> {
        self.dispatcher.read(|line, queue| line.find(queue, &names::encode(id)).is_some())
    }

    /// See [`Queue::cancel`].
    pub(crate) async fn cancel(&self, id: &str) -> Result<bool, Error> {
        let id = names::encode(id);
        self.write(|line, queue| self.dispatcher.layout.cancel(queue, &id, line.find(queue, &id).as_ref()))
            .await
    }

    /// See [`Queue::retry`].
    pub(crate) async fn retry(&self, id: &str) -> Result<bool, Error> {
        let id = names::encode(id);
        self.write(|line, queue| {
            line.find(queue, &id)
                .map_or(Ok(None), |task| self.dispatcher.layout.retry(&task, self.store.now()))
        })
        .await
    }

    /// Retries the tasks that have failed before the call, and returns their number. It is not atomic, but safe to repeat.
    #[cfg(feature = "http")]
    pub(crate) async fn retry_failed(&self) -> Result<usize, Error> {
        use crate::base::node::ticket::Status;

        /// So many tasks share a write. Their keys and tickets stay far below the default of `transaction_bytes`.
        const TASKS_PER_WRITE: usize = 100;

        let has_failed =
            |task: &super::layout::StoredTask<'_>| matches!(task.ticket.status, Status::Failed(_));
        let layout = &self.dispatcher.layout;
        let queue = layout.view(self.store.latest().await?.root());
        let failed = Vec::from_iter(queue.tasks_from(0).filter(has_failed).map(|task| task.number()));
        drop(queue);

        let mut total = 0;
        for numbers in failed.chunks(TASKS_PER_WRITE) {
            let mut count = 0;
            self.write(|_, queue| {
                let mut all = Transaction::default();
                count = 0;
                for task in numbers.iter().filter_map(|number| queue.task(*number)).filter(has_failed) {
                    let write = layout.retry(&task, self.store.now())?.expect("a failed task can be retried");
                    all.checks.extend(write.checks);
                    all.operations.extend(write.operations);
                    count += 1;
                }
                Ok((count > 0).then_some(all))
            })
            .await?;
            total += count;
        }
        Ok(total)
    }

    /// Commits what `plan` returns for the latest version of the queue. Returns false if it has nothing to write.
    async fn write(
        &self,
        mut plan: impl FnMut(&Line, &QueueView) -> Result<Option<Transaction>, Error>,
    ) -> Result<bool, Error> {
        self.dispatcher.returns.settled().await;
        self.store.latest().await?;
        let mut retries = Retries::default();
        loop {
            let Some(transaction) = self.dispatcher.read(&mut plan)?? else { return Ok(false) };
            let write = AttributedTransaction {
                transaction: Transaction { purpose: self.purpose, ..transaction },
                advance_to: None,
                attribution: self.attribution.clone(),
            };
            match self.store.engine().submit(Command::from(write).only_if(self.conditions.clone())).await {
                Err(Error::CompareFailed { key, .. })
                    if self.conditions.iter().all(|check| check.key != key) =>
                {
                    retries.after_conflict()?
                }
                result => return result.map(|()| true),
            }
        }
    }
}
