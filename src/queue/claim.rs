//! [`Claim`], and the ways in which it ends.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Queue, SharedQueue, layout};
use crate::base::node::Node;
use crate::base::node::ticket::Ticket;
use crate::error::{Error, Loss};
use crate::locks::Lock;
use crate::state::tree::{Command, Role, Transaction};
use crate::store::Waiter;
use crate::typed::convert::content::below;
use crate::typed::convert::names;
use crate::typed::table::TableTransaction;

/// A longer reason is cut, because refusing it would keep the task from failing.
const REASON_BYTES_MAX: usize = 1_000;

/// A task that this worker holds, from [`Queue::claim`]. End it with [`finish`](TableTransaction::finish),
/// [`retry`](TableTransaction::retry) or [`fail`](TableTransaction::fail) in a transaction, or [release](Claim::release) it.
///
/// If the claim is dropped or lost, the task returns to its place at once. From the second time on, it pauses first: for 0.1 s,
/// and then twice as long each time, up to a minute.
#[must_use = "dropping it returns the task to the queue"]
pub struct Claim<T> {
    task: T,
    id: String,
    group: Option<String>,
    held: HeldTicket,
}

/// The ticket of a claim. Dropping it returns the task, before its contender goes.
struct HeldTicket {
    /// The file that the claim has written.
    file: Node,
    lock: Lock,
    shared_contender: Option<Arc<Lock>>,
    attempts_max: Option<u32>,
    ending: Ending,
    /// It is dropped last, because the last handle can remove only a directory whose contenders are released.
    queue: Arc<SharedQueue>,
}

/// What a dropped [`HeldTicket`] has to write.
#[derive(Clone, Copy)]
enum Ending {
    Lost,
    Released,
}

impl<T> Claim<T> {
    /// `is_shared` tells whether `contender` may keep other claims alive.
    pub(super) fn new(queue: &Queue<T>, task: T, file: Node, contender: Arc<Lock>, is_shared: bool) -> Self {
        let Ticket { id, group, token, .. } = Ticket::of(&file);
        let id = names::decode(id).into_owned();
        let group = group.map(|group| names::decode(group).into_owned());
        let held = HeldTicket {
            lock: contender.for_claim(file.clone(), token),
            file,
            shared_contender: is_shared.then_some(contender),
            attempts_max: queue.attempts_max,
            ending: Ending::Lost,
            queue: Arc::clone(&queue.shared),
        };
        Self { task, id, group, held }
    }

    /// The task.
    #[must_use]
    #[doc(alias = "value", alias = "payload")]
    pub fn task(&self) -> &T {
        &self.task
    }

