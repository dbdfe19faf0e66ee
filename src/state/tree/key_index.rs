//! [`KeyIndex`]: a hash table by key that resizes in small steps.
//!
//! The standard table rehashes all entries at once, which would stop every read and write for 60 ms per million keys.

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::mem;

use foldhash::fast::RandomState;

use crate::base::model::key::Key;
use crate::base::node::Node;

/// One step of a resize moves this many entries, in about 0.1 ms. Each step has to skip the places that are already empty.
const MOVES_PER_STEP: usize = 2_048;

/// A transaction makes up to 256 changes while it holds the tree's lock, and so takes steps of about 3 ms.
const CHANGES_PER_STEP: usize = 8;

/// A table shrinks once less than this fraction of it is in use.
const SHRINK_DIVISOR: usize = 32;

/// A smaller table does not shrink.
const SHRUNK_CAPACITY_MIN: usize = 1_024;

/// An entry of a [`KeyIndex`].
pub(super) trait Keyed {
    fn key(&self) -> &Key;
}

impl Keyed for Node {
    #[inline]
    fn key(&self) -> &Key {
        Self::key(self)
    }
}

impl<V> Keyed for (Key, V) {
    fn key(&self) -> &Key {
        &self.0
    }
}

/// Nothing may depend on the order of the entries, which differs between processes.
pub(super) struct KeyIndex<T> {
    current: HashSet<ByKey<T>, RandomState>,
    /// The entries that have yet to move to `current`. No key is in both tables.
    previous: HashSet<ByKey<T>, RandomState>,
    changes_until_step: usize,
}

struct ByKey<T>(T);

impl<T> Default for KeyIndex<T> {
    fn default() -> Self {
        Self { current: HashSet::default(), previous: HashSet::default(), changes_until_step: 0 }
    }
}

impl<T: Keyed> KeyIndex<T> {
    /// In a large table, each insertion misses the CPU cache. These misses overlap only if no atomic operation
    /// comes between them, which is why the caller clones all entries first.
    pub(super) fn of(entries: Vec<T>) -> Self {
        Self {
            current: entries.into_iter().map(ByKey).collect(),
            previous: HashSet::default(),
            changes_until_step: 0,
        }
    }

    #[inline]
    pub(super) fn get(&self, key: &str) -> Option<&T> {
        self.current.get(key).or_else(|| self.get_previous(key)).map(|found| &found.0)
    }

    #[inline(never)]
    fn get_previous(&self, key: &str) -> Option<&ByKey<T>> {
        self.previous.get(key)
    }

    /// Replaces an entry with the same key.
    pub(super) fn insert(&mut self, entry: T) {
        if self.previous.is_empty() && self.current.len() == self.current.capacity() {
            self.begin_resize();
        }
        if !self.previous.is_empty() {
            self.previous.remove(entry.key().as_str());
            self.continue_resize();
        }
        self.current.replace(ByKey(entry));
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<T> {
        let removed = self.current.take(key).or_else(|| self.previous.take(key));
        let capacity = self.current.capacity();
        if self.previous.is_empty()
            && capacity > SHRUNK_CAPACITY_MIN
            && self.current.len() < capacity / SHRINK_DIVISOR
        {
            self.begin_resize();
        }
        self.continue_resize();
        removed.map(|removed| removed.0)
    }

    pub(super) fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.current.iter().chain(&self.previous).map(|entry| &entry.0)
    }

    fn begin_resize(&mut self) {
        // With the same hasher, the entries arrive in the order of their places, so the new table is written sequentially.
        let resized =
            HashSet::with_capacity_and_hasher(2 * self.current.len(), self.current.hasher().clone());
        self.previous = mem::replace(&mut self.current, resized);
        self.changes_until_step = 0;
    }

    fn continue_resize(&mut self) {
        if self.changes_until_step > 0 && !self.previous.is_empty() {
            self.changes_until_step -= 1;
        } else if self.previous.capacity() > 0 {
            self.changes_until_step = CHANGES_PER_STEP - 1;
            self.current.extend(self.previous.extract_if(|_| true).take(MOVES_PER_STEP));
            if self.previous.is_empty() {
                self.previous = HashSet::default();
            }
        }
    }
}

impl<T: Keyed> Borrow<str> for ByKey<T> {
    #[inline]
    fn borrow(&self) -> &str {
        self.0.key()
    }
}

impl<T: Keyed> PartialEq for ByKey<T> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl<T: Keyed> Eq for ByKey<T> {}

impl<T: Keyed> Hash for ByKey<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key().as_str().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_matches_a_map_and_moves_few_entries_at_a_time() {
        const KEYS: usize = 40_000;
        let key = |number: usize| Key::parse(&format!("/{}", number % KEYS)).unwrap();
        let mut index = KeyIndex::default();
        let mut model = BTreeMap::new();
        let mut steps_while_resizing = 0;

        // Mostly insertions, and then only removals. The other key of each step is often in the previous table.
        for step in 0..2 * KEYS {
            let placed = index.current.len();
            let other = key(step * 7_919 % (step + 1));
            assert_eq!(index.get(&other).map(|(_, value)| value), model.get(&other));
            if step < KEYS {
                for key in [key(step), other] {
                    index.insert((key.clone(), step));
                    model.insert(key, step);
                }
            } else {
                assert_eq!(index.remove(&key(step)).map(|(_, value)| value), model.remove(&key(step)));
            }
            assert_eq!(index.len(), model.len());
            assert!(index.current.len() <= placed + 2 * (MOVES_PER_STEP + 1));
            steps_while_resizing += usize::from(!index.previous.is_empty());
        }

        assert!(steps_while_resizing > 5);
        assert!(index.current.capacity() <= SHRUNK_CAPACITY_MIN && index.previous.capacity() == 0);
    }
}
