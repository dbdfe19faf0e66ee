//! Leaf pages: they contain the children.

use std::mem;
use std::sync::Arc;

use super::Named;
use super::inner::Branch;
use super::name_prefix::{prefix, separator, shared};
use super::page::{Inserted, Page, Place, split_point};

/// Maximum number of children in a leaf: 1 KiB of slots.
pub(super) const SLOTS_MAX: usize = 64;

/// Number of slots by which the memory of a leaf grows and shrinks.
const STEP: usize = 8;

/// Children, sorted by name.
#[derive(Clone)]
pub(super) struct Leaf<T> {
    /// Number of bytes that all names share. The prefixes follow after them.
    pub(super) skip: u16,
    pub(super) slots: Vec<Slot<T>>,
}

/// Child with the prefix of its name.
#[derive(Clone)]
pub(super) struct Slot<T> {
    pub(super) prefix: u64,
    pub(super) child: T,
}

impl<T: Named> Leaf<T> {
    /// Creates a leaf from sorted children.
    pub(super) fn new(children: impl Iterator<Item = T>) -> Self {
        let mut slots = Vec::with_capacity(STEP);
        slots.extend(children.map(|child| Slot { prefix: prefix(child.name().as_bytes(), 0), child }));
        let mut leaf = Self { skip: 0, slots };
        leaf.fit_skip();
        leaf
    }

    /// Returns the position of the child with this name.
    fn find(&self, name: &[u8]) -> Option<usize> {
        // The search assumes that `name` starts with the shared bytes. If it does not, the comparison of full
        // names fails.
        self.search(name).ok()
    }

    /// Returns the position of the child with this name, or the position for a new one. The name must start
    /// with the shared bytes.
    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        let prefix = prefix(name, self.skip);
        // Compare prefixes first: this does not access the children's memory.
        let begin = self.lower_bound(prefix);
        let alike = self.slots[begin..].iter().take_while(|slot| slot.prefix == prefix).count();
        // Names have no zero byte. So if nothing is skipped, a prefix that ends with one contains the whole
        // name.
        if alike > 0 && self.skip == 0 && prefix.trailing_zeros() >= 8 {
            return Ok(begin);
        }
        let found = self.slots[begin..begin + alike].binary_search_by(|slot| slot.name().cmp(name));
        found.map(|at| begin + at).map_err(|at| begin + at)
    }

    /// Returns the number of slots with a smaller prefix.
    ///
    /// Reads one slot of each step, then all of one step. The processor loads these together. Each
    /// comparison of a binary search would wait for the one before, and for memory.
    fn lower_bound(&self, prefix: u64) -> usize {
        let is_before = |slot: &&Slot<T>| slot.prefix < prefix;
        let begin = self.slots.iter().step_by(STEP).skip(1).filter(is_before).count() * STEP;
        begin + self.slots[begin..].iter().take(STEP).filter(is_before).count()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&T> {
        self.find(name).map(|position| &self.slots[position].child)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut T> {
        self.find(name).map(|position| &mut self.slots[position].child)
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<T> {
        let position = self.find(name)?;
        let removed = self.slots.remove(position);
        if self.slots.capacity() - self.slots.len() > 2 * STEP {
            self.slots.shrink_to(self.slots.len() + STEP);
        }
        Some(removed.child)
    }

    /// Appends the content of `right`, the next leaf.
    pub(super) fn append_page(&mut self, right: Self) {
        self.slots.reserve_exact(right.slots.len());
        self.slots.extend(right.slots);
        // The two leaves may have different values of `skip`.
        self.set_skip(self.shared_by_all());
    }

    /// Inserts `child` at `position`. Its name must start with the shared bytes.
    fn put(&mut self, position: usize, child: T) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(STEP);
        }
        let prefix = prefix(child.name().as_bytes(), self.skip);
        self.slots.insert(position, Slot { prefix, child });
    }

    /// Reduces `skip` to the number of bytes that `name` shares with the existing names.
    fn reduce_skip_for(&mut self, name: &[u8]) {
        if self.skip > 0
            && let Some(first) = self.slots.first()
        {
            let shared = shared(first.name(), name);
            if shared < self.skip {
                self.set_skip(shared);
            }
        }
    }

    /// Increases `skip` if two neighbours have the same prefix. Checking this does not access the children's
    /// memory.
    fn fit_skip(&mut self) {
        if self.slots.windows(2).any(|pair| pair[0].prefix == pair[1].prefix) {
            self.set_skip(self.shared_by_all());
        }
    }

    /// Returns the number of bytes that all names share. It is enough to compare the first and the last.
    fn shared_by_all(&self) -> u16 {
        match (self.slots.first(), self.slots.last()) {
            (Some(first), Some(last)) => shared(first.name(), last.name()),
            _ => 0,
        }
    }

    fn set_skip(&mut self, skip: u16) {
        self.skip = skip;
        for slot in &mut self.slots {
            slot.prefix = prefix(slot.child.name().as_bytes(), skip);
        }
    }
}

impl<T: Named + Clone> Leaf<T> {
    pub(super) fn insert(&mut self, child: T, place: Place) -> Inserted<T> {
        let name = child.name().as_bytes();
        self.reduce_skip_for(name);
        let position = if place == Place::End {
            self.slots.len()
        } else {
            match self.search(name) {
                Ok(position) => {
                    return Inserted::Replaced(mem::replace(&mut self.slots[position].child, child));
                }
                Err(position) => position,
            }
        };
        if self.slots.len() < SLOTS_MAX {
            self.put(position, child);
            return Inserted::Added(None);
        }
        Inserted::Added(Some(self.split_for(position, child, place)))
    }

    /// Splits this full leaf and inserts `child`, which belongs at `position`, into one half. Returns the
    /// right half.
    fn split_for(&mut self, position: usize, child: T, place: Place) -> Branch<T> {
        let middle = split_point(position, self.slots.len(), place);
        let mut right = Self { skip: self.skip, slots: self.slots.split_off(middle) };
        self.slots.shrink_to(middle.next_multiple_of(STEP));
        if position < middle {
            self.put(position, child);
        } else {
            right.put(position - middle, child);
        }
        self.fit_skip();
        right.fit_skip();
        if let [only] = &right.slots[..] {
            // The child is probably the first of several in order, which will share the same bytes as the
            // previous names.
            right.set_skip(self.skip.min(shared(self.slots[0].name(), only.name())));
        }
        let low = separator(self.slots[self.slots.len() - 1].name(), right.slots[0].name());
        Branch::new(low, Arc::new(Page::Leaf(right)))
    }
}

impl<T: Named> Slot<T> {
    pub(super) fn name(&self) -> &[u8] {
        self.child.name().as_bytes()
    }
}
