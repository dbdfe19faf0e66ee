//! [`KeySet`]: a set of single keys and of whole subtrees.

use std::collections::BTreeSet;
use std::iter::successors;
use std::ops::Bound;

use crate::base::model::key::{self, Key};

#[derive(Default)]
pub(super) struct KeySet {
    keys: BTreeSet<Key>,
    /// Those of `keys` that stand for all keys below them, too.
    subtrees: BTreeSet<Key>,
}

impl KeySet {
    pub(super) fn insert(&mut self, key: &Key) {
        self.keys.insert(key.clone());
    }

    pub(super) fn insert_subtree(&mut self, root: &Key) {
        self.insert(root);
        self.subtrees.insert(root.clone());
    }

    /// Whether the set contains `key`, or a key below it.
    pub(super) fn overlaps(&self, key: &Key) -> bool {
        let mut ancestors = successors(key::parent(key), |path| key::parent(path));
        self.keys.contains(key)
            || self.has_key_below(key)
            || ancestors.any(|path| self.subtrees.contains(path))
    }

    fn has_key_below(&self, directory: &Key) -> bool {
        let prefix = format!("{}/", directory.trim_end_matches('/'));
        let mut following = self.keys.range::<str, _>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
        following.next().is_some_and(|key| key.is_below(directory))
    }
}
