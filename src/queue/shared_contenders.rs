//! [`SharedContenders`]: lets the claims of a busy store share a contender. This module uses no thread, clock or store.
//!
//! A contender of its own costs a claim a lease, and two more changes of the tree. So a claim that is sent among several others
//! creates a *shared* contender. Later claims only name it in their tickets, and it is deleted when the last of them is dropped.
//!
//! Such a contender outlives a claim whose return was not written, for example during an outage. It also makes a ticket look
//! claimed that a revert has brought back. These tickets are *orphans*, and [`SharedContenders::sweep`] returns their tasks.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::layout::{self, QueueView, StoredTask};
use super::matcher::Matcher;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::locks::Lock;
use crate::state::tree::Transaction;

/// Deleting a shared contender takes a write of its own. With fewer claims in flight than this, that would cost more than it saves.
const CLAIMS_IN_FLIGHT_TO_SHARE: usize = 4;

/// The contender that a new claim gets.
pub(super) enum ContenderChoice {
    /// The claim creates one, and its finish deletes it.
    Own,
    /// The claim creates one that later claims may use.
    NewShared,
    Shared(Arc<Lock>),
}

impl ContenderChoice {
    pub(super) fn is_shared(&self) -> bool {
        !matches!(self, Self::Own)
    }
}

#[derive(Default)]
pub(super) struct SharedContenders {
    /// Oldest first.
    all: Vec<SharedContender>,
    /// The ticket of the last claim that was chosen to create one. A burst of claims needs only one.
    creator: Option<u64>,
    /// The indexes of the tickets that workers hold under these contenders.
    held: BTreeSet<Index>,
    /// The indexes of the tickets that the last sweep has found without a worker.
    unheld: BTreeSet<Index>,
    needs_sweep: bool,
}

struct SharedContender {
    index: Index,
    ttl: Duration,
    lock: Weak<Lock>,
    takes_claims: bool,
}

impl SharedContenders {
    /// Chooses the contender for a claim with this `ttl`, for which `matcher` has reserved the ticket `number`. Drop the result
    /// without a lock, because that can release the contender.
    pub(super) fn choose(
        &mut self,
        matcher: &Matcher,
        queue: &QueueView,
        number: u64,
        ttl: Duration,
    ) -> ContenderChoice {
        let is_usable = |shared: &&SharedContender| {
            shared.takes_claims && shared.ttl == ttl && queue.worker(shared.index).is_some()
        };
        if let Some(lock) = self.all.iter().rev().filter(is_usable).find_map(|shared| shared.lock.upgrade()) {
            return ContenderChoice::Shared(lock);
        }
        let is_being_created =
            self.creator.is_some_and(|other| other != number && matcher.is_reserved(other));
        if is_being_created || matcher.claims_in_flight() < CLAIMS_IN_FLIGHT_TO_SHARE {
            return ContenderChoice::Own;
        }
        self.creator = Some(number);
        ContenderChoice::NewShared
    }

    pub(super) fn add(&mut self, lock: &Arc<Lock>, ttl: Duration) {
        self.forget_released();
        self.all.push(SharedContender {
            index: lock.token(),
            ttl,
            lock: Arc::downgrade(lock),
            takes_claims: true,
        });
    }

    /// Gives no further claim to a contender that is lost, or soon may be.
    pub(super) fn retire(&mut self, lock: &Lock) {
        let lost = self.all.iter_mut().filter(|shared| shared.index == lock.token());
        lost.for_each(|shared| shared.takes_claims = false);
    }

    /// Notes that a worker has received the claim that has written `ticket`.
    pub(super) fn hold(&mut self, ticket: &Node) {
        self.held.insert(ticket.modified());
    }

    pub(super) fn let_go(&mut self, ticket: &Node) {
        self.held.remove(&ticket.modified());
    }

    /// Notes that a ticket may have become an orphan.
    pub(super) fn note_change(&mut self) {
        self.needs_sweep = !self.all.is_empty();
    }

    pub(super) fn needs_sweep(&self) -> bool {
        self.needs_sweep
    }

    /// Returns the writes that return the tasks of orphans. `queue` must be the version that the line has followed last.
    ///
    /// A ticket counts as an orphan only from its second sweep on, so that a release which is about to be sent comes first.
    pub(super) fn sweep(&mut self, matcher: &Matcher, queue: &QueueView, now: Timestamp) -> Vec<Transaction> {
        self.forget_released();
        let running = self.all.iter().flat_map(|shared| matcher.line.running_under(shared.index));
        let is_held =
            |number: &u64| queue.ticket(*number).is_some_and(|file| self.held.contains(&file.modified()));
        let unheld = running.filter(|number| !is_held(number) && !matcher.is_reserved(*number));
        let unheld = Vec::from_iter(unheld.filter_map(|number| queue.task(number)));

        let end = |task: &StoredTask<'_>| {
            layout::end_claim(task.file.key(), task.file.value(), task.ticket.lost(now))
        };
        let writes =
            unheld.iter().filter(|task| self.unheld.contains(&task.file.modified())).map(end).collect();
        self.unheld = unheld.iter().map(|task| task.file.modified()).collect();
        self.needs_sweep = !unheld.is_empty();
        writes
    }

    fn forget_released(&mut self) {
        self.all.retain(|shared| shared.lock.strong_count() > 0);
    }
}
