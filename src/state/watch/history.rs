//! History of the last changes, for watches that start in the past or are lagging.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::model::event::{Change, Effect, PREFETCH_BATCH_SIZE};
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::base::options::{HISTORY, HISTORY_BYTES};

/// Limits on how many recent changes a store keeps for watches that start in the past or fall behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryLimits {
    /// Maximum number of changes. 0 disables the history. Default: 1,000, as in etcd v2.
    pub changes: usize,
    /// Maximum total size in bytes of the keys and values in the history. Default: 64 MiB.
    pub bytes: usize,
    /// Maximum number of revisions in the separate history of etcd's v3 API. The limit `bytes` applies to
    /// that history, too. Default: 100,000.
    pub revisions: usize,
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self { changes: HISTORY.default_number(), bytes: HISTORY_BYTES.default_number(), revisions: 100_000 }
    }
}

impl HistoryLimits {
    /// Limits that keep nothing but the newest revision.
    pub(crate) const NONE: Self = Self { changes: 0, bytes: 0, revisions: 0 };
}

/// Number of changes that a new store makes to [`INITIAL_KEY`] by itself, before any user writes.
const INITIAL_CHANGES: u64 = 3;
const INITIAL_KEY: &str = "/_spinney";

/// Ring buffer of the last changes.
///
/// ```text
///   index     first ……………………… last    next push
///   changes   │ oldest │ … │ newest │
/// ```
/// TTL renewals take an index but are not stored. No watcher receives them, and a single lease of ten seconds
/// would fill the history in less than an hour.
///
/// Invariants:
///
/// - The changes are sorted by index. An index between `first` and `last` is missing only if it was a renewal
///   or, on a mirror, a change that the mirror does not receive.
/// - The history keeps as many changes as `limits` allow, so its content is the same whether the changes were
///   pushed one by one or restored from a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct History {
    limits: HistoryLimits,
    /// Size of the changes in bytes, as computed by [`Change::content_bytes`].
    bytes: usize,
    /// The history is complete from this index on. It is at most `last + 1`.
    first: Index,
    /// Index of the newest change, even if it is not in the history.
    last: Index,
    /// Changes, oldest first.
    changes: VecDeque<Arc<Change>>,
    /// Index and size of each change, so that dropping one need not read its nodes.
    sizes: VecDeque<(Index, usize)>,
    /// The content of deleted directories, oldest first, which is needed to undo the deletions. Snapshots
    /// omit it, so its size is limited separately and does not affect which changes are kept.
    removed: VecDeque<RemovedDirectory>,
    removed_bytes: usize,
}

/// Directory that was deleted.
#[derive(Clone, Debug)]
struct RemovedDirectory {
    /// Index of the change that deleted the directory.
    index: Index,
    node: Node,
    bytes: usize,
}

impl History {
    /// Creates an empty history for a tree at index `last`.
    pub(crate) fn new(limits: HistoryLimits, last: Index) -> Self {
        Self {
            limits,
            bytes: 0,
            first: last.next(),
            last,
            changes: VecDeque::new(),
            sizes: VecDeque::new(),
            removed: VecDeque::new(),
            removed_bytes: 0,
        }
    }

    /// Creates the history of a tree at index `last` from saved changes, oldest first.
    #[cfg(test)]
    pub(crate) fn restore(limits: HistoryLimits, last: Index, changes: Vec<Arc<Change>>) -> Self {
        let mut history = Self::new(limits, last);
        changes.into_iter().for_each(|change| history.push_saved(change));
        history
    }

    /// Adds the next of the saved changes that lead up to [`History::last_index`], and drops the oldest ones that
    /// exceed the limits.
    ///
    /// The changes come from a disk or a peer, so they are validated. A change that is out of order drops all
    /// changes before it, and one that is newer than the tree is dropped with them.
    pub(crate) fn push_saved(&mut self, change: Arc<Change>) {
        // Earlier versions of Spinney saved all TTL renewals.
        if !change.reaches_mirrors() {
            return;
        }
        if change.index() > self.last {
            *self = Self::new(self.limits, self.last);
            return;
        }

        let next = self.sizes.back().map_or(self.first, |(newest, _)| newest.next());
        if change.index() < next {
            *self = Self { first: change.index(), ..Self::new(self.limits, self.last) };
        }
        self.store(change);
    }

