//! Creates, updates and removes a user or a role, with the errors of `/v2/auth`.

use axum::http::StatusCode;
use serde::Serialize;

use super::administration::RecordChanges;
use super::failure::AuthError;
use super::registry::{RecordKind, Registry};

/// Creates a record. Fails if a record with the same name exists.
pub(super) fn add(
    registry: &Registry,
    changes: &mut RecordChanges,
    kind: RecordKind,
    name: &[u8],
    record: &impl Serialize,
) -> Result<(), AuthError> {
    if registry.contains(kind, name) {
        return Err(failure(kind, StatusCode::CONFLICT, name, "already exists."));
    }
    Ok(changes.put(kind, name, record)?)
}

/// Replaces the record `current` with the result of `change`, and returns the new record.
pub(super) fn update<T: Serialize + PartialEq>(
    changes: &mut RecordChanges,
    kind: RecordKind,
    name: &[u8],
    current: Option<T>,
    change: impl FnOnce(&T) -> Result<T, AuthError>,
) -> Result<T, AuthError> {
    let current = current.ok_or_else(|| missing(kind, name))?;
    let changed = change(&current)?;
    if changed == current {
        let message = match kind {
            RecordKind::Users => "User not updated. Use grant/revoke/password to update the user.",
            RecordKind::Roles => "Role not updated. Use grant/revoke to update the role.",
        };
        return Err(AuthError::auth(StatusCode::BAD_REQUEST, message));
    }

    changes.put(kind, name, &changed)?;
    Ok(changed)
}

pub(super) fn remove(
    registry: &Registry,
    changes: &mut RecordChanges,
    kind: RecordKind,
    name: &[u8],
) -> Result<(), AuthError> {
    if !registry.contains(kind, name) {
        let what = match kind {
            RecordKind::Users => "does not exist",
            RecordKind::Roles => "doesn't exist.",
        };
        return Err(failure(kind, StatusCode::NOT_FOUND, name, what));
    }
    Ok(changes.remove(kind, name)?)
}

pub(super) fn missing(kind: RecordKind, name: &[u8]) -> AuthError {
    failure(kind, StatusCode::NOT_FOUND, name, "does not exist.")
}

/// Returns etcd's error about the record called `name`, such as `Role a already exists.`
fn failure(kind: RecordKind, status: StatusCode, name: &[u8], what: &str) -> AuthError {
    let kind: &[u8] = match kind {
        RecordKind::Users => b"User ",
        RecordKind::Roles => b"Role ",
    };
    AuthError::auth(status, [kind, name, b" ", what.as_bytes()].concat())
}
