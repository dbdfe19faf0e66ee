//! The past of v3's keys: the floor, reads at earlier revisions, and cursors.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::node::Node;
use crate::state::replica::{Cursor, HistoryError, Revisions};
use crate::state::tree::v3::{self, KeyRange, Revision};
use crate::store::Store;

impl Store {
    /// History of v3 on this member.
    pub(crate) fn revisions(&self) -> &Arc<Revisions> {
        self.engine().state().revisions()
    }

    /// Revision of the last compaction; negative before the first.
    pub(crate) fn compacted(&self) -> Revision {
        self.engine().tree().compacted()
    }

    /// Oldest revision that this member serves: that of the last compaction, unless its history begins later.
    pub(crate) fn revision_floor(&self) -> Revision {
        self.compacted().max(self.revisions().first())
    }

    /// Creates a cursor for the events in `range` from the revision `from` on. A compaction does not concern it.
    pub(crate) fn cursor(&self, range: KeyRange, from: Revision) -> Cursor {
        Cursor::new(self.revisions(), range, from)
    }

    /// Iterates over the files that the keys in `range` had at the revision `at`, in the order of the keys. `root` is
    /// that of a view of this store.
    ///
    /// Fails if `at` is below the floor, or after the revision of `root`.
    pub(crate) fn range_at<'a>(
        &self,
        root: &'a Node,
        range: &'a KeyRange,
        at: Revision,
    ) -> Result<impl Iterator<Item = Node> + use<'a>, HistoryError> {
        let (current, floor) = (v3::revision(root), self.revision_floor());
        if at > current {
            return Err(HistoryError::Future);
        }
        // The view has its own revision, however fast the history moves on.
        if at < floor && (at < current || at < v3::compacted(root)) {
            return Err(HistoryError::Compacted { floor });
        }
        // A command is applied first, and then added to the history, by the same thread.
        while at < current && self.revisions().last() < current {
            std::thread::yield_now();
        }
        Ok(merge(v3::range(root, range), self.revisions().undo(range, at, current)?))
    }
}

/// Replaces, adds and removes `files` as `earlier` says. Both are in the order of their keys.
fn merge<'a>(
    files: impl Iterator<Item = &'a Node>,
    earlier: BTreeMap<Vec<u8>, Option<Node>>,
) -> impl Iterator<Item = Node> {
    let (mut files, mut earlier) = (files.peekable(), earlier.into_iter().peekable());
    let key = |file: &'a Node| v3::key_of(file.key()).unwrap_or_default();
    let next = move || {
        let Some((changed, _)) = earlier.peek() else { return files.next().cloned().map(Some) };
        if let Some(file) = files.next_if(|file| *key(file) < **changed) {
            return Some(Some(file.clone()));
        }
        files.next_if(|file| *key(file) == **changed);
        earlier.next().map(|(_, file)| file)
    };
    std::iter::from_fn(next).flatten()
}
