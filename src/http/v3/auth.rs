//! etcd's `Auth` service: logging in, and managing users and roles.
//!
//! The v3 API shares its users and roles with the v2 API, so these handlers only translate messages into
//! changes of the records in [`crate::http::auth`]. They check for errors in the same order as etcd.
//!
//! Unlike the v2 API, they show `root` as it is stored: a client creates that role and grants it like any
//! other, because etcd's scripts do so. The permissions of `root` do not depend on the stored role.
//!
//! A permission on a key or a prefix is stored as a pattern in the role's list for reading, for writing, or
//! in both.

use std::collections::BTreeMap;

use super::Call;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::http::auth::RecordKind::{self, Roles, Users};
use crate::http::auth::ranges::{pattern_of, ranges_of};
use crate::http::auth::{Administrator, ROOT, RecordChanges, Registry, Role, User, token};
use crate::state::tree::v3::KeyRange;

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
    Ok(AuthenticateResponse { header: call.current_header(), token })
}

pub(super) async fn status(call: Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    call.store().catch_up_with_leader().await?;
    let header = call.current_header();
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
    Ok(HeaderResponse { header: call.current_header() })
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

pub(super) async fn user_add(call: Call, request: UserAddRequest) -> Result<HeaderResponse, Status> {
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
        save_user(changes, &user)
    });
    added.await?;
    Ok(HeaderResponse { header: call.current_header() })
}

/// Returns the roles of a user. As in etcd, each user may look up itself.
pub(super) async fn user_get(call: Call, request: NameRequest) -> Result<RolesResponse, Status> {
    let permissions = call.requester().latest_permissions().await?;
    if permissions.user().is_none_or(|user| user.user != request.name) {
        permissions.check_root()?;
    }

    let mut roles = find_user(permissions.registry(), &request.name)?.roles.unwrap_or_default();
    roles.sort_unstable();
    Ok(RolesResponse { header: call.current_header(), roles })
}

pub(super) async fn user_list(call: Call, _: Empty) -> Result<UserListResponse, Status> {
    let users = all_names(administrator(&call).await?.registry(), Users);
    Ok(UserListResponse { header: call.current_header(), users })
}

pub(super) async fn user_delete(call: Call, request: NameRequest) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if request.name == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        find_user(registry, &request.name)?;
        Ok(changes.remove(Users, request.name.as_bytes())?)
    })
    .await
}

pub(super) async fn user_change_password(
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
        save_user(changes, &User { password: hash.clone(), ..find_user(registry, &name)? })
    });
    changed.await?;
    Ok(HeaderResponse { header: call.current_header() })
}

pub(super) async fn user_grant_role(
    call: Call,
    request: UserGrantRoleRequest,
) -> Result<HeaderResponse, Status> {
    let role = &request.role;
    change(&call, |registry, changes| {
        let mut user = find_user(registry, &request.user)?;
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
        save_user(changes, &user)
    })
    .await
}

pub(super) async fn user_revoke_role(
    call: Call,
    request: UserRevokeRoleRequest,
) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        if request.name == ROOT && request.role == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        let mut user = find_user(registry, &request.name)?;
        if !user.has_role(&request.role) {
            return Err(Status::ROLE_NOT_GRANTED);
        }
        user.roles.get_or_insert_default().retain(|held| *held != request.role);
        save_user(changes, &user)
    })
    .await
}

fn find_user(registry: &Registry, name: &str) -> Result<User, Status> {
    registry.stored(Users, name.as_bytes()).ok_or(Status::USER_NOT_FOUND)
}

