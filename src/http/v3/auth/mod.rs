//! etcd's `Auth` service, and the permission checks for v3 calls.
//!
//! The v3 API shares its users and roles with the v2 API. A role grants path patterns such as `/app/*`, which
//! `patterns.rs` translates into ranges of v3 keys. Handlers check their requests through [`Rights`].
//!
//! ```text
//!   token, password or certificate ─► Caller ─► roles ─► patterns ─► Rights: ranges of keys
//! ```

mod patterns;

use axum::http::request::Parts;

use super::Call;
use super::header::current_header;
use super::wire::Status;
use super::wire::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::base::model::edit::Author;
use crate::http::auth::KeyRights;
use crate::http::auth::token::{self, BadCredentials, Login};
use crate::http::context::ApiContext;
use crate::state::tree::v3::KeyRange;

pub(super) async fn authenticate(
    call: Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    // Catch up with the leader, because the user or its password may have just been set through another
    // member.
    call.store().latest_v3_view().await?;
    if !token::is_enabled(&call.context) {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let token = token::issue(&call.context, &call.parts, &request.name, &request.password).await?;
    Ok(AuthenticateResponse { header: current_header(&call.context), token })
}

pub(super) async fn status(call: Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    call.store().latest_v3_view().await?;
    let header = current_header(&call.context);
    let enabled = token::is_enabled(&call.context);
    // etcd numbers the versions of its user database. Spinney's tokens do not depend on such a number, so
    // always report etcd's initial value.
    Ok(AuthStatusResponse { header, enabled, auth_revision: 1 })
}

/// An authenticated client. A stream keeps this, so that it can reload the client's rights for each request.
#[derive(Clone)]
pub(super) struct Caller(Login);

impl Caller {
    pub(super) async fn of(context: &ApiContext, parts: &Parts) -> Result<Self, Status> {
        let login = Login::of(context, parts).await;
        let Err(BadCredentials::Token) = login else { return Ok(Self(login?)) };
        // Another member may have issued the token for a new user or password that this member has not
        // applied yet. Catch up with the leader, and try again.
        context.store().latest_v3_view().await?;
        Ok(Self(Login::of(context, parts).await?))
    }

    /// Reads the current rights. Call this for each request of a stream: roles can change while it is open.
    pub(super) fn rights(&self, context: &ApiContext) -> Result<Rights, Status> {
        Ok(Rights(self.0.rights(context)?))
    }
}

/// The kind of access to a key that a request requires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Rights of a caller; `None` while authentication is disabled.
pub(super) struct Rights(Option<KeyRights>);

impl Rights {
    pub(super) async fn of(call: &Call) -> Result<Self, Status> {
        if !token::is_enabled(&call.context) {
            return Ok(Self(None));
        }
        // Box the future that verifies passwords, so that it does not enlarge the future of every call.
        Box::pin(Caller::of(&call.context, &call.parts)).await?.rights(&call.context)
    }

    /// Whether each check passes, because authentication is disabled.
    pub(super) fn is_unlimited(&self) -> bool {
        self.0.is_none()
    }

    /// Checks that the caller has `access` to all of `range`. A single role pattern must cover the whole
    /// range.
    pub(super) fn check(&self, access: Access, range: &KeyRange) -> Result<(), Status> {
        let Some(allowed) = self.ranges(access) else { return Ok(()) };
        self.require(allowed.iter().any(|granted| granted.covers(range)))
    }

    /// Checks that the caller has `access` to every key that `keys` returns. `keys` is not called if the
    /// caller may access all keys.
    pub(super) fn check_keys(
        &self,
        access: Access,
        keys: impl FnOnce() -> Vec<Vec<u8>>,
    ) -> Result<(), Status> {
        let Some(allowed) = self.ranges(access) else { return Ok(()) };
        self.require(keys().iter().all(|key| allowed.iter().any(|range| range.contains(key))))
    }

    /// Checks that the caller is an authenticated user, or a guest who may read or write at least one key.
    pub(super) fn check_user(&self) -> Result<(), Status> {
        let Some(rights) = &self.0 else { return Ok(()) };
        let may_read = rights.patterns(false).next().is_some();
        self.require(rights.user().is_some() || may_read || rights.may_write())
    }

    /// Checks that the caller may write at least one key.
    pub(super) fn check_writer(&self) -> Result<(), Status> {
        self.require(self.0.as_ref().is_none_or(KeyRights::may_write))
    }

    /// Checks that the caller may write all keys.
    pub(super) fn check_write_all(&self) -> Result<(), Status> {
        self.require(self.ranges(Access::Write).is_none())
    }

    /// Returns the key ranges to which the caller has `access`, or `None` if the access is unrestricted.
    pub(super) fn ranges(&self, access: Access) -> Option<Vec<KeyRange>> {
        let patterns = self.0.as_ref()?.patterns(access == Access::Write);
        let ranges: Vec<_> = patterns.flat_map(patterns::ranges_of).collect();
        let all_keys = KeyRange::prefix([]);
        if ranges.contains(&all_keys) { None } else { Some(ranges) }
    }

    /// Returns the authenticated user, if any, to be recorded as the author of the call's writes.
    pub(super) fn author(&self) -> Option<Author> {
        self.0.as_ref()?.user().cloned()
    }

    fn require(&self, is_allowed: bool) -> Result<(), Status> {
        if is_allowed {
            return Ok(());
        }
        match self.0.as_ref().and_then(KeyRights::user) {
            Some(_) => Err(Status::PERMISSION_DENIED),
            // This particular error tells etcd's clients that authentication has been enabled, so that they
            // log in.
            None => Err(Status::USER_EMPTY),
        }
    }
}
