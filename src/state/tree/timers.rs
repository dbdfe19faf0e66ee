//! Deadlines of nodes: the timer wheel, with an index by key.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::state::wheel::{TimerId, Wheel};

/// One timer for each node with a deadline. Derived from the nodes, not stored.
pub(super) struct Timers {
    wheel: Wheel<Key>,
    /// Timer of each key. Never iterated.
    ids: HashMap<Key, TimerId, RandomState>,
}

impl Timers {
    pub(super) fn new() -> Self {
        Self { wheel: Wheel::new(Timestamp::default()), ids: HashMap::default() }
    }

    /// Timers of a tree whose nodes never expire.
    pub(super) fn unused() -> Self {
        Self { wheel: Wheel::unused(Timestamp::default()), ids: HashMap::default() }
    }

    /// Sets, replaces or removes the timer of the node at `key`.
    pub(super) fn set(&mut self, key: &Key, deadline: Option<Timestamp>) {
        match (deadline, self.ids.get(key)) {
            (Some(deadline), Some(&id)) => self.wheel.reschedule(id, deadline),
            (Some(deadline), None) => {
                let id = self.wheel.insert(deadline, key.clone());
                self.ids.insert(key.clone(), id);
            }
            (None, Some(_)) => self.cancel(key),
            (None, None) => {}
        }
    }

    /// Removes the timer of the node at `key`, if it has one.
    pub(super) fn cancel(&mut self, key: &str) {
        if let Some(id) = self.ids.remove(key) {
            self.wheel.cancel(id);
        }
    }

    /// See [`Wheel::take_due`].
    pub(super) fn take_due(
        &mut self,
        now: Timestamp,
        budget: &mut usize,
        due: &mut Vec<(Timestamp, Key)>,
    ) -> bool {
        let before = due.len();
        let any = self.wheel.take_due(now, budget, due);
        for (_, key) in &due[before..] {
            self.ids.remove(key);
        }
        any
    }

    /// See [`Wheel::refine`].
    pub(super) fn refine(&mut self, now: Timestamp, budget: usize) -> bool {
        self.wheel.refine(now, budget)
    }

    /// Time at which to check again: never later than the first deadline. `None` if there is no timer.
    pub(super) fn next_wake(&self) -> Option<Timestamp> {
        self.wheel.next_wake()
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }
}
