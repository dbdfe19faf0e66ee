//! Access to earlier revisions in etcd's v3 API, for reads of the past and for watches.

use std::sync::Arc;

use crate::base::node::Node;
use crate::state::replica::{Cursor, HistoryError, KeysAt, Revisions};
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

    /// Returns the keys as they were at the revision `at`. `root` must be the root directory of a view of this
    /// store.
    ///
    /// Fails if `at` is older than [`Store::revision_floor`], or newer than the revision of `root`.
    pub(crate) fn keys_at<'a>(&'a self, root: &'a Node, at: Revision) -> Result<KeysAt<'a>, HistoryError> {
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
        Ok(KeysAt::new(self.revisions(), root, at))
    }
}
