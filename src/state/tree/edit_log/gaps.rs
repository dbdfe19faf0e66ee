//! [`Gaps`]: remembers which changes the edit log has dropped, so that no reader takes a partial history for a whole one.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use foldhash::HashMap;
use serde::{Deserialize, Serialize, Serializer};

use super::record::{ChangeKind, RecordedChange};
use crate::base::collections::sort;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};

/// Gaps are merged beyond this number of keys. Up to it, each busy directory has gaps of its own.
const KEYS_MAX: usize = 1_024;

/// The gaps below a directory are merged only if at least this many keys have some.
const MERGED_KEYS_MIN: usize = 16;

/// The changes of one kind in one part of the tree may be missing up to an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) kind: ChangeKind,
    /// Whether only the files directly in the directory are concerned, and not everything at and below the key.
    pub(super) is_shallow: bool,
    /// This index can lie ahead of the dropped changes. The gap then also takes those that are dropped up to it.
    pub(super) until: Index,
}

/// The gaps at each key. This is a hash map, because each write to a full log looks up the edit that it pushes out.
/// Nothing may depend on the order of the keys, which differs between processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Gaps(HashMap<Key, Vec<Gap>>);

impl Serialize for Gaps {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(sorted(&self.0))
    }
}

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
        let has_at = |key: &str, includes_shallow: bool| {
            let applies = |gap: &Gap| is_wanted(gap) && (includes_shallow || !gap.is_shallow);
            self.0.get(key).is_some_and(|gaps| gaps.iter().any(applies))
        };
        // Most gaps are at the parent.
        let Some(parent) = key::parent(path) else { return has_at(path, false) };
        has_at(parent, !is_dir) || has_at(path, false) || ancestors(parent).any(|dir| has_at(dir, false))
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
            for (key, gaps) in sorted(&std::mem::take(&mut self.0)) {
                let merged = ancestors(key).find(|dir| crowded.contains(*dir));
                for &gap in gaps {
                    self.add(
                        merged.unwrap_or(key),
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

fn sorted(gaps: &HashMap<Key, Vec<Gap>>) -> Vec<(&Key, &Vec<Gap>)> {
    let mut entries = Vec::from_iter(gaps);
    sort::by_key(&mut entries, |(key, _)| *key);
    entries
}

/// Iterates over the directories above `path`, upwards.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    successors(key::parent(path), |path| key::parent(path))
}
