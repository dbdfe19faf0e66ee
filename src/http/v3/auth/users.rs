//! The methods of etcd's `Auth` service that manage users.

use super::{administrator, all_names, change, check_name};
use crate::http::auth::RecordKind::{Roles, Users};
use crate::http::auth::{ROOT, RecordChanges, Registry, User};
use crate::http::v3::Call;
use crate::http::v3::header::current_header;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};

pub(in crate::http::v3) async fn add(call: Call, request: UserAddRequest) -> Result<HeaderResponse, Status> {
    // Check the permissions first, so that an unauthorized client cannot keep the server busy with hashing.
    let administrator = administrator(&call).await?;
    let UserAddRequest { name, password, options, hashed_password } = request;
    if name.is_empty() {
        return Err(Status::USER_EMPTY);
    }
    check_name(Users, &name)?;
    refuse_foreign_hash(&hashed_password)?;

    // No password matches an empty hash, so such a user can log in only with a client certificate.
    let hash =
        if options.no_password { String::new() } else { call.context.passwords().hash(password).await };
    let user = User { user: name, password: hash, ..User::default() };
    let added = administrator.change(|registry, changes| {
        if registry.contains(Users, user.user.as_bytes()) {
            return Err(Status::USER_EXISTS);
        }
        save(changes, &user)
    });
    added.await?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

/// Returns the roles of a user. As in etcd, each user may look up itself.
pub(in crate::http::v3) async fn get(call: Call, request: NameRequest) -> Result<RolesResponse, Status> {
    let permissions = call.requester().latest_permissions().await?;
    if permissions.user().is_none_or(|user| user.user != request.name) {
        permissions.check_root()?;
    }

    let mut roles = find(permissions.registry(), &request.name)?.roles.unwrap_or_default();
    roles.sort_unstable();
    Ok(RolesResponse { header: current_header(&call.context), roles })
}

pub(in crate::http::v3) async fn list(call: Call, _: Empty) -> Result<UserListResponse, Status> {
    let users = all_names(administrator(&call).await?.registry(), Users);
    Ok(UserListResponse { header: current_header(&call.context), users })
}

pub(in crate::http::v3) async fn delete(call: Call, request: NameRequest) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if request.name == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        find(registry, &request.name)?;
        Ok(changes.remove(Users, request.name.as_bytes())?)
    })
    .await
}

pub(in crate::http::v3) async fn change_password(
    call: Call,
    request: UserChangePasswordRequest,
) -> Result<HeaderResponse, Status> {
    let administrator = administrator(&call).await?;
    let UserChangePasswordRequest { name, password, hashed_password } = request;
    refuse_foreign_hash(&hashed_password)?;

    // A request without a password removes the old password. The request must not open the account to
    // everyone.
    let hash =
        if password.is_empty() { String::new() } else { administrator.hash_password(&name, &password).await };
    let changed = administrator.change(|registry, changes| {
        save(changes, &User { password: hash.clone(), ..find(registry, &name)? })
    });
    changed.await?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

pub(in crate::http::v3) async fn grant_role(
    call: Call,
    request: UserGrantRoleRequest,
) -> Result<HeaderResponse, Status> {
    let role = &request.role;
    change(&call, |registry, changes| {
        let mut user = find(registry, &request.user)?;
        if role != ROOT && !registry.contains(Roles, role.as_bytes()) {
            return Err(Status::ROLE_NOT_FOUND);
        }
        if user.has_role(role) {
            return Ok(());
        }

        let roles = user.roles.get_or_insert_default();
        roles.push(role.clone());
        roles.sort_unstable();
        changes.rely_on(Roles, role.as_bytes());
        save(changes, &user)
    })
    .await
}

pub(in crate::http::v3) async fn revoke_role(
    call: Call,
    request: UserRevokeRoleRequest,
) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if request.name == ROOT && request.role == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        let user = find(registry, &request.name)?;
        if !user.has_role(&request.role) {
            return Err(Status::ROLE_NOT_GRANTED);
        }
        save_without_role(changes, user, &request.role)
    })
    .await
}

pub(super) fn find(registry: &Registry, name: &str) -> Result<User, Status> {
    registry.stored(Users, name.as_bytes()).ok_or(Status::USER_NOT_FOUND)
}

pub(super) fn save_without_role(
    changes: &mut RecordChanges,
    mut user: User,
    role: &str,
) -> Result<(), Status> {
    user.roles.get_or_insert_default().retain(|held| held != role);
    save(changes, &user)
}

fn save(changes: &mut RecordChanges, user: &User) -> Result<(), Status> {
    Ok(changes.put(Users, user.user.as_bytes(), user)?)
}

/// Refuses etcd's bcrypt hashes, which Spinney cannot verify. Ignoring the hash would set an empty password.
fn refuse_foreign_hash(hashed_password: &str) -> Result<(), Status> {
    if hashed_password.is_empty() {
        return Ok(());
    }
    Err(Status::new(
        Code::InvalidArgument,
        "Spinney hashes passwords itself: send `password`, not `hashedPassword`",
    ))
}
