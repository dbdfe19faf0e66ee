//! [`Gaps`]: remembers which changes the edit log has dropped, so that no reader takes a partial history for a whole one.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use serde::{Deserialize, Serialize};

use super::record::{ChangeKind, RecordedChange};
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};

/// Gaps are merged beyond this number of keys. Up to it, each busy directory has gaps of its own.
const KEYS_MAX: usize = 1_024;

/// The gaps below a directory are merged only if at least this many keys have some.
const MERGED_KEYS_MIN: usize = 16;

/// Each dropped edit is looked up. Comparing its key with this many others is quicker than a lookup of each of its ancestors.
const COMPARED_KEYS_MAX: usize = 8;

/// The changes of one kind in one part of the tree may be missing up to an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) kind: ChangeKind,
    /// Whether only the files directly in the directory are concerned, and not everything at and below the key.
    pub(super) is_shallow: bool,
    /// This index can lie ahead of the dropped changes. The gap then also takes those that are dropped up to it.
    pub(super) until: Index,
}

/// The gaps at each key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gaps(BTreeMap<Key, Vec<Gap>>);

impl Gaps {
    pub(super) fn add(&mut self, path: &str, gap: Gap) {
        let Some(gaps) = self.0.get_mut(path) else {
            self.0.insert(Key::from_canonical(path), vec![gap]);
            return;
        };
        match gaps.iter_mut().find(|other| (other.kind, other.is_shallow) == (gap.kind, gap.is_shallow)) {
            Some(same) => same.until = same.until.max(gap.until),
            None => gaps.push(gap),
        }
    }

    /// Adds a gap for all changes at and below `path`.
    pub(super) fn add_all_kinds(&mut self, path: &str, until: Index) {
        for kind in ChangeKind::ALL {
            self.add(path, Gap { kind, is_shallow: false, until });
        }
    }

    /// Whether a gap accounts for `change`, which belongs to the edit `index`.
    #[inline]
    pub(super) fn covers(&self, RecordedChange { effect, kind }: &RecordedChange, index: Index) -> bool {
        let node = &effect.change.node;
        self.has_around(node.key(), node.is_dir(), |gap| gap.kind == *kind && index <= gap.until)
    }

    /// Whether the node at `path` lies in a gap that `is_wanted` accepts.
    #[inline]
    pub(super) fn has_around(&self, path: &str, is_dir: bool, is_wanted: impl Fn(&Gap) -> bool) -> bool {
        let applies = |key: &str, gaps: &[Gap]| {
            let may_be_shallow = || !is_dir && key::parent(path) == Some(key);
            gaps.iter().any(|gap| is_wanted(gap) && (!gap.is_shallow || may_be_shallow()))
        };
        if self.0.len() <= COMPARED_KEYS_MAX {
            let is_around = |key: &str| path == key || key::below(path, key).is_some();
            return self.0.iter().any(|(key, gaps)| is_around(key) && applies(key, gaps));
        }
        ancestors(path).chain([path]).any(|key| self.0.get(key).is_some_and(|gaps| applies(key, gaps)))
    }

    /// Iterates over the gaps that may hide changes at or below `key`, or the removal of a directory above it.
    pub(super) fn nested_with<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = (&'a Key, &'a Gap)> {
        let nested = self.0.iter().filter(|(other, _)| other.is_nested_with(key));
        nested.flat_map(|(other, gaps)| gaps.iter().map(move |gap| (other, gap))).filter(|(other, gap)| {
            !gap.is_shallow || other.is_within(key) || key::parent(key) == Some(other.as_str())
        })
    }

    /// Merges gaps into those of a directory above them until few enough are left.
    pub(super) fn limit(&mut self) {
        while self.0.len() > KEYS_MAX {
            let crowded = self.crowded_directories();
            for (key, gaps) in std::mem::take(&mut self.0) {
                let merged = ancestors(&key).find(|dir| crowded.contains(*dir));
                for gap in gaps {
                    self.add(
                        merged.unwrap_or(&key),
                        Gap { is_shallow: gap.is_shallow && merged.is_none(), ..gap },
                    );
                }
            }
        }
    }

    /// Returns the deepest directories that have many gaps below them.
    fn crowded_directories(&self) -> BTreeSet<Key> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for dir in self.0.keys().flat_map(|key| ancestors(key)) {
            *counts.entry(dir).or_default() += 1;
        }
        counts.retain(|_, count| *count >= MERGED_KEYS_MIN);
        let parents = BTreeSet::from_iter(counts.keys().filter_map(|dir| key::parent(dir)));
        counts.keys().filter(|dir| !parents.contains(*dir)).map(|dir| Key::from_canonical(dir)).collect()
    }
}

/// Iterates over the directories above `path`, upwards.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    successors(key::parent(path), |path| key::parent(path))
}
