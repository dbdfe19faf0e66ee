//! A hierarchical timer wheel with a resolution of one millisecond (G. Varghese and T. Lauck, "Hashed and
//! hierarchical timing wheels", SOSP 1987, scheme 7). The tree uses it to find the keys whose TTL has run
//! out.
//!
//! The wheel sorts timers into *slots*, each of which covers a span of time. The slots form *levels*: near
//! deadlines go into the narrow slots of level 0, and distant ones into the wider slots of higher levels.
//! When the wheel's time reaches a slot, the slot is *drained*. At level 0, its timers are then due. At a
//! higher level, they *cascade*, which means that they move to lower levels. Start reading at
//! [`Wheel::insert`] and [`Wheel::take_due`].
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
//! Each slot is a doubly linked list, and all timers live in one vector, the *arena*. A timer can therefore
//! be found, moved and removed in constant time. Most of the wheel's cost is one cache miss per timer when it
//! follows a list. To reduce this cost, each level has many slots, so that timers move rarely, and the links
//! are stored apart from the timers' items, so that four fit in a cache line.
//!
//! Invariants:
//!
//! - A timer's deadline and the wheel's time determine which list the timer is in: see `list_of`.
//! - The only exception is the slot `draining`. A large slot is drained over several calls, so it can contain
//!   timers that already belong to a lower level.
//! - Each occupied slot covers a later time than all slots of lower levels, and than the preceding slots of
//!   its own level. Nothing wraps around. The slot `draining` is handled before all others.
//! - A bit of `occupied` is set if and only if the slot's list is not empty.
//! - A timer is *overdue* if it was added with a deadline before the wheel's time. In the tree, this happens
//!   only if `refine` was called with a time that is later than the time of the next command.

#[cfg(test)]
mod tests;

use crate::base::model::ids::Timestamp;

/// Number of deadline bits that select the slot in a level.
const SLOT_BITS: u32 = 8;
const SLOTS: usize = 1 << SLOT_BITS;
const LEVELS: usize = u64::BITS.div_ceil(SLOT_BITS) as usize;

/// The number of the extra list for timers whose deadline had already passed when they were added.
const OVERDUE: usize = LEVELS * SLOTS;
const LISTS: usize = OVERDUE + 1;

/// The null link, which ends a list. It is never a valid position, so looking it up with `get` returns
/// `None`.
const NONE: u32 = u32::MAX;

/// Stored in `Timer::prev` to mark an element of the arena as free.
const UNUSED: u32 = NONE - 1;

/// When the wheel becomes empty, it frees its memory if it had grown beyond this many timers.
const IDLE_CAPACITY: usize = 64;

/// A timer wheel. Each timer consists of a deadline and an item of type `T`. The wheel reads no clock: the
/// caller passes in the time.
#[derive(Clone, Debug)]
pub struct Wheel<T> {
    /// Current time of the wheel. Timers with earlier deadlines were removed or are overdue.
    now: u64,
    /// First timer of each list: the slots level by level, then the overdue timers.
    heads: Box<[u32]>,
    /// One bit set per level, which tells which slots contain timers.
    occupied: [[u64; SLOTS / 64]; LEVELS],
    /// The slot whose timers are being moved to lower levels, if that work is unfinished.
    draining: Option<usize>,
    /// Lower bound for the deadlines of overdue timers; `u64::MAX` if there are none.
    overdue_from: u64,
    /// The arena that stores all timers. A timer's id is its position here.
    timers: Vec<Timer>,
    /// The item of each timer, at the same position as in `timers`. Free positions contain `None`.
    items: Vec<Option<T>>,
    /// The head of the list of free positions in `timers`, which is linked through `Timer::next`.
    free: u32,
    /// Number of timers.
    len: usize,
}