fn save_user(changes: &mut RecordChanges, user: &User) -> Result<(), Status> {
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

pub(super) async fn role_add(call: Call, request: NameRequest) -> Result<HeaderResponse, Status> {
    let name = &request.name;
    change(&call, |registry, changes| {
        if name.is_empty() {
            return Err(Status::ROLE_EMPTY);
        }
        check_name(Roles, name)?;
        if registry.contains(Roles, name.as_bytes()) {
            return Err(Status::ROLE_EXISTS);
        }
        Ok(changes.put(Roles, name.as_bytes(), &Role { role: name.clone(), ..Role::default() })?)
    })
    .await
}

/// Returns the permissions of a role. As in etcd, each user may read its own roles.
pub(super) async fn role_get(call: Call, request: RoleRequest) -> Result<RoleGetResponse, Status> {
    let permissions = call.requester().latest_permissions().await?;
    if permissions.user().is_none_or(|user| !user.has_role(&request.role)) {
        permissions.check_root()?;
    }

    let perm = permissions_of(&find_role(permissions.registry(), &request.role)?);
    Ok(RoleGetResponse { header: call.current_header(), perm })
}

pub(super) async fn role_list(call: Call, _: Empty) -> Result<RolesResponse, Status> {
    let roles = all_names(administrator(&call).await?.registry(), Roles);
    Ok(RolesResponse { header: call.current_header(), roles })
}

pub(super) async fn role_delete(call: Call, request: RoleRequest) -> Result<HeaderResponse, Status> {
    let role = &request.role;
    change(&call, |registry, changes| {
        if role == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        find_role(registry, role)?;
        Ok(changes.remove_role(role.as_bytes())?)
    })
    .await
}

/// Adds a permission to a role. As in etcd, it replaces an earlier permission on the same range.
pub(super) async fn role_grant_permission(
    call: Call,
    request: RoleGrantPermissionRequest,
) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        let permission = request.perm.as_ref().ok_or(Status::PERMISSION_NOT_GIVEN)?;
        let range = requested_range(&permission.key, &permission.range_end);
        let lacks_key = range.key.is_empty() && !range.is_open();
        if lacks_key || !range.contains(&range.key) {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        let mut role = find_role(registry, &request.name)?;
        let pattern = pattern_of(&range).ok_or_else(|| inexpressible(&range))?;

        remove_range(&mut role, &range)?;
        let kv = &mut role.permissions.kv;
        let lists = match permission.kind {
            PermissionType::Read => vec![&mut kv.read],
            PermissionType::Write => vec![&mut kv.write],
            PermissionType::ReadWrite => vec![&mut kv.read, &mut kv.write],
        };
        for list in lists {
            let patterns = list.get_or_insert_default();
            patterns.push(pattern.clone());
            patterns.sort_unstable();
        }
        Ok(changes.put(Roles, request.name.as_bytes(), &role)?)
    })
    .await
}

pub(super) async fn role_revoke_permission(
    call: Call,
    request: RoleRevokePermissionRequest,
) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        let mut role = find_role(registry, &request.role)?;
        if !remove_range(&mut role, &requested_range(&request.key, &request.range_end))? {
            return Err(Status::PERMISSION_NOT_GRANTED);
        }
        Ok(changes.put(Roles, request.role.as_bytes(), &role)?)
    })
    .await
}

fn find_role(registry: &Registry, name: &str) -> Result<Role, Status> {
    registry.stored(Roles, name.as_bytes()).ok_or(Status::ROLE_NOT_FOUND)
}

/// Returns the range of a permission. Clients spell "all keys" as the keys from a zero byte on, which is the
/// same as the empty prefix, because no key is empty.
fn requested_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    if key == [0] && range_end == [0] { KeyRange::prefix([]) } else { KeyRange::new(key, range_end) }
}

/// Removes the patterns that stand for `range`. Returns false if there are none.
fn remove_range(role: &mut Role, range: &KeyRange) -> Result<bool, Status> {
    let kv = &mut role.permissions.kv;
    let mut was_granted = false;
    for patterns in [&mut kv.read, &mut kv.write].into_iter().flatten() {
        for pattern in patterns.extract_if(.., |pattern| ranges_of(pattern).contains(range)) {
            if ranges_of(&pattern).len() > 1 {
                let message =
                    format!("this range is a part of the pattern {pattern}: use `spinney role revoke`");
                return Err(Status::new(Code::FailedPrecondition, message));
            }
            was_granted = true;
        }
    }
    Ok(was_granted)
}

/// Translates the patterns of a role into permissions, sorted by their keys.
fn permissions_of(role: &Role) -> Vec<Permission> {
    let kv = &role.permissions.kv;
    let mut kinds = BTreeMap::new();
    for (patterns, kind) in [(&kv.read, PermissionType::Read), (&kv.write, PermissionType::Write)] {
        for KeyRange { key, end } in patterns.iter().flatten().flat_map(|pattern| ranges_of(pattern)) {
            // Spell the range of all keys as clients do.
            let key = if key.is_empty() && end == [0] { vec![0] } else { key };
            let granted = kinds.entry((key, end)).or_insert(kind);
            if *granted != kind {
                *granted = PermissionType::ReadWrite;
            }
        }
    }
    kinds
        .into_iter()
        .map(|((key, end), kind)| Permission { kind, key: key.into(), range_end: end.into() })
        .collect()
}

/// Returns the error for a range that no pattern can express, with the rule that it breaks.
fn inexpressible(range: &KeyRange) -> Status {
    let reason = if str::from_utf8(&range.key).is_err() {
        "the key must be UTF-8"
    } else if range.is_single() && range.key.ends_with(b"*") {
        "a single key cannot end in `*`; for all keys that begin alike, omit the `*` and use --prefix"
    } else if !range.is_single() && *range != KeyRange::prefix(range.key.clone()) {
        "grant one key, a prefix, or all keys (the empty prefix)"
    } else {
        "keys that begin with `/~/`, names that begin with `_%`, and the prefixes `/~` and `…/_` are reserved"
    };
    Status::new(
        Code::InvalidArgument,
        format_args!("no pattern of a role stands for exactly this range: {reason}"),
    )
}
