//! Tracks the deadlines of nodes in a timer wheel, and finds a node's timer by its key.

use super::key_index::KeyIndex;

use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::state::wheel::{TimerId, Wheel};

/// One timer for each node with a deadline. The timers are not saved, but rebuilt from the nodes when a tree
/// is loaded.
pub(super) struct Timers {
    wheel: Wheel<Key>,
    ids: KeyIndex<(Key, TimerId)>,
}

impl Timers {
    pub(super) fn new() -> Self {
        Self { wheel: Wheel::new(Timestamp::default()), ids: KeyIndex::default() }
    }

    /// Creates a placeholder that allocates nothing, for a temporary tree. No timer may be set on it.
    pub(super) fn unused() -> Self {
        Self { wheel: Wheel::unused(Timestamp::default()), ids: KeyIndex::default() }
    }

    /// Sets, replaces or removes the timer of the node at `key`.
    pub(super) fn set(&mut self, key: &Key, deadline: Option<Timestamp>) {
        match (deadline, self.ids.get(key)) {
            (Some(deadline), Some(&(_, id))) => self.wheel.reschedule(id, deadline),
            (Some(deadline), None) => {
                let id = self.wheel.insert(deadline, key.clone());
                self.ids.insert((key.clone(), id));
            }
            (None, Some(_)) => self.cancel(key),
            (None, None) => {}
        }
    }

    /// Removes the timer of the node at `key`, if it has one.
    pub(super) fn cancel(&mut self, key: &str) {
        if let Some((_, id)) = self.ids.remove(key) {
            self.wheel.cancel(id);
        }
    }

    /// Removes some of the timers that are due by `now`, and appends them to `due`. Returns false once none
    /// are left. See [`Wheel::take_due`].
    #[inline]
    pub(super) fn take_due(
        &mut self,
        now: Timestamp,
        budget: &mut usize,
        due: &mut Vec<(Timestamp, Key)>,
    ) -> bool {
        let before = due.len();
        let may_have_more = self.wheel.take_due(now, budget, due);
        for (_, key) in &due[before..] {
            self.ids.remove(key);
        }
        may_have_more
    }

    /// Makes [`Timers::next_wake`] more precise. Returns true if `budget` ran out first. See
    /// [`Wheel::refine`].
    pub(super) fn refine(&mut self, now: Timestamp, budget: usize) -> bool {
        self.wheel.refine(now, budget)
    }

    /// Returns when to check for expired nodes next, or `None` if there is no timer. The time is never later
    /// than the first deadline.
    pub(super) fn next_wake(&self) -> Option<Timestamp> {
        self.wheel.next_wake()
    }

    /// Whether any timer fires at or before `time`. This is exact, but may have to look at every timer.
    pub(super) fn any_fires_by(&self, time: Timestamp) -> bool {
        self.ids.iter().any(|&(_, id)| self.wheel.deadline(id) <= time)
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }
}
