//! `/v2/auth/roles`: lists, creates, changes and removes roles.

use axum::body::Body;
use axum::http::{Method, StatusCode};

use super::administration::Administrator;
use super::failure::AuthError;
use super::record::{ROOT, Role};
use super::registry::{RecordKind, Registry};
use super::{edits, json_line, read_json};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

/// Lists all roles, sorted by name. The role `root` always exists.
pub(super) fn list(registry: &Registry) -> Result<ApiResponse, AuthError> {
    let mut names = registry.names(RecordKind::Roles, false);
    names.push(ROOT.as_bytes().to_vec());
    names.sort_unstable();
    // A client of the v3 API may have stored a record for `root`.
    names.dedup();
    let roles = names.iter().filter_map(|name| registry.role(name)).map(|role| role.to_json());
    let roles: Vec<Vec<u8>> = roles.collect();
    let list = [b"{\"roles\":[", &*roles.join(&b','), b"]}"].concat();
    Ok(json_line(StatusCode::OK, list))
}

/// Handles a request to the role called `name`.
pub(super) async fn handle(
    context: &ApiContext,
    administrator: Administrator<'_>,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    match *method {
        Method::GET => {
            let role =
                administrator.registry().role(name).ok_or_else(|| edits::missing(RecordKind::Roles, name))?;
            Ok(json_line(StatusCode::OK, role.to_json()))
        }
        Method::PUT => {
            let role: Role = read_json(context, body).await?;
            put(administrator, name, role).await
        }
        _ => {
            check_not_root(name)?;
            administrator
                .change(|registry, changes| edits::remove(registry, changes, RecordKind::Roles, name))
                .await?;
            Ok(response::json(StatusCode::OK, ""))
        }
    }
}

/// Creates or updates a role. `requested` is the role in the body of the request.
async fn put(
    administrator: Administrator<'_>,
    name: &[u8],
    requested: Role,
) -> Result<ApiResponse, AuthError> {
    if requested.role.as_bytes() != name {
        let message = "Role JSON name does not match the name in the URL";
        return Err(AuthError::new(StatusCode::BAD_REQUEST, message));
    }

    // A body without grants or revocations creates the role.
    if !requested.is_update() {
        check_not_root(name)?;
        administrator
            .change(|registry, changes| edits::add(registry, changes, RecordKind::Roles, name, &requested))
            .await?;
        return Ok(json_line(StatusCode::CREATED, requested.to_json()));
    }

    if requested.permissions.has_patterns() {
        let message = "Role JSON contains both permissions and grant/revoke";
        return Err(AuthError::new(StatusCode::BAD_REQUEST, message));
    }
    check_not_root(name)?;
    let merge = |role: &Role| role.merge(&requested);
    let role = administrator
        .change(|registry, changes| {
            edits::update(changes, RecordKind::Roles, name, registry.role(name), merge)
        })
        .await?;
    Ok(json_line(StatusCode::OK, role.to_json()))
}

/// Refuses changes of the role `root`.
fn check_not_root(name: &[u8]) -> Result<(), AuthError> {
    if name == ROOT.as_bytes() {
        let message = "Cannot modify role root: is root role.";
        return Err(AuthError::auth(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}
