//! The right that a request to one key needs, kept so that it can be checked again later.

use std::borrow::Cow;

use crate::http::auth::{Access, Denial, EffectivePermissions, Requester};
use crate::http::v2::error::ApiError;
use crate::state::tree::{Check, Command, Delete, PutCommand};
use crate::store::Store;

/// The permissions of a request's sender, and the access to a path that the request needs.
pub(super) struct PathAuthorization<'a> {
    pub(super) permissions: EffectivePermissions,
    access: Access,
    path: Cow<'a, [u8]>,
}

impl<'a> PathAuthorization<'a> {
    /// Checks that `requester` has `access` to `path`, the decoded path after `/v2/keys`.
    pub(super) async fn obtain(
        requester: Requester<'_>,
        access: Access,
        path: &'a [u8],
    ) -> Result<Self, ApiError> {
        let permissions = requester.local_permissions().await;
        let mut authorization = Self { permissions, access, path: path.into() };
        authorization.admit(requester).await?;
        Ok(authorization)
    }

    /// Checks the permissions. A read is refused without contacting the leader, because it must work without
    /// a quorum. For a linearizable read, the member has caught up already.
    pub(super) async fn admit(&mut self, requester: Requester<'_>) -> Result<(), ApiError> {
        let check =
            |permissions: &EffectivePermissions| Ok(permissions.check_v2_path(self.access, &self.path)?);
        if self.access.is_write() {
            requester.admit(&mut self.permissions, check).await
        } else {
            check(&self.permissions)
        }
    }

    /// Checks the permissions for all that `command` does, and returns the conditions of
    /// [`EffectivePermissions::confine`].
    pub(super) async fn admit_command(
        &mut self,
        requester: Requester<'_>,
        store: &Store,
        command: &Command,
    ) -> Result<Vec<Check>, ApiError> {
        // If the sender may write only a directory of this name, the decision depends on the current node.
        if let Command::Put(PutCommand { key, .. }) | Command::Delete(Delete { key, .. }) = command
            && !self.permissions.allows_file(Access::Write, key)
        {
            store.catch_up_with_leader().await?;
        }

        let check = |permissions: &EffectivePermissions| -> Result<_, ApiError> {
            // The path is checked again, because a refusal renews the permissions.
            permissions.check_v2_path(self.access, &self.path)?;
            Ok(permissions.confine(store, command)?)
        };
        requester.admit(&mut self.permissions, check).await
    }

    /// Checks that the sender still has the permission. Call this between reading data and sending it.
    pub(super) fn confirm(&mut self, store: &Store) -> Result<(), Denial> {
        self.permissions.refresh(store).check_v2_path(self.access, &self.path)
    }

    /// Copies the path, for a watch that outlives its request.
    pub(super) fn into_owned(self) -> PathAuthorization<'static> {
        PathAuthorization {
            permissions: self.permissions,
            access: self.access,
            path: self.path.into_owned().into(),
        }
    }
}