    /// The id of the task. It stays the same in each attempt, so it suits as an idempotency key.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The [group](super::TaskBuilder::group) of the task.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.group.as_deref()
    }

    /// How many claims of this task workers have received and not released, including this one.
    #[must_use]
    #[doc(alias = "tries", alias = "retries", alias = "deliveries")]
    pub fn attempts(&self) -> u32 {
        self.held.ticket().attempts
    }

    /// Waits until the claim can no longer be finished: it has expired or ended, or the task was cancelled, reverted or removed.
    #[doc(alias = "cancelled")]
    pub fn lost(&self) -> Waiter<Loss> {
        self.lock().lost()
    }

    /// The lock that stands for this claim. Its [token](Lock::token) can fence other resources, because it is greater than
    /// that of each earlier claim of the task.
    #[must_use = "the claim is held whether or not its lock is used"]
    pub fn lock(&self) -> &Lock {
        &self.held.lock
    }

    /// Returns the task to its place, without using an attempt and without a pause. Call it when the process shuts down.
    /// Dropping the waiter releases the task without waiting. If the claim has ended, nothing changes.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::set`](crate::Store::set). The claim may then count as lost.
    #[doc(alias = "nack", alias = "requeue")]
    pub fn release(mut self) -> Waiter<()> {
        self.held.ending = Ending::Released;
        let held = self.held;
        Waiter::new(async move {
            if let Some(write) = held.last_write() {
                held.queue.dispatcher()?.end_claim(&held.file, None);
                match held.queue.store.engine().submit(Command::Transaction(write)).await {
                    Ok(()) | Err(Error::CompareFailed { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            drop(held);
            Ok(())
        })
    }
}

impl HeldTicket {
    fn ticket(&self) -> Ticket<'_> {
        Ticket::of(&self.file)
    }

    fn is_stored_as(&self, file: Option<&Node>) -> bool {
        file.is_some_and(|file| file.is_same_version(&self.file))
    }

    /// Returns the write that returns the task, or `None` if the claim has ended in another way.
    fn last_write(&self) -> Option<Transaction> {
        let store = &self.queue.store;
        store.engine().check_process().ok()?;
        if !self.is_stored_as(store.view().root().descendant(self.file.key())) {
            return None;
        }
        let next = match self.ending {
            Ending::Lost => self.ticket().lost(store.now()).limited_to(self.attempts_max),
            Ending::Released => self.ticket().released(),
        };
        Some(layout::end_claim(self.file.key(), self.file.value(), next))
    }
}

impl Drop for HeldTicket {
    fn drop(&mut self) {
        if let Some(dispatcher) = self.queue.dispatcher.get() {
            dispatcher.end_claim(&self.file, self.last_write());
        }
    }
}

impl TableTransaction {
    /// Removes the task of `claim` from its queue, if the claim is still held when the transaction is applied.
    ///
    /// # Errors
    ///
    /// [`Error::LeaseLost`] if the claim is lost or has ended before. Another worker may then have the task.
    #[doc(alias = "ack", alias = "complete", alias = "done")]
    pub fn finish<T>(&mut self, claim: &Claim<T>) -> Result<(), Error> {
        let HeldTicket { queue, file, .. } = &claim.held;
        self.end_claim(claim, |txn| {
            txn.delete(file.key())?;
            txn.take(&queue.store, &below(&queue.layout.tasks, claim.held.ticket().id)?).map(drop)
        })?;
        self.count_tasks(-1);
        Ok(())
    }

    /// Ends `claim`, and lets its task run again after `delay`. Other tasks pass it meanwhile, except those of its group. If
    /// this was [its last attempt](Queue::with_max_attempts), the task fails instead.
    ///
    /// # Errors
    ///
    /// The same as for [`TableTransaction::finish`].
    #[doc(alias = "snooze", alias = "backoff")]
    pub fn retry<T>(&mut self, claim: &Claim<T>, delay: Duration) -> Result<(), Error> {
        let held = &claim.held;
        let due = held.queue.store.now().after(delay);
        self.end_claim_with(claim, held.ticket().delayed_until(due).limited_to(held.attempts_max))
    }

    /// Ends `claim`, and sets its task aside until somebody [retries](Queue::retry) or [cancels](Queue::cancel) it. The next
    /// task of its group can run. Operators see the first 1,000 bytes of `reason`, so put no secret there.
    ///
    /// # Errors
    ///
    /// The same as for [`TableTransaction::finish`].
    #[doc(alias = "dead_letter", alias = "discard", alias = "reject")]
    pub fn fail<T>(&mut self, claim: &Claim<T>, reason: impl fmt::Display) -> Result<(), Error> {
        let reason = reason.to_string();
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        self.end_claim_with(claim, claim.held.ticket().failed(reason))
    }

    fn end_claim_with<T>(&mut self, claim: &Claim<T>, next: Ticket<'_>) -> Result<(), Error> {
        self.end_claim(claim, |txn| txn.put_file(claim.held.file.key(), next.text(), Role::InQueue))
    }

    /// Adds `writes` and the deletion of the claim's own contender, on the condition that the claim is held.
    fn end_claim<T>(
        &mut self,
        Claim { held, .. }: &Claim<T>,
        writes: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let lock = &held.lock;
        let stored = self.read(&held.queue.store, held.file.key())?;
        self.check_contender(lock)?;
        if !held.is_stored_as(stored.as_ref()) {
            let loss = Loss::Deleted { key: held.file.key().clone(), index: self.view().index() };
            return Err(self.lost_in_view(lock, loss));
        }
        self.all_or_nothing(|txn| {
            writes(txn)?;
            if held.shared_contender.is_some() { Ok(()) } else { txn.delete_unchecked(lock.key()) }
        })
    }
}

impl<T> fmt::Debug for Claim<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("id", &self.id)
            .field("attempts", &self.attempts())
            .finish_non_exhaustive()
    }
}
