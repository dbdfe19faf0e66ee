//! etcd's v3 API in a store: [`Store::enable_v3`], and the writes and views with which a server answers its requests.

#[cfg(feature = "v3")]
mod history;

use super::Store;
use crate::base::model::edit::Author;
#[cfg(feature = "v3")]
use crate::base::node::Node;
use crate::engine::Pending;
use crate::error::Error;
use crate::state::tree::Command;
use crate::state::tree::v3::{self, Action};

/// Result of a v3 write. The outer error is that of any write, the inner one a refusal by the tree.
pub type PendingV3 = Pending<Result<v3::Reply, v3::Error>>;

/// All keys at one revision.
#[cfg(feature = "v3")]
#[derive(Clone, Debug)]
pub(crate) struct V3View {
    pub(crate) root: Node,
    pub(crate) revision: v3::Revision,
}

impl Store {
    /// Lets this store serve etcd's v3 API, on all members. An HTTP server with the feature `v3` then answers today's
    /// `etcdctl` and client libraries, with the same keys as the library has. Further calls do nothing.
    ///
    /// This cannot be undone. Versions before 0.3 can then neither open the data, nor restore a backup of it, nor be
    /// members of the cluster.
    ///
    /// # Errors
    ///
    /// [`Error::NotUpgraded`] while a member runs an earlier version, or has not been reached since this one started.
    /// [`Error::InvalidRequest`] on a mirror. Otherwise those of [`Store::set`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.enable_v3()?;
    /// assert!(store.is_v3_enabled());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn enable_v3(&self) -> Result<(), Error> {
        if !self.is_v3_enabled() {
            // Another member may have enabled it. Then it does not matter which members are down now.
            self.engine().wait_for_linearizable_read()?;
        }
        if self.is_v3_enabled() { Ok(()) } else { self.submit_v3(Action::Enable, None).wait().map(drop) }
    }

    /// Whether [`Store::enable_v3`] has taken effect on this member. Always `false` on a mirror, which has no
    /// revisions.
    #[must_use]
    pub fn is_v3_enabled(&self) -> bool {
        !self.engine().is_mirror() && self.engine().tree().revision() != 0
    }

    /// Checks the limits and submits a write. `author` is the user, if there is one.
    pub(crate) fn submit_v3(&self, action: Action, author: Option<Author>) -> PendingV3 {
        match self.v3_command(action, author) {
            Ok(command) => self.engine().submit(command),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Does the same as [`Store::submit_v3`], from a thread that can block for a sync. The thread writes the command
    /// itself if that is faster.
    #[cfg(feature = "v3")]
    pub(crate) fn write_or_submit_v3(&self, action: Action, author: Option<Author>) -> PendingV3 {
        match self.v3_command(action, author) {
            Ok(command) => self.engine().write_or_submit(command),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn v3_command(&self, action: Action, author: Option<Author>) -> Result<Command, Error> {
        if self.engine().is_mirror() {
            return Err(Error::InvalidRequest {
                reason: "a mirror has no v3 API: enable and use it on a member",
            });
        }
        self.limits().v3_action(&action)?;
        Ok(Command::V3(Box::new(v3::Command { author, ..action.into() })))
    }

    /// Returns this member's current keys: a serializable read. `None` while v3 is not enabled.
    #[cfg(feature = "v3")]
    pub(crate) fn v3_view(&self) -> Option<V3View> {
        let root = self.engine().tree().root().clone();
        let revision = v3::revision(&root);
        (revision != 0 && !self.engine().is_mirror()).then_some(V3View { root, revision })
    }

    /// Returns the keys that are attached to a lease on this member, in byte order.
    #[cfg(feature = "v3")]
    pub(crate) fn v3_lease_keys(&self, id: v3::LeaseId) -> Vec<Vec<u8>> {
        self.engine().tree().lease_keys(id)
    }

    /// Returns a view with all writes that were committed before the call: a linearizable read.
    #[cfg(feature = "v3")]
    pub(crate) async fn latest_v3_view(&self) -> Result<Option<V3View>, Error> {
        if let Some(read) = self.linearizable_read() {
            read.await?;
        }
        Ok(self.v3_view())
    }
}

/// Submits a write of the v3 API without a server, for tests.
pub fn submit_v3(store: &Store, action: Action, author: Option<Author>) -> PendingV3 {
    store.submit_v3(action, author)
}
