//! Hierarchical timer wheel with a resolution of one millisecond (G. Varghese and T. Lauck, "Hashed and
//! hierarchical timing wheels", SOSP 1987, scheme 7).
//!
//! ```text
//!   deadline and now, 64 bits in groups of 8   │ 8 │ 8 │ 8 │ 8 │ 8 │ 8 │ 8 │ 8 │
//!   level                                        7   6   5   4   3   2   1   0
//!
//!   level 2   │   │   │   │ · │   │ …  256 slots of 65,536 ms   the first group from the left in which
//!   level 1   │   │ · │   │   │ · │ …  256 slots of 256 ms      a deadline differs from now is its level,
//!   level 0   │   │   │ · │ · │   │ …  256 slots of 1 ms        and the value of that group is its slot
//!   overdue   │ · │
//! ```
//! A slot is a doubly linked list in one arena, so a timer is found, moved and removed in constant time.
//! Following a list costs one cache miss for each timer, which is most of the cost of a wheel. So levels are
//! wide, and the links are stored apart from the timers' items, four to a cache line.
//!
//! Invariants:
//!
//! - The list of a timer follows from its deadline and the wheel's time: see `list_of`. The time moves from
//!   slot to slot, and each slot that it reaches is drained. Timers of a level 0 slot are due; timers of
//!   other slots move to lower levels.
//! - Only timers in the slot `draining` may belong to a lower level already. A slot can contain many timers,
//!   so it is drained in several steps.
//! - Each slot is later than all slots of lower levels and all slots before it, and nothing wraps around. The
//!   slot `draining` comes first.
//! - A bit of `occupied` is set exactly if the slot's list is not empty.
//! - Overdue timers have a deadline before the wheel's time. This happens only if `refine` was called with a
//!   later time than the next command has.

#[cfg(test)]
mod tests;

use crate::base::model::ids::Timestamp;

/// Number of deadline bits that select the slot in a level.
const SLOT_BITS: u32 = 8;
const SLOTS: usize = 1 << SLOT_BITS;
const LEVELS: usize = u64::BITS.div_ceil(SLOT_BITS) as usize;

/// List of timers whose deadline had passed when they were added.
const OVERDUE: usize = LEVELS * SLOTS;
const LISTS: usize = OVERDUE + 1;

/// Link without a target.
const NONE: u32 = u32::MAX;

/// Value of `prev` in an unused place of the arena.
const UNUSED: u32 = NONE - 1;

/// Maximum number of timers for which an empty wheel keeps memory.
const IDLE_CAPACITY: usize = 64;

/// Timer wheel. Each timer is a deadline with an item. The caller supplies the time.
#[derive(Clone, Debug)]
pub struct Wheel<T> {
    /// Current time of the wheel. Timers with earlier deadlines were removed or are overdue.
    now: u64,
    /// First timer of each list: the slots level by level, then the overdue timers.
    heads: Box<[u32]>,
    /// Slots with timers, as a bit set for each level.
    occupied: [[u64; SLOTS / 64]; LEVELS],
    /// Slot above level 0 that the time has reached and that still contains timers.
    draining: Option<usize>,
    /// Lower bound for the deadlines of overdue timers; `u64::MAX` if there are none.
    overdue_from: u64,
    /// Arena of timers.
    timers: Vec<Timer>,
    /// Items of the timers, at the same places as in `timers`. `None` in unused places.
    items: Vec<Option<T>>,
    /// First unused place of the arena. Its `next` leads to the next one.
    free: u32,
    /// Number of timers.
    len: usize,
}

/// Links of a timer: 16 bytes.
#[derive(Clone, Copy, Debug)]
struct Timer {
    deadline: u64,
    /// Neighbours in the list.
    prev: u32,
    next: u32,
}

/// Identifies a timer until it is cancelled or due. Later timers may get the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerId(u32);

impl<T> Wheel<T> {
    /// Creates an empty wheel at the time `now`.
    pub fn new(now: Timestamp) -> Self {
        Self { heads: vec![NONE; LISTS].into(), ..Self::unused(now) }
    }

    /// Creates a wheel that accepts no timer, and needs no memory.
    pub(crate) fn unused(now: Timestamp) -> Self {
        Self {
            now: now.get(),
            heads: Box::default(),
            occupied: [[0; SLOTS / 64]; LEVELS],
            draining: None,
            overdue_from: u64::MAX,
            timers: Vec::new(),
            items: Vec::new(),
            free: NONE,
            len: 0,
        }
    }

