//! [`Line`]: the tasks that can go out next, in their order. This module uses no thread, clock or store.
//!
//! The line is an index of the stored tickets. It follows them by comparing two versions of their directory, which costs little
//! more than the changes. Running, failed, blocked and reserved tasks are not in the line, and delayed ones stand at its end, so finding
//! the next task never passes over any of them.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use foldhash::HashMap;
use foldhash::fast::RandomState;

use super::layout::{QueueView, StoredTask, number_of};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::ticket::Status;
use crate::base::node::{Children, Node};

/// When a task became ready or will be, and the number of its ticket.
pub(super) type Place = (Timestamp, u64);

/// How a handle reads its tasks. Only handles with the same decoder agree on which tasks are unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decoder {
    /// Serde, for the type of this name.
    Serde(&'static str),
    /// A function that captures nothing.
    Function(TypeId),
    /// Any other closure, by a number that belongs to its handle.
    Closure(u64),
}

#[derive(Default)]
pub(super) struct Line {
    /// The version that is indexed. It lacks the entries unless they are compared, so that finished tasks are freed.
    seen: QueueView,
    slots: BTreeMap<u64, Slot>,
    /// The tasks that neither run, nor have failed, nor wait for their group.
    places: BTreeSet<Place>,
    /// The places that are taken out for now, and whether each would otherwise be among `places`.
    reserved: BTreeMap<Place, bool>,
    /// The hash of each id, with its ticket. That takes less memory than the ids.
    ids: BTreeSet<(u64, u64)>,
    hasher: RandomState,
    groups: HashMap<Arc<str>, Group>,
    /// The index of the contender of each running task, with its ticket.
    holders: BTreeSet<(Index, u64)>,
    failed: usize,
    /// The place of the newest task without a due time.
    last_push: Place,
    unreadable: HashMap<Decoder, Unreadable>,
}

struct Slot {
    time: Timestamp,
    has_due_time: bool,
    phase: Phase,
    id_hash: u64,
    group: Option<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Running { holder: Index },
    Failed,
}

#[derive(Default)]
struct Group {
    /// The tickets that have not failed.
    tickets: BTreeSet<u64>,
    running: usize,
    /// The place of the first ticket, unless a task runs.
    place: Option<Place>,
}

/// The tasks in the line that one decoder cannot read. Another version of the program may be able to.
#[derive(Default)]
struct Unreadable {
    places: BTreeSet<Place>,
    /// The last place that was refused. The search goes on behind it.
    passed: Place,
    /// The places up to `passed` that the decoder has yet to try.
    missed: BTreeSet<Place>,
}

impl Line {
    /// Catches up with `queue`.
    pub(super) fn follow(&mut self, queue: &QueueView, now: Timestamp) {
        let seen = std::mem::take(&mut self.seen);
        for (old, new) in changed(&seen.order, &queue.order) {
            if let Some(number) = new.or(old).and_then(number_of) {
                self.update(number, new.and_then(|file| queue.read(file)), now);
            }
        }

        // These tasks change although their tickets stay. A new contender always comes with a new ticket or claim record.
        let claims = changed(&seen.claims, &queue.claims);
        let mut others = Vec::from_iter(claims.filter_map(|(old, new)| number_of(new.or(old)?)));
        let workers = changed(&seen.workers, &queue.workers).filter_map(|(old, _)| number_of(old?));
        others.extend(workers.flat_map(|worker| self.running_under(Index::new(worker))));

        // An operator may have repaired an unreadable task.
        if seen.tasks.is_some() {
            let entries = changed(&seen.tasks, &queue.tasks).filter_map(|(old, new)| new.or(old));
            others.extend(entries.filter_map(|entry| Some(self.find(queue, entry.name())?.number())));
        }
        for number in others {
            self.update(number, queue.task(number), now);
        }

        self.unreadable.retain(|_, unreadable| !unreadable.places.is_empty());
        let tasks = queue.tasks.clone().filter(|_| self.has_unreadable());
        self.seen = QueueView { tasks, ..queue.clone() };
    }

    /// Iterates over the tickets of the tasks that run under the contender with this index.
    pub(super) fn running_under(&self, contender: Index) -> impl Iterator<Item = u64> {
        self.holders.range((contender, 0)..=(contender, u64::MAX)).map(|(_, number)| *number)
    }

