//! The right that a request to one key needs, kept so that it can be checked again later.

use std::borrow::Cow;

use crate::http::auth::{Access, Denial, Requester, Rights};
use crate::http::v2::error::ApiError;
use crate::state::tree::{Check, Command, Delete, PutCommand};
use crate::store::Store;

/// The rights of a request's sender, and the access to a path that the request needs.
pub(super) struct PathPermission<'a> {
    pub(super) rights: Rights,
    access: Access,
    path: Cow<'a, [u8]>,
}

impl<'a> PathPermission<'a> {
    /// Checks that `requester` has `access` to `path`, the decoded path after `/v2/keys`.
    pub(super) async fn obtain(
        requester: Requester<'_>,
        access: Access,
        path: &'a [u8],
    ) -> Result<Self, ApiError> {
        let rights = requester.local_rights().await;
        let mut permission = Self { rights, access, path: path.into() };
        permission.admit(requester).await?;
        Ok(permission)
    }

    /// Checks the rights. A read is refused without contacting the leader, because it must work without a
    /// quorum. For a linearizable read, the member has caught up already.
    pub(super) async fn admit(&mut self, requester: Requester<'_>) -> Result<(), ApiError> {
        let check = |rights: &Rights| Ok(rights.check_v2_path(self.access, &self.path)?);
        if self.access.is_write() {
            requester.admit(&mut self.rights, check).await
        } else {
            check(&self.rights)
        }
    }

    /// Checks the rights for all that `command` does, and returns the conditions of [`Rights::confine`].
    pub(super) async fn admit_command(
        &mut self,
        requester: Requester<'_>,
        store: &Store,
        command: &Command,
    ) -> Result<Vec<Check>, ApiError> {
        // If the sender may write only a directory of this name, the decision depends on the current node.
        if let Command::Put(PutCommand { key, .. }) | Command::Delete(Delete { key, .. }) = command
            && !self.rights.allows_file(Access::Write, key)
        {
            store.catch_up_with_leader().await?;
        }

        let check = |rights: &Rights| -> Result<_, ApiError> {
            // The path is checked again, because a refusal renews the rights.
            rights.check_v2_path(self.access, &self.path)?;
            Ok(rights.confine(store, command)?)
        };
        requester.admit(&mut self.rights, check).await
    }

    /// Checks that the sender still has the permission. Call this between reading data and sending it.
    pub(super) fn confirm(&mut self, store: &Store) -> Result<(), Denial> {
        self.rights.refresh(store).check_v2_path(self.access, &self.path)
    }

    /// Copies the path, for a watch that outlives its request.
    pub(super) fn into_owned(self) -> PathPermission<'static> {
        PathPermission { rights: self.rights, access: self.access, path: self.path.into_owned().into() }
    }
}
