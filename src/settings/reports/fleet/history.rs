//! [`DirectoryHistory`]: the edits of one directory, as far as the store still knows them.
//!
//! Between two edits, a directory is in one *state*. Replicas report the index of the whole store at which
//! they have read the directory, so two replicas in the same state usually report different indexes. The
//! directory's history maps each index to its state.
//!
//! ```text
//!   index    … 10 … 14 │ 15 16 │ 17 … 30 │ 31 │ 32 …
//!             state 1  │ edit  │ state 2 │edit│ state 3 (current)
//! ```
//!
//! # Limits
//!
//! Edits and deletions are found in the edit log, which keeps only recent edits.
//!
//! - If the directory is missing and its deletion has left the edit log, the store cannot tell how often the
//!   directory was recreated. It assumes a single deletion.
//! - If the directory was recreated and its deletion has left the edit log, the store cannot tell whether an
//!   older index precedes the deletion. A settings record with the old values is then used only if a running
//!   replica reports exactly the record's index. A replica with such an old index may also have seen the
//!   directory missing, so while it runs, another replica may start with the defaults.
//! - The listed edits omit expiries and leases. If the directory is known to have had a key with a TTL or a lease, only
//!   the states that the watch history covers are rebuilt. An earlier write of such a key is inferred from the
//!   index of its node, which a renewal changes too. So a replica that refuses an edit reports the last index at which the
//!   store had its values.
//! - If `edits(0)` disables the edit log, the watch history is used instead, and two writes in the same
//!   millisecond count as one edit.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::model::edit::Edit;
use crate::base::model::event::{Change, Effect};
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::state::tree::is_permanent;
use crate::state::watch::{Filter, UndoableHistory};
use crate::store::Store;

/// The edits of one directory in a range of indexes.
#[derive(Debug, Default)]
pub(crate) struct DirectoryHistory {
    /// `edits` lists all edits of permanent keys after this store index. Earlier edits were not loaded, or
    /// the store's history no longer contains them.
    pub(crate) known_since: Index,
    /// The oldest index whose state the watch history can rebuild. Unlike the listed edits, it covers expiries.
    pub(crate) watched_since: Index,
    /// Whether the directory is known to have, or to have had, a key with a TTL or a lease.
    pub(crate) has_ttl_keys: bool,
    /// The index of the last known write or renewal of such a key up to `watched_since`. `edits` may lack this write, so an
    /// earlier index can have the [number](Self::state_number) of a later state, but not its content.
    pub(crate) last_unwatched_write: Index,
    /// The index of the directory's last write before the listed edits. It is inferred from the nodes'
    /// modification indexes. A deletion leaves no node behind, so the directory may still have lost a key
    /// between this index and `known_since`. Nodes with a TTL are not considered.
    pub(crate) last_earlier_write: Index,
    /// The index at which the directory was last created, as far as is known. Earlier states belong to a
    /// directory that was deleted, or to the time before the directory existed.
    pub(crate) created: Index,
    /// The edits, oldest first.
    pub(crate) edits: Vec<DirectoryEdit>,
}

/// The changes that one write or transaction has made in the directory.
#[derive(Debug)]
pub(crate) struct DirectoryEdit {
    /// Index just before the transaction. Only the edit log knows whether the transaction begins with a
    /// hidden key.
    pub(crate) previous: Index,
    /// Index of the last change.
    pub(crate) index: Index,
    pub(crate) changes: Vec<Arc<Change>>,
}

impl DirectoryEdit {
    /// Whether the edit has changed `key`, a key below it, or a directory above it.
    pub(crate) fn touches(&self, key: &Key) -> bool {
        self.changes.iter().any(|change| change.key().is_nested_with(key))
    }

    /// Whether the edit has deleted `key` or a directory above it, and has not written it again.
    pub(crate) fn deletes(&self, key: &Key) -> bool {
        let last = self.changes.iter().rfind(|change| change.key().is_nested_with(key));
        last.is_some_and(|change| change.action.is_removal() && key.is_within(change.key()))
    }
}

impl DirectoryHistory {
    /// Reads the edits of `dir` up to the index `until`. It goes back far enough to include the last edit at
    /// or before the index `from`, if the store still knows that edit.
    pub(crate) fn read(store: &Store, dir: &Key, from: Index, until: Index) -> Self {
        // A write becomes visible in the tree before it reaches the edit log. This call waits for the log to
        // catch up.
        store.view_with_history(Index::new(u64::MAX));

        // Collect the directory's edits from the edit log, newest first. Holding the log's lock blocks writes
        // to the store, so stop at the first edit at or before the index `from`.
        let filter = filter_for(dir);
        let log = store.engine().state().edits();
        let mut logged_since = log.oldest();
        let mut logged = Vec::new();
        for edit in log.edits(until, |change| filter.matches(change)) {
            let previous = edit.previous;
            let is_early_enough = edit.index <= from;
            logged.push(edit);
            if is_early_enough {
                // An edit of a key with a TTL can outlast later edits of other keys.
                logged_since = previous.max(log.oldest_for(dir));
                break;
            }
        }
        drop(log);

        Self::with_edits(store, dir, logged, logged_since, until)
    }

