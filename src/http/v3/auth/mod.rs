//! etcd's `Auth` service: logging in, and managing users and roles.
//!
//! The v3 API shares its users and roles with the v2 API, so these handlers only translate messages into
//! changes of the records in [`crate::http::auth`]. They check for errors in the same order as etcd.
//!
//! Unlike the v2 API, they show `root` as it is stored: a client creates that role and grants it like any
//! other, because etcd's scripts do so. The permissions of `root` do not depend on the stored role.

pub(super) mod roles;
pub(super) mod users;

use super::Call;
use super::header::current_header;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::http::auth::{Administrator, ROOT, RecordChanges, RecordKind, Registry, User, token};

pub(super) async fn authenticate(
    call: Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    // Catch up with the leader, because the user or its password may have just been set through another
    // member.
    call.store().catch_up_with_leader().await?;
    let registry = Registry::current(call.store());
    if !registry.is_enabled() {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let token = token::issue(&call.context, &call.parts, &registry, &request.name, &request.password).await?;
    Ok(AuthenticateResponse { header: current_header(&call.context), token })
}

pub(super) async fn status(call: Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    call.store().catch_up_with_leader().await?;
    let header = current_header(&call.context);
    let enabled = Registry::current(call.store()).is_enabled();
    // etcd numbers the versions of its user database. Spinney's tokens do not depend on such a number, so
    // always report etcd's initial value.
    Ok(AuthStatusResponse { header, enabled, auth_revision: 1 })
}

/// Enables authentication. Afterwards, an unauthenticated client has no permissions, even if the role `guest`
/// grants some.
pub(super) async fn enable(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if registry.is_enabled_through_v3() {
            return Ok(());
        }
        let root: User =
            registry.stored(RecordKind::Users, ROOT.as_bytes()).ok_or(Status::ROOT_USER_MISSING)?;
        if !root.is_root() {
            return Err(Status::ROOT_ROLE_MISSING);
        }

        changes.rely_on(RecordKind::Users, ROOT.as_bytes());
        changes.enable_without_guests();
        Ok(())
    })
    .await
}

pub(super) async fn disable(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if registry.is_enabled() {
            changes.set_enabled(false);
        }
        Ok(())
    })
    .await
}

/// Catches up with the leader, and checks that the caller holds the role `root`.
async fn administrator(call: &Call) -> Result<Administrator<'_>, Status> {
    let requester = call.requester();
    Ok(Administrator::new(requester, requester.latest_permissions().await?)?)
}

/// Checks that the caller holds the role `root`, and applies the changes that `plan` records.
async fn change(
    call: &Call,
    plan: impl Fn(&Registry, &mut RecordChanges) -> Result<(), Status>,
) -> Result<HeaderResponse, Status> {
    let administrator = administrator(call).await?;
    administrator.change(plan).await?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

/// Returns the sorted names of all users or all roles.
fn all_names(registry: &Registry, kind: RecordKind) -> Vec<String> {
    registry.names(kind, true).iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

/// Checks that a new user or role can be stored under `name`, which becomes one part of a key.
fn check_name(kind: RecordKind, name: &str) -> Result<(), Status> {
    if kind.key(name.as_bytes()).is_err() {
        let message = "the name of a user or role cannot contain a slash, or be `.` or `..`: choose another";
        return Err(Status::new(Code::InvalidArgument, message));
    }
    Ok(())
}
