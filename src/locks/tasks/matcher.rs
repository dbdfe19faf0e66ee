//! [`Matcher`]: decides which waiting worker tries which task. This module uses no thread, clock or store.
//!
//! The n-th free task goes to the n-th waiting worker. Neither a push, nor a new worker, nor a claim changes the other
//! pairs. So the stores of a cluster agree without talking to each other, and all pairs can share one fsync. A pair only
//! avoids conflicts: the conditions of the write decide who gets a task.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::{FreeTask, QueueView};
use crate::base::model::ids::Index;
use crate::base::node::Node;

/// What one store has learnt about a queue beyond its keys.
#[derive(Default)]
pub(super) struct Matcher {
    /// The tickets whose entries this store cannot decode, each with that entry. Another version may be able to.
    unreadable: BTreeMap<String, Option<Node>>,
    /// The workers of this store that hold a claim. They wait for no task, even if another writer has removed that claim.
    holders: BTreeSet<Index>,
    /// The workers that had a task at the last tick.
    paired_at_tick: BTreeSet<Index>,
    /// The workers that have left their task for a whole tick, because they are dead, frozen or no longer polled.
    stalled: BTreeSet<Index>,
    /// Whether the last tick has found such a worker.
    has_just_stalled: bool,
}

impl Matcher {
    /// Iterates over the tokens of the waiting workers that have a task, each with the ticket of that task.
    pub(super) fn pairs<'a>(&self, queue: &QueueView<'a>) -> impl Iterator<Item = (Index, &'a Node)> {
        let claims = Vec::from_iter(queue.claims());
        let mut claimants = Vec::from_iter(claims.iter().map(|(_, record)| record.token));
        claimants.extend(&self.holders);
        claimants.sort_unstable();
        let waiting = queue
            .workers()
            .filter(move |token| claimants.binary_search(token).is_err() && !self.stalled.contains(token));
        waiting.zip(self.free_tickets(queue, claims.into_iter().map(|(name, record)| (name, record.token))))
    }

    fn free_tickets<'a>(
        &self,
        queue: &QueueView<'a>,
        claims: impl Iterator<Item = (&'a str, Index)>,
    ) -> impl Iterator<Item = &'a Node> {
        let claims = Vec::from_iter(claims);
        let newest = claims.iter().map(|(_, token)| *token).max().unwrap_or_default();
        let alive = Vec::from_iter(queue.workers().take_while(|token| *token <= newest));

        // Claims and tickets are in the same order, so one pass over both is enough.
        let mut held =
            claims.into_iter().filter(move |(_, token)| alive.binary_search(token).is_ok()).peekable();
        queue.tickets().filter(move |ticket| {
            while held.next_if(|(name, _)| *name < ticket.name()).is_some() {}
            held.next_if(|(name, _)| *name == ticket.name()).is_none() && !self.is_unreadable(queue, ticket)
        })
    }

    fn is_unreadable(&self, queue: &QueueView<'_>, ticket: &Node) -> bool {
        self.unreadable.get(ticket.name()).is_some_and(|entry| entry.as_ref() == queue.entry(ticket))
    }

    /// Returns the task that the worker with `token`, which is evidently not stalled, should try.
    pub(super) fn task_for(&mut self, queue: &QueueView<'_>, token: Index) -> Option<FreeTask> {
        self.stalled.remove(&token);
        self.paired_at_tick.remove(&token);
        let (worker, ticket) = self.pairs(queue).find(|(worker, _)| *worker >= token)?;
        (worker == token).then(|| queue.free_task(ticket))
    }

    /// Gives the worker with `token` no task, until [`Matcher::forget_holder`].
    pub(super) fn note_holder(&mut self, token: Index) {
        self.holders.insert(token);
    }

    pub(super) fn forget_holder(&mut self, token: Index) {
        self.holders.remove(&token);
    }

    /// Skips `task` until its entry changes.
    pub(super) fn note_unreadable(&mut self, task: &FreeTask) {
        self.unreadable.insert(task.ticket.name().to_owned(), task.entry.clone());
    }

    /// Forgets the unreadable tasks that are gone or have changed. Returns how many are left.
    pub(super) fn count_unreadable(&mut self, queue: &QueueView<'_>) -> usize {
        self.unreadable.retain(|name, entry| {
            queue.ticket(name).is_some_and(|ticket| entry.as_ref() == queue.entry(ticket))
        });
        self.unreadable.len()
    }

    /// The workers that are passed over until they call [`Matcher::task_for`].
    pub(super) fn stalled(&self) -> &BTreeSet<Index> {
        &self.stalled
    }

    /// Passes over the workers that have not claimed their task since the last tick. If their successors stall too, a whole
    /// process has probably died. All workers are then passed over, instead of one for each tick.
    pub(super) fn tick(&mut self, queue: &QueueView<'_>) {
        let paired = |matcher: &Self| BTreeSet::from_iter(matcher.pairs(queue).map(|(worker, _)| worker));
        let late = &paired(self) & &self.paired_at_tick;
        let suspects_all = self.has_just_stalled && !late.is_empty();
        self.has_just_stalled = !late.is_empty();
        let is_stalled = |token: &Index| suspects_all || late.contains(token) || self.stalled.contains(token);
        self.stalled = queue.workers().filter(is_stalled).collect();
        self.paired_at_tick = paired(self);
    }
}