/// A timer's deadline and list links. They take 16 bytes, so that four timers fit in a cache line.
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

    /// Creates a placeholder wheel that allocates no memory. Inserting a timer into it panics.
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
        self.assert_running(id);
        Timestamp::new(self.timers[id.0 as usize].deadline)
    }

    fn assert_running(&self, id: TimerId) {
        assert_ne!(self.timers[id.0 as usize].prev, UNUSED, "{id:?} is not running");
    }

    /// Adds a timer. If its deadline has passed, it is due at once.
    ///
    /// # Panics
    ///
    /// If the wheel has more than four billion timers.
    pub fn insert(&mut self, deadline: Timestamp, item: T) -> TimerId {
        let deadline = deadline.get();

        // Reuse a free position in the arena if there is one, and grow the arena otherwise.
        let mut id = self.free;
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
        self.assert_running(id);
        self.unlink(id.0);
        let (_, item) = self.free_timer(id.0);
        self.shrink_if_empty();
        item
    }

    /// Changes the deadline of a timer, which keeps its id.
    pub fn reschedule(&mut self, id: TimerId, deadline: Timestamp) {
        self.assert_running(id);
        self.unlink(id.0);
        self.timers[id.0 as usize].deadline = deadline.get();
        self.link(id.0, self.list_of(deadline.get()));
    }

    /// Removes a batch of the timers that are due by `now`, and appends them to `due` in no particular order.
    /// Call this repeatedly until it returns false, which means that no due timers are left.
    ///
    /// Earlier batches contain earlier deadlines, and [`Wheel::next_wake`] is a lower bound for the remaining
    /// ones. Each timer that is removed from a slot or moved to a lower level decrements `budget`, and the
    /// call stops when that reaches zero. Timers that were already overdue when they were added are removed
    /// regardless of the budget.
    pub fn take_due(&mut self, now: Timestamp, budget: &mut usize, due: &mut Vec<(Timestamp, T)>) -> bool {
        let now = now.get();
        if self.heads[OVERDUE] != NONE && self.overdue_from <= now {
            self.take_overdue(now, due);
            return true;
        }

        let Some((list, begin)) = self.next_slot().filter(|&(_, begin)| begin <= now) else {
            // Never move the wheel's time backwards. `refine` may already have advanced it beyond `now`.
            self.now = self.now.max(now);
            self.shrink_if_empty();
            return false;
        };

        // The timers in a slot of level 0 are due. In a higher level, they must move down first.
        if list < SLOTS {
            self.now = begin;
            self.drain(list, budget, |wheel, id| due.push(wheel.free_timer(id)));
        } else {
            self.cascade(list, begin, budget);
        }
        true
    }

    /// Makes [`Wheel::next_wake`] more precise, by moving the timers of the wide slots that `now` has reached
    /// into narrower ones. No timer is removed.
    ///
    /// Moves at most `budget` timers, and returns true if more remain. Once it has returned false,
    /// `next_wake` is later than `now` unless a timer is really due.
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

    /// Returns when the caller should next check for due timers, or `None` if the wheel is empty.
    ///
    /// The result is usually the start of the next occupied slot. It is never later than the earliest
    /// deadline. It may be earlier, in which case the check only moves timers to a lower level. A timer
    /// causes at most one such early wake-up per level, or `1 + log256(milliseconds until the deadline)` in
    /// total. That is 3 for an hour, 5 for a year, and never more than 7.
    pub fn next_wake(&self) -> Option<Timestamp> {
        let moment = if self.heads[OVERDUE] == NONE { self.next_slot()?.1 } else { self.overdue_from };
        Some(Timestamp::new(moment))
    }

    /// Finds the earliest slot that contains timers, and returns its position in `heads` and its start time.
    fn next_slot(&self) -> Option<(usize, u64)> {
        if self.len == 0 {
            return None;
        }
        if let Some(list) = self.draining {
            return Some((list, self.now));
        }

        for (level, words) in self.occupied.iter().enumerate() {
            let Some(word) = words.iter().position(|&slots| slots != 0) else { continue };
            let slot = word * 64 + words[word].trailing_zeros() as usize;

            // The slot's start time consists of the current time's bits above this level, then the slot
            // number, then zeros.
            let shift = SLOT_BITS * level as u32;
            let high_bits_mask = u64::MAX.checked_shl(shift + SLOT_BITS).unwrap_or(0);
            let begin = (self.now & high_bits_mask) | ((slot as u64) << shift);
            return Some((level * SLOTS + slot, begin));
        }
        None
    }

    /// Returns the position in `heads` of the list in which a timer with this deadline belongs.
    fn list_of(&self, deadline: u64) -> usize {
        if deadline < self.now {
            OVERDUE
        } else {
            let level = level_of(deadline, self.now);
            level * SLOTS + slot_in(level, deadline)
        }
    }

    /// Moves the timers with a deadline up to `now` from the overdue list to `due`. Some may stay in the
    /// list, because `now` can be earlier than the wheel's own time.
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

    /// Advances the wheel's time to `begin`, the start of the slot `list`, and moves up to `budget` of the
    /// slot's timers to lower levels. The slot must be above level 0.
    fn cascade(&mut self, list: usize, begin: u64, budget: &mut usize) {
        self.now = begin;
        self.draining = Some(list);
        self.drain(list, budget, |wheel, id| {
            let belongs = wheel.list_of(wheel.timers[id as usize].deadline);
            wheel.link(id, belongs);
        });
    }

    /// Takes timers out of the slot `list` and passes their ids to `each`, until the slot is empty or
    /// `budget` is used up.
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
        if self.draining == Some(list) {
            self.draining = None;
        }
    }

    /// Inserts a timer at the head of a list.
    fn link(&mut self, id: u32, list: usize) {
        let head = std::mem::replace(&mut self.heads[list], id);
        if let Some(second) = self.timers.get_mut(head as usize) {
            second.prev = id;
        }
        let timer = &mut self.timers[id as usize];
        timer.prev = NONE;
        timer.next = head;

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

        // The timer was the head of its list. Its deadline identifies that list, unless the timer was still
        // waiting in a partly drained slot.
        let list = match self.draining {
            Some(list) if self.heads[list] == id => list,
            _ => self.list_of(deadline),
        };
        self.heads[list] = next;
        if next == NONE {
            self.mark_empty(list);
        }
    }

    /// Frees a timer's position in the arena, and returns its deadline and item. The timer must already be
    /// out of its list.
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
            self.timers = Vec::new();
            self.items = Vec::new();
            self.free = NONE;
        }
    }
}

/// Returns the position of the most significant byte in which the times `a` and `b` differ, or 0 if they are
/// equal. For a deadline and the current time, this is the level in which the timer belongs.
fn level_of(a: u64, b: u64) -> usize {
    (((a ^ b) | 1).ilog2() / SLOT_BITS) as usize
}

/// Returns the slot of `time` in a level.
fn slot_in(level: usize, time: u64) -> usize {
    (time >> (SLOT_BITS * level as u32)) as usize % SLOTS
}
