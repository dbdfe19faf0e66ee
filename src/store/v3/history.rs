//! Access to earlier revisions in etcd's v3 API, for reads of the past and for watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::node::Node;
use crate::state::replica::{Cursor, HistoryError, Revisions};
use crate::state::tree::v3::{self, KeyRange, Revision};
use crate::store::Store;

impl Store {
    /// Returns this member's history of recent v3 revisions.
    pub(crate) fn revisions(&self) -> &Arc<Revisions> {
        self.engine().state().revisions()
    }

    /// Returns the revision up to which a v3 client has compacted the history. Negative if none has done so
    /// yet.
    pub(crate) fn compacted(&self) -> Revision {
        self.engine().tree().compacted()
    }

    /// Returns the oldest revision that clients can read on this member: the last compaction or the start of
    /// the local history, whichever is later.
    pub(crate) fn revision_floor(&self) -> Revision {
        self.compacted().max(self.revisions().first())
    }

    /// Creates a cursor over the events for the keys in `range`, starting at the revision `from`. The cursor
    /// ignores compactions, and reads whatever the local history still contains.
    pub(crate) fn cursor(&self, range: KeyRange, from: Revision) -> Cursor {
        Cursor::new(self.revisions(), range, from)
    }

    /// Iterates over the keys in `range` as they were at the revision `at`, in key order. `root` must be the
    /// root directory of a view of this store.
    ///
    /// Fails if `at` is older than [`Store::revision_floor`], or newer than the revision of `root`.
    pub(crate) fn range_at<'a>(
        &self,
        root: &'a Node,
        range: &'a KeyRange,
        at: Revision,
    ) -> Result<impl Iterator<Item = Node> + use<'a>, HistoryError> {
        let current = v3::revision(root);
        let floor = self.revision_floor();
        if at > current {
            return Err(HistoryError::Future);
        }
        // Reading at the view's own revision needs no history, so allow it even if the history has dropped
        // that revision since the view was taken.
        if at < floor && (at < current || at < v3::compacted(root)) {
            return Err(HistoryError::Compacted { floor });
        }

        // A writer applies a command to the tree first, and adds it to the history right afterwards. If the
        // view was taken in between, wait for that writer.
        while at < current && self.revisions().last() < current {
            std::thread::yield_now();
        }
        Ok(merge(v3::range(root, range), self.revisions().undo(range, at, current)?))
    }
}

/// Rolls the current `files` back to an earlier revision. `earlier` maps each key that has changed since then
/// to its old file, or to `None` if it did not exist. Both inputs and the result are sorted by key.
fn merge<'a>(
    files: impl Iterator<Item = &'a Node>,
    earlier: BTreeMap<Vec<u8>, Option<Node>>,
) -> impl Iterator<Item = Node> {
    let mut files = files.peekable();
    let mut earlier = earlier.into_iter().peekable();
    let key = |file: &'a Node| v3::key_of(file.key()).unwrap_or_default();
    std::iter::from_fn(move || {
        while let Some((changed, _)) = earlier.peek() {
            if let Some(unchanged) = files.next_if(|file| *key(file) < **changed) {
                return Some(unchanged.clone());
            }

            // Skip the current version of the changed key, and yield its old version if there was one.
            files.next_if(|file| *key(file) == **changed);
            if let Some((_, Some(old_file))) = earlier.next() {
                return Some(old_file);
            }
        }
        files.next().cloned()
    })
}