    /// Adds the next change, and drops the oldest ones that exceed the limits.
    ///
    /// # Panics
    ///
    /// If the index of `change` is not the next one: lookups would then return wrong changes.
    pub(crate) fn push(&mut self, change: Arc<Change>) {
        assert_eq!(change.index(), self.last.next(), "changes come in the order of their indexes");
        self.last = change.index();
        if change.reaches_mirrors() {
            self.store(change);
        }
    }

    fn store(&mut self, change: Arc<Change>) {
        let size = change.content_bytes();
        self.bytes += size;
        self.sizes.push_back((change.index(), size));
        self.changes.push_back(change);
        self.trim();
    }

    /// Stores the content of the directory that the newest change has deleted. `bytes` is its size, as
    /// computed by [`directory_bytes`].
    pub(crate) fn add_removed(&mut self, node: Node, bytes: usize) {
        self.removed.push_back(RemovedDirectory { index: self.last, node, bytes });
        self.removed_bytes += bytes;
        self.trim();
    }

    /// Returns the changes from `index` on, oldest first, with the directories that they have deleted.
    pub(crate) fn undoable_from(&self, index: Index) -> Vec<Effect> {
        let mut removed = self.removed.iter().peekable();
        let record = |change: &Arc<Change>| {
            // Both lists are sorted by index, so skip the directories that earlier changes deleted.
            while removed.next_if(|removed| removed.index < change.index()).is_some() {}
            let removed = removed.next_if(|removed| removed.index == change.index());
            Effect::new(Arc::clone(change), removed.map(|removed| removed.node.clone()))
        };
        self.from(index).map(record).collect()
    }

    /// Clears the history and continues after the index `last`, when this store takes over from another one.
    ///
    /// The history is cleared even if no index is skipped, because to the other store's clients the indexes
    /// up to `last` mean different changes.
    pub(crate) fn skip_to(&mut self, last: Index) {
        debug_assert!(last >= self.last);
        *self = Self::new(self.limits, last);
    }

    /// Advances the index to `last` without adding a change, or does nothing if it is already there or
    /// beyond. A mirror uses this to step over changes that it does not receive. Unlike [`History::skip_to`],
    /// this keeps the stored changes.
    #[cfg(feature = "connect")]
    pub(crate) fn pass_to(&mut self, last: Index) {
        self.last = self.last.max(last);
    }

    /// Drops the oldest changes and deleted directories until the history is within its limits.
    fn trim(&mut self) {
        while (self.changes.len() - self.initial_changes() > self.limits.changes
            || self.bytes > self.limits.bytes)
            && let Some((oldest, size)) = self.sizes.pop_front()
        {
            self.changes.pop_front();
            self.bytes -= size;
            self.first = oldest.next();

            // Load the changes that will be dropped next into the CPU cache together, which is faster than
            // one cache miss for each.
            if self.first.get().is_multiple_of(PREFETCH_BATCH_SIZE as u64) {
                self.changes.iter().take(PREFETCH_BATCH_SIZE).for_each(Change::prefetch);
            }
        }

        let first = self.first_index();
        while let Some(oldest) = self.removed.front()
            && (oldest.index < first || self.removed_bytes > self.limits.bytes)
        {
            self.removed_bytes -= oldest.bytes;
            self.removed.pop_front();
        }
    }

    /// Returns how many of the stored changes were made by the new store itself. They do not count towards
    /// the limit, because with a short history a watch from index 1 would otherwise miss changes right away.
    fn initial_changes(&self) -> usize {
        let is_initial =
            |change: &&Arc<Change>| change.index().get() <= INITIAL_CHANGES && change.key() == INITIAL_KEY;
        if self.first.get() > INITIAL_CHANGES {
            0
        } else {
            self.changes.iter().take_while(is_initial).count()
        }
    }