    /// Builds the directory's history from two sources: `logged`, which lists all edits of `dir` in the edit
    /// log after the index `logged_since`, and the watch history of `store`. The watch history supplies
    /// expiries and the changes of keys that are kept alive, which are no edits, and is the only source if the edit log is
    /// disabled.
    fn with_edits(store: &Store, dir: &Key, logged: Vec<Edit>, logged_since: Index, until: Index) -> Self {
        let (view, history) = store.view_with_history(Index::default());
        let known_since = logged_since.min(complete_since(&history)).min(until);
        let filter = filter_for(dir);
        let is_wanted = |change: &Change| {
            known_since < change.index() && change.index() <= until && filter.matches(change)
        };

        let current = view.root().descendant(dir);
        let watched_since = complete_since(&history).max(undoable_since(&history)).min(until);
        let recent = history.changes.iter().filter(|effect| filter.matches(&effect.change));
        let replaced =
            recent.filter_map(|effect| effect.removed.as_ref().or(effect.change.prev_node.as_ref()));
        let mut has_ttl_keys = false;
        let mut last_unwatched_write = Index::default();
        for file in current.into_iter().chain(replaced).flat_map(files) {
            if !is_permanent(file) && file.key().is_within(dir) {
                has_ttl_keys = true;
                // A renewal counts too, because the node does not tell it from a write.
                let written = file.modified();
                if written <= watched_since {
                    last_unwatched_write = last_unwatched_write.max(written);
                }
            }
        }

        // Merge the changes from the watch history and the edit log, ordered by index. If both contain a
        // change, the edit log's entry wins, because only it says which transaction the change belongs to.
        let mut changes = BTreeMap::new();
        for effect in history.changes {
            if is_wanted(&effect.change) {
                changes.insert(effect.change.index(), (effect.change, None));
            }
        }
        for edit in logged {
            for change in edit.changes {
                if is_wanted(&change) {
                    changes.insert(change.index(), (change, Some(edit.previous)));
                }
            }
        }
        let edits = group_into_edits(&Vec::from_iter(changes.into_values()));

        // The change that deletes a directory does not contain the nodes below it.
        let mut changes = edits.iter().flat_map(|edit| &edit.changes);
        let has_lost_nodes = changes.any(|change| change.action.is_removal() && change.node.is_dir());
        let earlier = if has_lost_nodes { store.local_node_at(dir, known_since) } else { None };
        let last_earlier_write = last_write_until(known_since, earlier.as_ref().or(current), &edits);
        let created = last_creation(dir, current, &edits);
        Self {
            known_since,
            watched_since,
            has_ttl_keys,
            last_unwatched_write,
            last_earlier_write,
            created,
            edits,
        }
    }

    /// Returns the oldest index from which the store knows every state of the directory, with all its keys.
    pub(crate) fn rebuildable_since(&self) -> Index {
        if self.has_ttl_keys { self.watched_since } else { self.known_since }
    }

    /// Returns the index of the directory's newest change. If no edits are listed, the index is estimated
    /// from the nodes' modification indexes, which misses deletions and keys with a TTL.
    pub(crate) fn last_change(&self) -> Index {
        self.edits.last().map_or(self.last_earlier_write, |edit| edit.index)
    }

    /// Numbers the directory's states (its contents between two edits) in order, and returns the number of
    /// the state at `index`. Two indexes get the same number if no edit lies between them. The oldest known
    /// state is 1, and all states before it are 0.
    pub(crate) fn state_number(&self, index: Index) -> usize {
        if index < self.last_earlier_write { 0 } else { 1 + self.edits_until(index) }
    }

    /// Returns the first index at which the directory certainly had the same content as at `index`.
    pub(crate) fn start_of_state(&self, index: Index) -> Index {
        let earliest = index.min(self.rebuildable_since());
        self.previous_edit(index).map_or(earliest, |edit| edit.index.max(earliest))
    }

    /// Returns the last index at which the directory certainly had the same content as at `index`. Returns
    /// `None` if it has not been edited since. If `index` is before [`Self::rebuildable_since`], the next
    /// edit is unknown, so `index` itself is returned.
    pub(crate) fn end_of_state(&self, index: Index) -> Option<Index> {
        if index < self.rebuildable_since() {
            return Some(index);
        }
        self.next_edit(index).map(|edit| edit.previous.max(index))
    }

    /// Returns the last known edit at or before `index`.
    pub(crate) fn previous_edit(&self, index: Index) -> Option<&DirectoryEdit> {
        self.edits[..self.edits_until(index)].last()
    }

