//! [`KeyIndex`]: a hash table by key that resizes in small steps.
//!
//! The standard table rehashes all entries at once, which would stop every read and write for 60 ms per million keys.

use std::hash::BuildHasher;
use std::mem;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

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
    current: HashTable<T>,
    /// The entries that have yet to move to `current`. No key is in both tables.
    previous: HashTable<T>,
    /// Shared by both tables, so that the entries move in the order of their places, and are written sequentially.
    hasher: RandomState,
    changes_until_step: usize,
}

impl<T> Default for KeyIndex<T> {
    fn default() -> Self {
        Self {
            current: HashTable::new(),
            previous: HashTable::new(),
            hasher: RandomState::default(),
            changes_until_step: 0,
        }
    }
}

impl<T: Keyed> KeyIndex<T> {
    /// The keys of `entries` must differ.
    ///
    /// In a large table, each insertion misses the CPU cache. These misses overlap only if no atomic operation
    /// comes between them, which is why the caller clones all entries first.
    pub(super) fn of(entries: Vec<T>) -> Self {
        let mut index = Self { current: HashTable::with_capacity(entries.len()), ..Self::default() };
        for entry in entries {
            insert_new(&mut index.current, &index.hasher, entry);
        }
        index
    }

    #[inline]
    pub(super) fn get(&self, key: &str) -> Option<&T> {
        let hash = self.hasher.hash_one(key);
        self.current.find(hash, has_key(key)).or_else(|| self.get_previous(hash, key))
    }

    #[inline(never)]
    fn get_previous(&self, hash: u64, key: &str) -> Option<&T> {
        self.previous.find(hash, has_key(key))
    }

    /// Returns the entry that most likely has `key`, without the cache miss that comparing its key would take.
    pub(super) fn guess(&self, key: &str) -> Option<&T> {
        self.current.find(self.hasher.hash_one(key), |_| true)
    }

    /// Replaces an entry with the same key.
    pub(super) fn insert(&mut self, entry: T) {
        let hash = self.hasher.hash_one(entry.key().as_str());
        if let Some(existing) = self.current.find_mut(hash, has_key(entry.key())) {
            *existing = entry;
        } else {
            if self.previous.is_empty() && self.current.len() == self.current.capacity() {
                self.begin_resize();
            }
            take(&mut self.previous, hash, entry.key());
            insert_new(&mut self.current, &self.hasher, entry);
        }
        self.continue_resize();
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<T> {
        let hash = self.hasher.hash_one(key);
        let removed = take(&mut self.current, hash, key).or_else(|| take(&mut self.previous, hash, key));
        let capacity = self.current.capacity();
        if self.previous.is_empty()
            && capacity > SHRUNK_CAPACITY_MIN
            && self.current.len() < capacity / SHRINK_DIVISOR
        {
            self.begin_resize();
        }
        self.continue_resize();
        removed
    }

    pub(super) fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.current.iter().chain(&self.previous)
    }

    fn begin_resize(&mut self) {
        let resized = HashTable::with_capacity(2 * self.current.len());
        self.previous = mem::replace(&mut self.current, resized);
        self.changes_until_step = 0;
    }

    fn continue_resize(&mut self) {
        if self.changes_until_step > 0 && !self.previous.is_empty() {
            self.changes_until_step -= 1;
        } else if self.previous.capacity() > 0 {
            self.changes_until_step = CHANGES_PER_STEP - 1;
            for entry in self.previous.extract_if(|_| true).take(MOVES_PER_STEP) {
                insert_new(&mut self.current, &self.hasher, entry);
            }
            if self.previous.is_empty() {
                self.previous = HashTable::new();
            }
        }
    }
}

#[inline]
fn has_key<T: Keyed>(key: &str) -> impl Fn(&T) -> bool {
    move |entry| entry.key().as_str() == key
}

fn insert_new<T: Keyed>(table: &mut HashTable<T>, hasher: &RandomState, entry: T) {
    let hash = |entry: &T| hasher.hash_one(entry.key().as_str());
    table.insert_unique(hash(&entry), entry, hash);
}

fn take<T: Keyed>(table: &mut HashTable<T>, hash: u64, key: &str) -> Option<T> {
    Some(table.find_entry(hash, has_key(key)).ok()?.remove().0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn most_guesses_are_right() {
        let keys = Vec::from_iter((0..1_000).map(|number| Key::parse(&format!("/{number}")).unwrap()));
        let index = KeyIndex::of(keys.iter().map(|key| (key.clone(), ())).collect());
        let is_right = |key: &&Key| index.guess(key).is_some_and(|(guessed, ())| guessed == *key);
        assert!(keys.iter().filter(is_right).count() > 800);
    }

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
