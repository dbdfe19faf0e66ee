//! The service Auth, and the rights of a call. Users and roles are those of the v2 API.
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
    // Another member may just have accepted the user, or its new password.
    call.store().latest_v3_view().await?;
    if !token::is_enabled(&call.context) {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let token = token::issue(&call.context, &call.parts, &request.name, &request.password).await?;
    Ok(AuthenticateResponse { header: current_header(&call.context), token })
}

pub(super) async fn status(call: Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    call.store().latest_v3_view().await?;
    let (header, enabled) = (current_header(&call.context), token::is_enabled(&call.context));
    // Tokens do not depend on a revision of the users, so it keeps etcd's first value.
    Ok(AuthStatusResponse { header, enabled, auth_revision: 1 })
}

/// Verified sender of a stream.
#[derive(Clone)]
pub(super) struct Caller(Login);

impl Caller {
    pub(super) async fn of(context: &ApiContext, parts: &Parts) -> Result<Self, Status> {
        let login = Login::of(context, parts).await;
        let Err(BadCredentials::Token) = login else { return Ok(Self(login?)) };
        // Another member may have issued the token, for a user or a password that this one has yet to apply.
        context.store().latest_v3_view().await?;
        Ok(Self(Login::of(context, parts).await?))
    }

    /// Reads the current rights. Call this for each request of a stream: roles can change while it is open.
    pub(super) fn rights(&self, context: &ApiContext) -> Result<Rights, Status> {
        Ok(Rights(self.0.rights(context)?))
    }
}

/// Use of a key.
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
        // The box keeps the verification of a password out of the future of each call.
        Box::pin(Caller::of(&call.context, &call.parts)).await?.rights(&call.context)
    }

    /// Whether each check passes, because authentication is disabled.
    pub(super) fn is_unlimited(&self) -> bool {
        self.0.is_none()
    }

    /// Checks that `range` lies within one pattern.
    pub(super) fn check(&self, access: Access, range: &KeyRange) -> Result<(), Status> {
        self.require(self.ranges(access).is_none_or(|allowed| allowed.iter().any(|all| all.covers(range))))
    }

    /// Checks each key that `keys` returns. It is not called if all keys are allowed.
    pub(super) fn check_keys(
        &self,
        access: Access,
        keys: impl FnOnce() -> Vec<Vec<u8>>,
    ) -> Result<(), Status> {
        let Some(allowed) = self.ranges(access) else { return Ok(()) };
        self.require(keys().iter().all(|key| allowed.iter().any(|range| range.contains(key))))
    }

    /// Checks that the caller is a user, or a guest with a right to any key.
    pub(super) fn check_user(&self) -> Result<(), Status> {
        let is_known =
            |rights: &KeyRights| rights.user().is_some() || rights.patterns(false).next().is_some();
        self.require(self.0.as_ref().is_none_or(is_known)).or_else(|_| self.check_writer())
    }

    /// Checks that the caller may write any key at all.
    pub(super) fn check_writer(&self) -> Result<(), Status> {
        self.require(self.0.as_ref().is_none_or(KeyRights::may_write))
    }

    /// Checks that the caller may write all keys.
    pub(super) fn check_all(&self) -> Result<(), Status> {
        self.require(self.ranges(Access::Write).is_none())
    }

    /// Returns the ranges to which the caller has `access`, or `None` for all keys.
    pub(super) fn ranges(&self, access: Access) -> Option<Vec<KeyRange>> {
        let patterns = self.0.as_ref()?.patterns(access == Access::Write);
        let ranges: Vec<_> = patterns.flat_map(patterns::ranges_of).collect();
        (!ranges.contains(&KeyRange::prefix([]))).then_some(ranges)
    }

    /// The user, as the author of edits.
    pub(super) fn author(&self) -> Option<Author> {
        self.0.as_ref()?.user().cloned()
    }

    fn require(&self, is_allowed: bool) -> Result<(), Status> {
        match self.0.as_ref().and_then(KeyRights::user) {
            _ if is_allowed => Ok(()),
            Some(_) => Err(Status::PERMISSION_DENIED),
            // By this error, etcd's clients notice that authentication has been enabled, and log in.
            None => Err(Status::USER_EMPTY),
        }
    }
}
