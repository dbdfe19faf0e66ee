//! Decides when permissions are checked. A member may lag behind its cluster, so its users and roles may be
//! stale.
//!
//! | request | is checked |
//! | --- | --- |
//! | a linearizable read | after the member has caught up: [`Requester::latest_permissions`] |
//! | a write | at once, and is applied only if the permissions still hold: [`EffectivePermissions::write_conditions`] |
//! | a watch, or a read in several steps | again before its data is sent: [`EffectivePermissions::refresh`] |
//!
//! An allowed write therefore costs no further round trip. A member catches up only before it refuses a
//! write, because the permission may just have been granted through another member.

use axum::http::request::Parts;

use super::credentials;
use super::permissions::EffectivePermissions;
use super::registry::{self, Registry};
#[cfg(feature = "v3")]
use super::token::TokenAge;
use crate::error::Error;
use crate::http::context::ApiContext;

/// Maximum number of times that a write is retried because its sender's user or roles have changed.
const WRITE_RETRIES_MAX: usize = 10;

/// The sender of a request, whose permissions can be looked up.
#[derive(Clone, Copy)]
pub(in crate::http) struct Requester<'a> {
    pub(super) context: &'a ApiContext,
    parts: &'a Parts,
    /// `None` if the route accepts no tokens.
    #[cfg(feature = "v3")]
    tokens: Option<TokenAge>,
}

impl<'a> Requester<'a> {
    /// Creates a requester that is identified by its password or its client certificate.
    pub(in crate::http) fn new(context: &'a ApiContext, parts: &'a Parts) -> Self {
        Self {
            context,
            parts,
            #[cfg(feature = "v3")]
            tokens: None,
        }
    }

    /// Creates a requester that may also present a token of the v3 API.
    #[cfg(feature = "v3")]
    pub(in crate::http) fn with_tokens(context: &'a ApiContext, parts: &'a Parts, age: TokenAge) -> Self {
        Self { context, parts, tokens: Some(age) }
    }

    /// Returns the permissions according to this member's own users and roles, which may be stale.
    pub(in crate::http) async fn local_permissions(self) -> EffectivePermissions {
        self.permissions_in(Registry::current(self.context.store())).await
    }

    /// Catches up with the leader, and returns permissions that reflect all changes acknowledged before the
    /// call.
    pub(in crate::http) async fn latest_permissions(self) -> Result<EffectivePermissions, Error> {
        self.context.store().catch_up_with_leader().await?;
        Ok(self.local_permissions().await)
    }

    /// Verifies the credentials against `registry`, and returns the permissions that it grants.
    pub(in crate::http) async fn permissions_in(self, registry: Registry) -> EffectivePermissions {
        #[cfg(feature = "v3")]
        if let Some(age) = self.tokens
            && let Some(principal) = super::token::identify(self.context, self.parts, &registry, age)
        {
            return EffectivePermissions::decide(principal, registry);
        }
        let principal = credentials::identify(self.context, self.parts, &registry).await;
        EffectivePermissions::decide(principal, registry)
    }

    /// Updates `permissions` to this member's current users and roles. Returns false if those have not
    /// changed.
    pub(in crate::http) async fn renew(self, permissions: &mut EffectivePermissions) -> bool {
        self.renew_in(Registry::current(self.context.store()), permissions).await
    }

    /// Updates `permissions` to the users and roles in `registry`. Returns false if those have not changed.
    pub(in crate::http) async fn renew_in(
        self,
        registry: Registry,
        permissions: &mut EffectivePermissions,
    ) -> bool {
        let has_changed = permissions.recompute(registry);
        // A login that is still valid is not verified again, so that an open stream outlives its token.
        if has_changed && permissions.check_credentials().is_err() {
            *permissions = Box::pin(self.permissions_in(permissions.registry().clone())).await;
        }
        has_changed
    }

    /// Runs `check` on `permissions`. If it fails, catches up with the leader and runs it once more, so that
    /// a grant takes effect as soon as any member has acknowledged it.
    pub(in crate::http) async fn admit<T, E: From<Error>>(
        self,
        permissions: &mut EffectivePermissions,
        mut check: impl FnMut(&EffectivePermissions) -> Result<T, E>,
    ) -> Result<T, E> {
        let refusal = match check(permissions) {
            Err(refusal) if !permissions.is_unchecked() => refusal,
            result => return result,
        };

        self.context.store().catch_up_with_leader().await?;
        if self.renew(permissions).await { check(permissions) } else { Err(refusal) }
    }
}

/// Turns the failure of one of the [`EffectivePermissions::write_conditions`] into [`Error::Busy`]. The
/// original error must not reach a client, because it contains the record of a user or role.
pub(in crate::http) fn hide_failed_condition(error: Error) -> Error {
    match error {
        Error::CompareFailed { key, .. } if key.starts_with(registry::AUTH_DIRECTORY) => Error::Busy,
        error => error,
    }
}

/// Counts how often a write was retried because users or roles had changed.
#[derive(Default)]
pub(in crate::http) struct WriteRetries(usize);

impl WriteRetries {
    /// Counts a retry. Returns false if the limit is reached.
    pub(in crate::http) fn take(&mut self) -> bool {
        self.0 += 1;
        self.0 <= WRITE_RETRIES_MAX
    }

    /// Whether a write that ended with `result` should be checked and submitted again. If so, `permissions`
    /// have been renewed. A retry is safe, because a write that fails with [`Error::Busy`] was not applied.
    pub(in crate::http) async fn should_retry<T>(
        &mut self,
        result: &Result<T, Error>,
        requester: Requester<'_>,
        permissions: &mut EffectivePermissions,
    ) -> bool {
        matches!(result, Err(Error::Busy)) && self.take() && requester.renew(permissions).await
    }
}
