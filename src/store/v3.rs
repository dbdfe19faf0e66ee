//! The store's side of etcd's v3 API: [`Store::enable_v3`], and the writes and reads that the HTTP server
//! uses to serve v3 requests.
//!
//! v3 numbers its writes with a counter of its own, the *revision*, which is 0 until v3 is enabled.

#[cfg(feature = "v3")]
use std::sync::Arc;

use super::Store;
use crate::base::model::edit::Author;
#[cfg(feature = "v3")]
use crate::base::node::Node;
#[cfg(feature = "v3")]
use crate::base::os::waiting;
use crate::engine::Pending;
#[cfg(feature = "v3")]
use crate::engine::SubmitMode;
use crate::error::Error;
#[cfg(feature = "v3")]
use crate::state::replica::{Cursor, HistoryError, KeysAt, Revisions};
use crate::state::tree::Command;
use crate::state::tree::v3::{self, Action};
#[cfg(feature = "v3")]
use crate::state::tree::v3::{KeyRange, Revision};

/// Result of a v3 write. The outer error is a general failure, such as a missing leader. The inner error
/// means that the request was evaluated and refused under the rules of v3.
pub type PendingV3 = Pending<Result<v3::CommandOutput, v3::Error>>;

/// Consistent, read-only view of all keys at one revision of etcd's v3 API.
#[cfg(feature = "v3")]
#[derive(Clone, Debug)]
pub(crate) struct V3View {
    pub(crate) root: Node,
    pub(crate) revision: v3::Revision,
}

/// # Enable etcd's v3 API
impl Store {
    /// Enables etcd's v3 API on all members of this store's cluster. An HTTP server with the feature `v3`
    /// then serves current `etcdctl` and client libraries, which see the same keys as this library. Further
    /// calls do nothing.
    ///
    /// This cannot be undone.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidRequest`] on a mirror. Otherwise the errors of [`Store::set`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.enable_v3()?;
    /// assert!(store.is_v3_enabled());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn enable_v3(&self) -> Result<(), Error> {
        if !self.is_v3_enabled() {
            // Catch up first, because another member may have enabled v3 already. Enabling it again could
            // fail needlessly while a member is down.
            self.engine().wait_for_linearizable_read()?;
        }
        if self.is_v3_enabled() { Ok(()) } else { self.submit_v3(Action::Enable, None).wait().map(drop) }
    }

    /// Whether [`Store::enable_v3`] has taken effect on this member. Always `false` on a mirror, which does
    /// not track v3's revisions.
    #[must_use]
    pub fn is_v3_enabled(&self) -> bool {
        !self.engine().is_mirror() && self.engine().tree().revision() != 0
    }

    /// Checks the size limits and submits a v3 write. `author` identifies the user who sent it, if known.
    pub(crate) fn submit_v3(&self, action: Action, author: Option<Author>) -> PendingV3 {
        self.submit_v3_command(v3::Command { author, ..action.into() })
    }

    /// Checks the size limits and submits a v3 write, together with its author and its conditions.
    pub(crate) fn submit_v3_command(&self, command: v3::Command) -> PendingV3 {
        match self.limit_v3(command) {
            Ok(command) => self.engine().submit(command),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn limit_v3(&self, command: v3::Command) -> Result<Command, Error> {
        if self.engine().is_mirror() {
            return Err(Error::InvalidRequest {
                reason: "a mirror has no v3 API: enable and use it on a member",
            });
        }
        self.limits().v3_action(&command.action)?;
        Ok(Command::V3(Box::new(command)))
    }
}

// Calls that only the v3 server makes.
#[cfg(feature = "v3")]
impl Store {
    /// Like [`Store::submit_v3_command`], but executes the write on the calling thread if that is faster than
    /// queueing it. The caller must be able to block for one fsync.
    pub(crate) fn write_or_submit_v3(&self, command: v3::Command) -> PendingV3 {
        match self.limit_v3(command) {
            Ok(command) => self.engine().submit_with(command, self.engine().deadline(), SubmitMode::Inline),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Returns a view of this member's local keys, which may be stale. etcd calls this a serializable read.
    /// Returns `None` while v3 is not enabled.
    pub(crate) fn v3_view(&self) -> Option<V3View> {
        let root = self.engine().tree().root().clone();
        let revision = v3::revision(&root);
        if revision == 0 || self.engine().is_mirror() {
            return None;
        }
        Some(V3View { root, revision })
    }

    /// Returns the keys that are attached to a lease on this member, in byte order.
    pub(crate) fn v3_lease_keys(&self, id: v3::LeaseId) -> Vec<Vec<u8>> {
        self.engine().tree().lease_keys(id)
    }

    /// Returns a view that reflects all writes committed before the call (a linearizable read), or `None`
    /// while v3 is not enabled.
    pub(crate) async fn latest_v3_view(&self) -> Result<Option<V3View>, Error> {
        self.catch_up_with_leader().await?;
        Ok(self.v3_view())
    }

    /// Returns this member's history of recent v3 revisions.
    pub(crate) fn revisions(&self) -> &Arc<Revisions> {
        self.engine().state().revisions()
    }

    /// Returns the revision up to which a v3 client has compacted the history. Negative if no client has
    /// compacted yet.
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
        waiting::poll_until(|| at == current || self.revisions().last() >= current);
        Ok(KeysAt::new(self.revisions(), root, at))
    }
}

/// Submits a write of the v3 API without a server, for tests.
pub fn submit_v3(store: &Store, action: Action, author: Option<Author>) -> PendingV3 {
    store.submit_v3(action, author)
}