    /// Indexes the ticket `number` anew.
    fn update(&mut self, number: u64, task: Option<StoredTask<'_>>, now: Timestamp) {
        let old = self.remove(number);
        let new = task.map(|task| self.slot(number, &task, old.as_ref(), now));

        // The hashes are scattered, so each change of `ids` misses the CPU cache.
        let [old_id, new_id] = [&old, &new].map(|slot| slot.as_ref().map(|slot| (slot.id_hash, number)));
        if old_id != new_id {
            if let Some(id) = old_id {
                self.ids.remove(&id);
            }
            self.ids.extend(new_id);
        }

        let groups = [old.and_then(|old| old.group), new.as_ref().and_then(|new| new.group.clone())];
        if let Some(new) = new {
            self.insert(number, new);
        }
        groups.iter().flatten().for_each(|group| self.update_group(group));
    }

    /// The number of tasks that are neither finished nor failed.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.failed
    }

    /// Returns the task with this `id`. `queue` must be the version that the line has followed last.
    pub(super) fn find<'a>(&self, queue: &'a QueueView, id: &str) -> Option<StoredTask<'a>> {
        let hash = self.hasher.hash_one(id);
        let mut tasks =
            self.ids.range((hash, 0)..=(hash, u64::MAX)).filter_map(|(_, number)| queue.task(*number));
        tasks.find(|task| task.ticket.id == id)
    }

    /// Iterates over the places of the tasks that can go out `now`, and that `decoder` has not refused.
    pub(super) fn ready(&self, decoder: Decoder, now: Timestamp) -> impl Iterator<Item = Place> {
        let unreadable = self.unreadable.get(&decoder);
        let missed = unreadable.into_iter().flat_map(|unreadable| &unreadable.missed);
        let start = unreadable.map_or(Unbounded, |unreadable| Excluded(unreadable.passed));
        let places = missed.chain(self.places.range((start, Unbounded))).copied();

        // A task without a due time is ready even if the clock has stepped back since it got its place.
        let is_ready = move |(time, number): &Place| *time <= now || !self.slots[number].has_due_time;
        places.take_while(move |(time, _)| *time <= now.max(self.last_push.0)).filter(is_ready)
    }

    /// Takes a ready task out of the line, until [`Line::unreserve`].
    pub(super) fn reserve(&mut self, place: Place) {
        self.reserved.insert(place, self.places.remove(&place));
        for unreadable in self.unreadable.values_mut() {
            unreadable.missed.remove(&place);
        }
    }

    pub(super) fn unreserve(&mut self, place: Place) {
        if self.reserved.remove(&place) == Some(true) {
            self.enter(place);
        }
    }

    /// Whether the task at `place` is in the line, or would be if it were not reserved.
    pub(super) fn has_place(&self, place: Place) -> bool {
        self.reserved.get(&place).copied().unwrap_or_else(|| self.places.contains(&place))
    }

    /// Returns when the next delayed task can go out.
    pub(super) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        self.places.range((Excluded((now, u64::MAX)), Unbounded)).next().map(|(time, _)| *time)
    }

    /// Hides the task at `place` from `decoder`, until the task changes. `queue` is as for [`Line::find`].
    pub(super) fn refuse(&mut self, queue: &QueueView, decoder: Decoder, place: Place) {
        if !self.has_place(place) {
            return;
        }
        let unreadable = self.unreadable.entry(decoder).or_default();
        if place > unreadable.passed {
            unreadable.missed.extend(self.places.range((Excluded(unreadable.passed), Included(place))));
            unreadable.passed = place;
        }
        unreadable.missed.remove(&place);
        unreadable.places.insert(place);
        self.seen.tasks.clone_from(&queue.tasks);
    }

    pub(super) fn has_refused(&self, decoder: Decoder) -> bool {
        self.unreadable.contains_key(&decoder)
    }

    pub(super) fn has_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Forgets what `decoder` has refused, because its last handle is gone.
    pub(super) fn forget(&mut self, decoder: Decoder) {
        self.unreadable.remove(&decoder);
    }

    fn slot(&mut self, number: u64, task: &StoredTask<'_>, old: Option<&Slot>, now: Timestamp) -> Slot {
        let ticket = &task.ticket;
        let time = match (ticket.due, old) {
            (Some(due), _) => due,
            (None, Some(old)) if !old.has_due_time => old.time,
            // The clocks of two pushers can differ. That must neither change the order of their tasks, nor delay one.
            (None, _) if number > self.last_push.1 => {
                self.last_push = (ticket.pushed.min(now).max(self.last_push.0), number);
                self.last_push.0
            }
            (None, _) => ticket.pushed.min(self.last_push.0),
        };
        let phase = match (task.holder, ticket.status) {
            (Some(holder), _) => Phase::Running { holder: holder.created() },
            (None, Status::Failed(_)) => Phase::Failed,
            (None, Status::Waiting | Status::Claimed { .. }) => Phase::Waiting,
        };
        let group = ticket.group.map(|group| match self.groups.get_key_value(group) {
            Some((shared, _)) => Arc::clone(shared),
            None => Arc::from(group),
        });
        Slot {
            time,
            has_due_time: ticket.due.is_some(),
            phase,
            id_hash: self.hasher.hash_one(ticket.id),
            group,
        }
    }

    /// The part of [`Line::update`] that adds a ticket.
    fn insert(&mut self, number: u64, slot: Slot) {
        match slot.phase {
            Phase::Waiting if slot.group.is_none() => self.enter((slot.time, number)),
            Phase::Waiting => {}
            Phase::Running { holder } => drop(self.holders.insert((holder, number))),
            Phase::Failed => self.failed += 1,
        }
        if let Some(name) = slot.group.as_ref().filter(|_| slot.phase != Phase::Failed) {
            let group = self.groups.entry(Arc::clone(name)).or_default();
            group.tickets.insert(number);
            group.running += usize::from(slot.phase != Phase::Waiting);
        }
        self.slots.insert(number, slot);
    }

    /// The part of [`Line::update`] that removes a ticket.
    fn remove(&mut self, number: u64) -> Option<Slot> {
        let slot = self.slots.remove(&number)?;
        match slot.phase {
            Phase::Waiting => self.leave((slot.time, number)),
            Phase::Running { holder } => drop(self.holders.remove(&(holder, number))),
            Phase::Failed => self.failed -= 1,
        }
        if let Some(group) = slot.group.as_ref().and_then(|name| self.groups.get_mut(name))
            && group.tickets.remove(&number)
        {
            group.running -= usize::from(slot.phase != Phase::Waiting);
        }
        Some(slot)
    }

    /// Gives the first task of a group a place in the line, unless a task of that group runs.
    fn update_group(&mut self, name: &str) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let first = group.tickets.first().filter(|_| group.running == 0);
        let place = first.map(|number| (self.slots[number].time, *number));
        let former = std::mem::replace(&mut group.place, place);
        if group.tickets.is_empty() {
            self.groups.remove(name);
        }

        // A revert can take a task out of its group, and the task then keeps its place.
        let has_own_place =
            |(_, number): &Place| self.slots.get(number).is_some_and(|slot| slot.group.is_none());
        if let Some(former) = former.filter(|former| Some(*former) != place && !has_own_place(former)) {
            self.leave(former);
        }
        if let Some(place) = place {
            self.enter(place);
        }
    }

    fn enter(&mut self, place: Place) {
        if let Some(has_place) = self.reserved.get_mut(&place) {
            *has_place = true;
        } else if self.places.insert(place) {
            for unreadable in self.unreadable.values_mut() {
                if place <= unreadable.passed && !unreadable.places.contains(&place) {
                    unreadable.missed.insert(place);
                }
            }
        }
    }

    fn leave(&mut self, place: Place) {
        self.places.remove(&place);
        self.reserved.entry(place).and_modify(|has_place| *has_place = false);
        for unreadable in self.unreadable.values_mut() {
            unreadable.places.remove(&place);
            unreadable.missed.remove(&place);
        }
    }
}

/// Iterates over the old and the new version of each child that differs between two versions of a directory.
#[expect(clippy::ref_option, reason = "the arguments are fields of views")]
fn changed<'a>(
    old: &'a Option<Node>,
    new: &'a Option<Node>,
) -> impl Iterator<Item = (Option<&'a Node>, Option<&'a Node>)> {
    static NONE: Children<Node> = Children::EMPTY;
    let [old, new] = [old, new].map(|dir| dir.as_ref().and_then(Node::entries).unwrap_or(&NONE));
    old.differences(new)
}
