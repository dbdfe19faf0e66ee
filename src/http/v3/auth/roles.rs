//! The methods of etcd's `Auth` service that manage roles. A permission on a key or a prefix is stored as a
//! pattern in the role's list for reading, for writing, or in both.

use std::collections::BTreeMap;

use super::{administrator, all_names, change, check_name, users};
use crate::http::auth::RecordKind::{Roles, Users};
use crate::http::auth::ranges::{pattern_of, ranges_of};
use crate::http::auth::{ROOT, Registry, Role};
use crate::http::v3::Call;
use crate::http::v3::header::current_header;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::state::tree::v3::KeyRange;

pub(in crate::http::v3) async fn add(call: Call, request: NameRequest) -> Result<HeaderResponse, Status> {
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
pub(in crate::http::v3) async fn get(call: Call, request: RoleRequest) -> Result<RoleGetResponse, Status> {
    let permissions = call.requester().latest_permissions().await?;
    if permissions.user().is_none_or(|user| !user.has_role(&request.role)) {
        permissions.check_root()?;
    }

    let perm = permissions_of(&find(permissions.registry(), &request.role)?);
    Ok(RoleGetResponse { header: current_header(&call.context), perm })
}

pub(in crate::http::v3) async fn list(call: Call, _: Empty) -> Result<RolesResponse, Status> {
    let roles = all_names(administrator(&call).await?.registry(), Roles);
    Ok(RolesResponse { header: current_header(&call.context), roles })
}

/// Removes a role, and revokes it from all users, so that they do not get a later role of the same name.
pub(in crate::http::v3) async fn delete(call: Call, request: RoleRequest) -> Result<HeaderResponse, Status> {
    let role = &request.role;
    change(&call, |registry, changes| {
        if role == ROOT && registry.is_enabled() {
            return Err(Status::INVALID_AUTH_MANAGEMENT);
        }
        find(registry, role)?;
        changes.remove(Roles, role.as_bytes())?;

        changes.rely_on_all();
        for name in all_names(registry, Users) {
            if let Ok(user) = users::find(registry, &name)
                && user.has_role(role)
            {
                users::save_without_role(changes, user, role)?;
            }
        }
        Ok(())
    })
    .await
}

/// Adds a permission to a role. As in etcd, it replaces an earlier permission on the same range.
pub(in crate::http::v3) async fn grant_permission(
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
        let mut role = find(registry, &request.name)?;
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

pub(in crate::http::v3) async fn revoke_permission(
    call: Call,
    request: RoleRevokePermissionRequest,
) -> Result<HeaderResponse, Status> {
    change(&call, |registry, changes| {
        let mut role = find(registry, &request.role)?;
        if !remove_range(&mut role, &requested_range(&request.key, &request.range_end))? {
            return Err(Status::PERMISSION_NOT_GRANTED);
        }
        Ok(changes.put(Roles, request.role.as_bytes(), &role)?)
    })
    .await
}

fn find(registry: &Registry, name: &str) -> Result<Role, Status> {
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