    /// Number of timers.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the wheel has no timers.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Deadline of a timer.
    ///
    /// # Panics
    ///
    /// If the timer does not exist any more. The same holds for all functions with a [`TimerId`].
    pub fn deadline(&self, id: TimerId) -> Timestamp {
        let timer = &self.timers[id.0 as usize];
        assert_ne!(timer.prev, UNUSED, "{id:?} is not running");
        Timestamp::new(timer.deadline)
    }

    /// Adds a timer. If its deadline has passed, it is due at once.
    ///
    /// # Panics
    ///
    /// If the wheel has more than four billion timers.
    pub fn insert(&mut self, deadline: Timestamp, item: T) -> TimerId {
        let (deadline, mut id) = (deadline.get(), self.free);
        if let Some(timer) = self.timers.get_mut(id as usize) {
            self.free = timer.next;
            timer.deadline = deadline;
            self.items[id as usize] = Some(item);
        } else {
            id = self.timers.len() as u32;
            assert!(id < UNUSED, "too many timers");
            self.timers.push(Timer { deadline, prev: NONE, next: NONE });
            self.items.push(Some(item));
        }
        self.len += 1;
        self.link(id, self.list_of(deadline));
        TimerId(id)
    }

    /// Removes a timer and returns its item.
    pub fn cancel(&mut self, id: TimerId) -> T {
        self.deadline(id);
        self.unlink(id.0);
        let (_, item) = self.free_timer(id.0);
        self.shrink_if_empty();
        item
    }

    /// Changes the deadline of a timer, which keeps its id.
    pub fn reschedule(&mut self, id: TimerId, deadline: Timestamp) {
        self.deadline(id);
        self.unlink(id.0);
        self.timers[id.0 as usize].deadline = deadline.get();
        self.link(id.0, self.list_of(deadline.get()));
    }

    /// Removes some of the timers that are due by `now` and adds them to `due`, in any order. Returns false
    /// when there are no more.
    ///
    /// Earlier deadlines come first; [`Wheel::next_wake`] is a lower bound for the rest. Each timer that is
    /// removed or moved to a lower level takes one from `budget`. Without a budget, the call does nothing.
    pub fn take_due(&mut self, now: Timestamp, budget: &mut usize, due: &mut Vec<(Timestamp, T)>) -> bool {
        let now = now.get();
        if self.heads[OVERDUE] != NONE && self.overdue_from <= now {
            self.take_overdue(now, due);
            return true;
        }
        let Some((list, begin)) = self.next_slot().filter(|&(_, begin)| begin <= now) else {
            // The time never goes back, even if `refine` was called with a later one.
            self.now = self.now.max(now);
            self.shrink_if_empty();
            return false;
        };
        if list < SLOTS {
            self.now = begin;
            self.drain(list, budget, |wheel, id| due.push(wheel.free_timer(id)));
        } else {
            self.cascade(list, begin, budget);
        }
        true
    }

    /// Moves timers to lower levels until [`Wheel::next_wake`] is exact for the time `now`, in at most
    /// `budget` steps. Returns whether more steps are needed. When it returns false, `next_wake` is at most
    /// `now` only if a timer is due. No timer is removed.
    pub fn refine(&mut self, now: Timestamp, mut budget: usize) -> bool {
        while self.heads[OVERDUE] == NONE
            && let Some((list, begin)) = self.next_slot()
            && list >= SLOTS
            && begin <= now.get()
        {
            if budget == 0 {
                return true;
            }
            self.cascade(list, begin, &mut budget);
        }
        false
    }

    /// Time at which to check again, or `None` if the wheel has no timers.
    ///
    /// It is never later than the earliest deadline. It may be earlier by less than the width of a slot, to
    /// move timers to a lower level. This happens at most once a level for each timer: `1 +
    /// log256(milliseconds until the deadline)` times. That is 3 for an hour, 5 for a year, and at most 7.
    pub fn next_wake(&self) -> Option<Timestamp> {
        let moment = if self.heads[OVERDUE] == NONE { self.next_slot()?.1 } else { self.overdue_from };
        Some(Timestamp::new(moment))
    }

    /// Returns the next slot with timers and its start time.
    fn next_slot(&self) -> Option<(usize, u64)> {
        if self.len == 0 {
            return None;
        }
        if let Some(list) = self.draining {
            return Some((list, self.now));
        }
        self.occupied.iter().enumerate().find_map(|(level, words)| {
            let word = words.iter().position(|&slots| slots != 0)?;
            let slot = word * 64 + words[word].trailing_zeros() as usize;
            let shift = SLOT_BITS * level as u32;
            // The bits above the level are those of the current time.
            let above = u64::MAX.checked_shl(shift + SLOT_BITS).unwrap_or(0);
            Some((level * SLOTS + slot, self.now & above | (slot as u64) << shift))
        })
    }

