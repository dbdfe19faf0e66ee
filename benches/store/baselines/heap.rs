//! A binary heap of deadlines. A moved timer leaves its old entry in the heap, and that is skipped when it is
//! due.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Timers by number.
#[derive(Default)]
pub(crate) struct Heap {
    entries: BinaryHeap<Reverse<(u64, u32)>>,
    /// Current deadline of each timer. Heap entries with another deadline are stale.
    deadlines: Vec<u64>,
}

impl Heap {
    /// Adds a timer. The numbers of timers start at 0 and are consecutive.
    pub(crate) fn insert(&mut self, timer: u32, deadline: u64) {
        self.deadlines.push(deadline);
        self.entries.push(Reverse((deadline, timer)));
    }

    pub(crate) fn move_to(&mut self, timer: u32, deadline: u64) {
        self.deadlines[timer as usize] = deadline;
        self.entries.push(Reverse((deadline, timer)));
    }

    /// Removes all due timers in order. Returns their number.
    pub(crate) fn expire(&mut self, now: u64) -> usize {
        let mut count = 0;
        while let Some(entry) = self.entries.peek()
            && entry.0.0 <= now
        {
            let Some(Reverse((deadline, timer))) = self.entries.pop() else { break };
            if self.deadlines[timer as usize] == deadline {
                // This skips a second entry with the same deadline.
                self.deadlines[timer as usize] = u64::MAX;
                count += 1;
            }
        }
        count
    }

    /// Returns the number of entries, including stale ones.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}
