//! How a call of [`Queue::claim`] or [`Queue::try_claim`] gets its task.
//!
//! ```text
//!   reserve a task ─► decode it ─► write the claim ─► Claim
//!         ▲               │ unreadable      │ another store was faster
//!         └───────────────┴─────────────────┘
//! ```

use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use super::Queue;
use super::claim::Claim;
use super::dispatcher::{Dispatcher, Reserved};
use super::layout::{QueueView, SentClaim, Step, StoredTask};
use super::matcher::Call;
use super::shared_contenders::ContenderChoice;
use crate::base::node::ticket::Ticket;
use crate::engine::SubmitMode;
use crate::error::{Error, ErrorKind};
use crate::locks::{Lock, Worker};
use crate::state::tree::{Command, Purpose, Transaction};
use crate::store::{Store, Waiter};

/// The pause before a worker tries again to reach its cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A call yields after it has passed over this many tasks, so that a timeout and other futures get their turn.
const SKIPS_PER_POLL: u32 = 64;

impl<T: Send + 'static> Queue<T> {
    /// Waits for the task that has been ready longest. A new task wakes the call of this store that has waited longest. The
    /// call keeps waiting during an outage of the cluster. Dropping it loses no task, and uses no attempt.
    ///
    /// Tasks that cannot be read as `T` are left to other workers, and [`Status::warnings`](crate::Status::warnings)
    /// names them.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidLock`] if the TTL of claims is too short.
    /// - The errors of [`Store::set`](crate::Store::set) that waiting would not cure, such as those of a closed store or a
    ///   full disk. A store that has reached `tree_bytes` still has [a reserve](crate::manual::guides::queues#limits) for claims.
    #[doc(alias = "pop", alias = "dequeue", alias = "recv", alias = "take")]
    pub fn claim(&self) -> Waiter<Claim<T>> {
        let queue = self.clone();
        Waiter::new(async move {
            let mut search = Search::new(queue)?;
            loop {
                let reserved = search.wait_for_task().await?;
                match search.try_task(reserved).await {
                    Ok(Some(claim)) => return Ok(claim),
                    Ok(None) => {}
                    Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::LeaseLost) => {
                        search.queue.store().engine().timers().sleep(RETRY_INTERVAL).await?;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// Like [`Queue::claim`], but returns `None` instead of waiting. It sees every task that was pushed before the call.
    ///
    /// For priorities, use a queue for each, and try them in order.
    ///
    /// # Errors
    ///
    /// The errors of [`Queue::claim`] and [`Store::latest`](crate::Store::latest), also during an outage.
    pub fn try_claim(&self) -> Waiter<Option<Claim<T>>> {
        let queue = self.clone();
        Waiter::new(async move {
            let mut search = Search::new(queue)?;
            let mut has_caught_up = false;
            loop {
                search.dispatcher.returns.settled().await;
                if let Poll::Ready(reserved) =
                    search.dispatcher.reserve(search.call, search.queue.claim_ttl, None)
                {
                    if let Some(claim) = search.try_task(reserved?).await? {
                        return Ok(Some(claim));
                    }
                } else if has_caught_up {
                    return Ok(None);
                } else {
                    search.queue.store().latest().await?;
                    has_caught_up = true;
                }
            }
        })
    }
}

/// What a call carries from one task to the next.
struct Search<T> {
    queue: Queue<T>,
    dispatcher: Arc<Dispatcher>,
    call: Call,
    is_sleeping: bool,
    has_lost_a_race: bool,
    skips: u32,
}

/// What a call does with the task that it has reserved.
enum Plan<T> {
    Claim { value: T, contender: ClaimContender, write: Transaction, sent: SentClaim },
    SetAside(Transaction),
    Refuse(Error),
}

/// The contender that will keep a claim alive.
pub(super) enum ClaimContender {
    New(Worker),
    /// The number `claim` tells the claims of this contender apart.
    Shared {
        lock: Arc<Lock>,
        claim: u64,
    },
}

impl ClaimContender {
    /// Returns `ticket` as the claim stores it.
    pub(super) fn claim<'a>(&self, ticket: Ticket<'a>) -> Ticket<'a> {
        match self {
            Self::New(worker) => ticket.claimed(worker.id(), None),
            Self::Shared { lock, claim } => ticket.claimed(u128::from(*claim), Some(lock.token())),
        }
    }

    /// Writes `claim`, together with the creation or the check of this contender.
    pub(super) async fn write(&self, store: &Store, mut claim: Transaction) -> Result<Arc<Lock>, Error> {
        match self {
            Self::New(worker) => worker.join(claim).await.map(Arc::new),
            Self::Shared { lock, .. } => {
                claim.checks.push(lock.condition());
                submit(store, claim).await.map(|()| Arc::clone(lock))
            }
        }
    }
}

async fn submit(store: &Store, write: Transaction) -> Result<(), Error> {
    let engine = store.engine();
    engine.submit_with(Command::Transaction(write), engine.deadline(), SubmitMode::Awaited).await
}

impl<T> Search<T> {
    fn new(queue: Queue<T>) -> Result<Self, Error> {
        Worker::check_ttl(queue.store(), &queue.shared.layout.workers, queue.claim_ttl)?;
        let dispatcher = Arc::clone(queue.shared.dispatcher()?);
        if !queue.shared.is_of_worker.swap(true, Ordering::Relaxed) {
            dispatcher.note_handle();
        }
        let call = dispatcher.new_call(queue.shared.decoder)?;
        Ok(Self { queue, dispatcher, call, is_sleeping: false, has_lost_a_race: false, skips: 0 })
    }

    async fn wait_for_task(&mut self) -> Result<Reserved, Error> {
        loop {
            self.dispatcher.returns.settled().await;
            let mut has_slept = false;
            let reserved = poll_fn(|context| match mem::replace(&mut has_slept, true) {
                true => Poll::Ready(None),
                false => {
                    self.dispatcher.reserve(self.call, self.queue.claim_ttl, Some(context.waker())).map(Some)
                }
            });
            self.is_sleeping = true;
            if let Some(reserved) = reserved.await {
                self.is_sleeping = false;
                return reserved;
            }
        }
    }

    /// Keeps the tickets out of the future of [`Search::try_task`], which is allocated for each call.
    fn plan(&self, reserved: &Reserved) -> Result<Plan<T>, Error> {
        let Self { queue, dispatcher, .. } = self;
        let (view, layout) = (&reserved.queue, &dispatcher.layout);
        let task = view.task(reserved.ticket_number()).expect("a task in the line has a ticket");

        let ticket = match task.step(reserved.now, queue.attempts_max) {
            Step::Claim(ticket) => ticket,
            Step::SetAside(ticket) => {
                return layout.rewrite(&task, ticket, Purpose::Claim).map(Plan::SetAside);
            }
        };
        let value = match queue.decode_safely(view, &task) {
            Ok(value) => value,
            Err(error) => return Ok(Plan::Refuse(error)),
        };
        let contender = match &reserved.contender {
            ContenderChoice::Shared(lock) => {
                ClaimContender::Shared { lock: Arc::clone(lock), claim: dispatcher.next_number() }
            }
            ContenderChoice::Own | ContenderChoice::NewShared => ClaimContender::New(Worker::new(
                queue.store(),
                &layout.workers,
                queue.claim_ttl,
                &dispatcher.worker_name,
            )?),
        };
        let (write, sent) = layout.claim(view, &task, contender.claim(ticket))?;
        Ok(Plan::Claim { value, contender, write, sent })
    }

    /// Returns `None` if the call has to look for another task.
    async fn try_task(&mut self, reserved: Reserved) -> Result<Option<Claim<T>>, Error> {
        // Its renewals are overdue. If it expired with the claim on its way, the task would lose an attempt.
        if let ContenderChoice::Shared(lock) = &reserved.contender
            && lock.remaining_if_stored() < self.queue.claim_ttl / 2
        {
            let lock = Arc::clone(lock);
            reserved.retire(&lock);
            return Ok(None);
        }

        let (value, contender, write, sent) = match self.plan(&reserved)? {
            Plan::Claim { value, contender, write, sent } => (value, contender, write, sent),
            Plan::SetAside(write) => {
                return match submit(self.queue.store(), write).await {
                    Ok(()) | Err(Error::CompareFailed { .. }) => Ok(None),
                    Err(error) => Err(error),
                };
            }
            Plan::Refuse(error) => {
                reserved.refuse(&error);
                self.yield_now_and_then().await;
                return Ok(None);
            }
        };

        // If the call is dropped, the claim must be taken back before the contender goes, or it would count as lost. So this
        // variable comes after `contender`, and is dropped before it.
        let mut reserved = reserved;
        if !reserved.note_sent(sent) {
            self.call.stalls += 1;
            return Ok(None);
        }

        let result = contender.write(self.queue.store(), write).await;
        if let ClaimContender::Shared { lock, .. } = &contender
            && (matches!(&result, Err(Error::CompareFailed { key, .. }) if key == lock.key())
                || lock.remaining_if_stored().is_zero())
        {
            reserved.retire(lock);
            return Ok(None);
        }

        match result {
            Ok(lock) => {
                let is_shared = reserved.contender.is_shared();
                let claim =
                    reserved.receive(&lock).map(|file| Claim::new(&self.queue, value, file, lock, is_shared));
                self.call.stalls += u32::from(claim.is_none());
                Ok(claim)
            }
            Err(Error::CompareFailed { .. }) => {
                reserved.lose(mem::replace(&mut self.has_lost_a_race, true));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn yield_now_and_then(&mut self) {
        self.skips += 1;
        poll_fn(|context| {
            if self.skips < SKIPS_PER_POLL {
                return Poll::Ready(());
            }
            self.skips = 0;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

impl<T> Drop for Search<T> {
    fn drop(&mut self) {
        if self.is_sleeping {
            self.dispatcher.leave(self.call);
        }
    }
}

impl<T> Queue<T> {
    /// No attempt counts a task that is not claimed yet, so a panic would end one worker after the other.
    fn decode_safely(&self, queue: &QueueView, task: &StoredTask<'_>) -> Result<T, Error> {
        catch_unwind(AssertUnwindSafe(|| self.decode(queue, task))).unwrap_or_else(|_| {
            let key = queue.entry(task.ticket.id).unwrap_or(task.file).key().clone();
            Err(Error::Unreadable { key, reason: "its decoder has panicked".to_owned() })
        })
    }
}