    /// Returns the first known edit after `index`.
    pub(crate) fn next_edit(&self, index: Index) -> Option<&DirectoryEdit> {
        self.edits.get(self.edits_until(index))
    }

    /// Counts the known edits at or before `index`.
    fn edits_until(&self, index: Index) -> usize {
        self.edits.partition_point(|edit| edit.index <= index)
    }
}

fn last_creation(dir: &Key, current: Option<&Node>, edits: &[DirectoryEdit]) -> Index {
    if let Some(current) = current.filter(|current| current.is_dir()) {
        return current.created();
    }
    // Each `set` resets a file's creation index, and a deleted directory is left only in its deletion.
    let pair = edits.windows(2).rfind(|pair| pair[0].deletes(dir) && !pair[1].deletes(dir));
    let changes = || edits.iter().flat_map(|edit| &edit.changes);
    let new_file = changes().rfind(|change| change.key() == dir && change.prev_node.is_none());
    let made = pair.map(|pair| pair[1].index).max(new_file.map(|change| change.index()));
    let replaced = changes().filter_map(|change| change.prev_node.as_ref());
    let deleted = replaced.filter(|node| node.is_dir() && dir.is_within(node.key()));
    deleted.map(Node::created).chain(made).max().unwrap_or_default()
}

/// Returns a filter for the changes that affect the settings in `dir`: all changes at or below it, except to
/// hidden keys.
fn filter_for(dir: &Key) -> Filter {
    Filter { key: dir.clone(), recursive: true, hidden: false }
}

/// Returns the index after which `history` contains only complete transactions. The history evicts changes
/// one at a time, so the beginning of its oldest transaction may be missing.
fn complete_since(history: &UndoableHistory) -> Index {
    if history.first.get() <= 1 {
        return Index::default();
    }

    // The changes of the oldest transaction are recognized by their common timestamp.
    let mut transactions = history.changes.chunk_by(|one, next| one.change.time == next.change.time);
    match transactions.next() {
        Some([.., last]) => last.change.index(),
        _ => history.last,
    }
}

/// Returns the index after which all changes in `history` can be undone. A restart drops the content of
/// deleted directories from the watch history.
fn undoable_since(history: &UndoableHistory) -> Index {
    let is_final = |Effect { change, removed, .. }: &&Effect| {
        change.action.is_removal() && change.node.is_dir() && removed.is_none()
    };
    history.changes.iter().rfind(is_final).map(|effect| effect.change.index()).unwrap_or_default()
}

/// Iterates over the files at and below `top`, except for hidden ones.
pub(crate) fn files(top: &Node) -> impl Iterator<Item = &Node> {
    std::iter::once(top).chain(top.descendants()).filter(|node| !node.is_dir())
}

/// Returns the file at `key`, if the file is `top` or lies below it.
pub(crate) fn file_at<'a>(top: &'a Node, key: &Key) -> Option<&'a Node> {
    let node = if top.key() == key { top } else { top.descendant(key::below(key, top.key())?)? };
    (!node.is_dir()).then_some(node)
}

/// Groups changes into one edit per transaction. Each change is paired with the index before its edit, or
/// with `None` if the edit log does not contain it.
fn group_into_edits(changes: &[(Arc<Change>, Option<Index>)]) -> Vec<DirectoryEdit> {
    let groups = changes.chunk_by(|(one, one_edit), (next, next_edit)| match (one_edit, next_edit) {
        (Some(one_edit), Some(next_edit)) => one_edit == next_edit,
        // The watch history does not record where a transaction ends, so group by timestamp. This may merge
        // two writes from the same millisecond, but it never splits a transaction, which would produce a
        // state that never existed.
        _ => one.time == next.time,
    });
    let to_edit = |group: &[(Arc<Change>, Option<Index>)]| {
        let changes: Vec<_> = group.iter().map(|(change, _)| Arc::clone(change)).collect();
        let before_first = Index::new(changes[0].index().get() - 1);
        let previous = group.iter().filter_map(|(_, previous)| *previous).fold(before_first, Index::min);
        DirectoryEdit { previous, index: changes[changes.len() - 1].index(), changes }
    };
    groups.map(to_edit).collect()
}

/// Returns the index of the directory's last write at or before `index`. It looks at the modification indexes
/// of the `current` nodes, and of the old nodes that `edits` replaced. Nodes with a TTL are ignored, because
/// a renewal changes their index but not their content. Returns 0 if no node qualifies.
fn last_write_until(index: Index, current: Option<&Node>, edits: &[DirectoryEdit]) -> Index {
    let current = current.into_iter().flat_map(|top| std::iter::once(top).chain(top.descendants()));
    let replaced = edits.iter().flat_map(|edit| &edit.changes).filter_map(|change| change.prev_node.as_ref());
    let permanent = current.chain(replaced).filter(|node| node.deadline().is_none());
    permanent.map(Node::modified).filter(|modified| *modified <= index).max().unwrap_or_default()
}