    /// Returns the oldest index at which a watch can start without missing a change. It is at most one more
    /// than [`History::last_index`].
    pub(crate) fn first_index(&self) -> Index {
        self.first
    }

    /// Index of the newest change, even if it is not in the history.
    pub(crate) fn last_index(&self) -> Index {
        self.last
    }

    /// Iterates over the changes from `index` on, oldest first.
    pub(crate) fn from(&self, index: Index) -> impl Iterator<Item = &Arc<Change>> {
        self.changes.range(self.changes.partition_point(|change| change.index() < index)..)
    }

    /// Returns the newest change whose index is at most `index`.
    pub(crate) fn newest_until(&self, index: Index) -> Option<&Arc<Change>> {
        let count = self.changes.partition_point(|change| change.index() <= index);
        self.changes.get(count.checked_sub(1)?)
    }

    /// Returns the size of the keys and values of all changes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns all changes, oldest first, for a snapshot.
    pub(crate) fn to_vec(&self) -> Vec<Arc<Change>> {
        self.changes.iter().cloned().collect()
    }
}

/// Returns the memory of all nodes below a directory in bytes.
pub(super) fn directory_bytes(directory: &Node) -> usize {
    directory.descendants_with_hidden().map(Node::bytes).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::watch::testing::{limits, refresh, remove, set};

    fn indexes(history: &History, from: u64) -> Vec<u64> {
        history.from(Index::new(from)).map(|change| change.index().get()).collect()
    }

    #[test]
    fn a_new_history_is_empty() {
        let history = History::new(limits(3), Index::new(7));
        assert_eq!((history.first_index(), history.last_index()), (Index::new(8), Index::new(7)));
        assert!(indexes(&history, 0).is_empty() && indexes(&history, 8).is_empty());
    }

    #[test]
    fn without_capacity_only_the_index_is_kept() {
        let mut history = History::new(limits(0), Index::new(0));
        history.push(set("/a", 1));
        history.push(set("/a", 2));
        assert_eq!((history.first_index(), history.last_index()), (Index::new(3), Index::new(2)));
        assert!(history.to_vec().is_empty());
    }

    #[test]
    #[should_panic(expected = "in the order of their indexes")]
    fn a_change_after_a_gap_panics() {
        History::new(limits(3), Index::new(7)).push(set("/a", 9));
    }

    #[test]
    fn restoring_drops_changes_that_are_not_in_order() {
        let kept = |wanted, last, saved: &[u64]| {
            let changes = saved.iter().map(|&index| set("/a", index)).collect();
            let history = History::restore(limits(wanted), Index::new(last), changes);
            assert_eq!(history.last_index(), Index::new(last));
            indexes(&history, 0)
        };
        assert_eq!(kept(9, 5, &[3, 4, 5]), [3, 4, 5]);
        assert_eq!(kept(2, 5, &[3, 4, 5]), [4, 5], "more changes than the limit");
        assert_eq!(kept(9, 5, &[2, 4]), [2, 4], "the others were renewals");
        assert_eq!(kept(9, 5, &[4, 3, 5]), [3, 5], "not in order");
        assert_eq!(kept(9, 5, &[4, 5, 6]), [0_u64; 0], "newer than the tree");
        assert_eq!(kept(9, 1, &[1, 0, 1]), [0, 1], "no index is before 0");
        assert_eq!(kept(0, 5, &[4, 5]), [0_u64; 0]);
    }

    #[test]
    fn renewals_take_no_space() {
        let mut history = History::new(limits(2), Index::new(0));
        [set("/a", 1), set("/a", 2)].into_iter().for_each(|change| history.push(change));
        (3..=1_000).for_each(|index| history.push(refresh("/lock", index)));
        assert_eq!((history.first_index(), history.last_index()), (Index::new(1), Index::new(1_000)));
        assert_eq!((indexes(&history, 0), indexes(&history, 2)), (vec![1, 2], vec![2]));
        history.push(set("/a", 1_001));
        assert_eq!((history.first_index(), indexes(&history, 3)), (Index::new(2), vec![1_001]));
        // Earlier versions of Spinney saved TTL renewals in snapshots. Restoring drops them.
        let saved = vec![set("/a", 7), refresh("/a", 8), set("/a", 9)];
        assert_eq!(indexes(&History::restore(limits(2), Index::new(9), saved), 0), [7, 9]);
    }

    #[test]
    #[cfg(feature = "connect")]
    fn passing_indexes_clears_nothing() {
        let mut history = History::new(limits(2), Index::new(0));
        history.push(set("/a", 1));
        [9, 4].into_iter().for_each(|last| history.pass_to(Index::new(last)));
        assert_eq!((history.first_index(), history.last_index()), (Index::new(1), Index::new(9)));
        history.push(set("/a", 10));
        assert_eq!((indexes(&history, 0), indexes(&history, 2)), (vec![1, 10], vec![10]));
    }

    #[test]
    fn the_newest_change_until_an_index_is_no_renewal() {
        let mut history = History::new(limits(2), Index::new(0));
        [set("/a", 1), set("/a", 2), refresh("/a", 3), set("/a", 4)]
            .into_iter()
            .for_each(|change| history.push(change));
        let newest = |index| history.newest_until(Index::new(index)).map(|change| change.index().get());
        assert_eq!([1, 2, 3, 4, 9].map(newest), [None, Some(2), Some(2), Some(4), Some(4)]);
    }

    #[test]
    fn the_size_of_a_change_includes_keys_and_values() {
        assert_eq!(set("/a", 100).content_bytes(), 5);
        assert_eq!(remove("/a", 100).content_bytes(), 8, "the previous node counts, too");
        let mut history = History::new(HistoryLimits { bytes: 10, ..limits(9) }, Index::new(98));
        (99..=100).for_each(|index| history.push(set("/a", index)));
        assert_eq!(indexes(&history, 0), [99, 100], "4 and 5 bytes");
        history.push(set("/a", 101));
        assert_eq!(indexes(&history, 0), [100, 101]);
        history.push(set("/more_than_fits", 102));
        assert_eq!((history.first_index(), history.last_index()), (Index::new(103), Index::new(102)));
        history.push(set("/a", 103));
        assert_eq!(
            indexes(&history, 0),
            [103],
            "a change over the limit removes the earlier ones and leaves no gap"
        );
    }

    proptest! {
        /// The history returns the same changes as a list of all changes that is cut to the limits.
        #[test]
        fn the_history_behaves_like_a_list_of_all_changes(
            changes in 0_usize..8,
            bytes in 0_usize..60,
            start in 0_u64..5,
            paths in proptest::collection::vec((0_usize..20, 0..4), 0..30),
            from in 0_u64..40,
        ) {
            let limits = HistoryLimits { bytes, ..limits(changes) };
            let mut history = History::new(limits, Index::new(start));
            let (mut everything, mut last) = (Vec::new(), start);
            for (index, (length, kind)) in (start + 1..).zip(paths) {
                let path = format!("/{}", "a".repeat(length + 1));
                let change = if kind == 0 { refresh(&path, index) } else { set(&path, index) };
                history.push(Arc::clone(&change));
                if kind != 0 {
                    everything.push((index, change.content_bytes()));
                }
                last = index;
            }
            let mut space = bytes;
            let fitting = everything.iter().rev().take(changes).map_while(|&(index, bytes)| {
                space = space.checked_sub(bytes)?;
                Some(index)
            });
            let mut kept: Vec<u64> = fitting.collect();
            kept.reverse();
            let wanted: Vec<u64> = kept.iter().copied().filter(|&index| index >= from).collect();

            prop_assert_eq!(indexes(&history, from), wanted);
            prop_assert_eq!(history.last_index().get(), last);
            let dropped = everything.iter().map(|&(index, _)| index).rfind(|index| !kept.contains(index));
            prop_assert_eq!(history.first_index().get(), dropped.unwrap_or(start) + 1);
            let restored = History::restore(limits, history.last_index(), history.to_vec());
            prop_assert_eq!((restored.to_vec(), restored.bytes), (history.to_vec(), history.bytes));
        }
    }
}