    /// Returns the list for a timer with this deadline.
    fn list_of(&self, deadline: u64) -> usize {
        if deadline < self.now {
            OVERDUE
        } else {
            let level = level_of(deadline, self.now);
            level * SLOTS + slot_in(level, deadline)
        }
    }

    /// Removes overdue timers with a deadline up to `now`, which may be before the wheel's time.
    fn take_overdue(&mut self, now: u64, due: &mut Vec<(Timestamp, T)>) {
        let mut id = std::mem::replace(&mut self.heads[OVERDUE], NONE);
        self.overdue_from = u64::MAX;
        while id != NONE {
            let Timer { deadline, next, .. } = self.timers[id as usize];
            if deadline <= now {
                due.push(self.free_timer(id));
            } else {
                self.link(id, OVERDUE);
            }
            id = next;
        }
    }

    /// Moves the time to the start of a slot above level 0, and the slot's timers to lower levels.
    fn cascade(&mut self, list: usize, begin: u64, budget: &mut usize) {
        (self.now, self.draining) = (begin, Some(list));
        self.drain(list, budget, |wheel, id| {
            let belongs = wheel.list_of(wheel.timers[id as usize].deadline);
            wheel.link(id, belongs);
        });
    }

    /// Removes timers from a slot until it is empty or the budget is used up.
    fn drain(&mut self, list: usize, budget: &mut usize, mut each: impl FnMut(&mut Self, u32)) {
        let mut id = self.heads[list];
        while id != NONE && *budget > 0 {
            *budget -= 1;
            let next = self.timers[id as usize].next;
            each(self, id);
            id = next;
        }
        self.heads[list] = id;
        match self.timers.get_mut(id as usize) {
            Some(first) => first.prev = NONE,
            None => self.mark_empty(list),
        }
    }

    /// Updates the wheel after a list has become empty.
    fn mark_empty(&mut self, list: usize) {
        if list == OVERDUE {
            self.overdue_from = u64::MAX;
            return;
        }
        let slot = list % SLOTS;
        self.occupied[list / SLOTS][slot / 64] &= !(1 << (slot % 64));
        self.draining = self.draining.filter(|&draining| draining != list);
    }

    /// Inserts a timer at the head of a list.
    fn link(&mut self, id: u32, list: usize) {
        let head = std::mem::replace(&mut self.heads[list], id);
        if let Some(second) = self.timers.get_mut(head as usize) {
            second.prev = id;
        }
        let timer = &mut self.timers[id as usize];
        (timer.prev, timer.next) = (NONE, head);
        if list == OVERDUE {
            self.overdue_from = self.overdue_from.min(timer.deadline);
        } else {
            let slot = list % SLOTS;
            self.occupied[list / SLOTS][slot / 64] |= 1 << (slot % 64);
        }
    }

    /// Removes a timer from its list.
    fn unlink(&mut self, id: u32) {
        let Timer { deadline, prev, next } = self.timers[id as usize];
        if let Some(after) = self.timers.get_mut(next as usize) {
            after.prev = prev;
        }
        if let Some(before) = self.timers.get_mut(prev as usize) {
            before.next = next;
            return;
        }
        let draining = self.draining.filter(|&list| self.heads[list] == id);
        let list = draining.unwrap_or_else(|| self.list_of(deadline));
        self.heads[list] = next;
        if next == NONE {
            self.mark_empty(list);
        }
    }

    /// Returns the place of a timer that is in no list to the arena.
    fn free_timer(&mut self, id: u32) -> (Timestamp, T) {
        let timer = &mut self.timers[id as usize];
        timer.prev = UNUSED;
        timer.next = std::mem::replace(&mut self.free, id);
        self.len -= 1;
        let item = self.items[id as usize].take().expect("a timer in a list has an item");
        (Timestamp::new(timer.deadline), item)
    }

    /// Frees the arena if it was large and no timer is left.
    fn shrink_if_empty(&mut self) {
        if self.len == 0 && self.timers.len() > IDLE_CAPACITY {
            (self.timers, self.items) = (Vec::new(), Vec::new());
            self.free = NONE;
        }
    }
}

/// Returns the level of the highest group of bits in which `a` and `b` differ.
fn level_of(a: u64, b: u64) -> usize {
    (((a ^ b) | 1).ilog2() / SLOT_BITS) as usize
}

/// Returns the slot of `time` in a level.
fn slot_in(level: usize, time: u64) -> usize {
    (time >> (SLOT_BITS * level as u32)) as usize % SLOTS
}
