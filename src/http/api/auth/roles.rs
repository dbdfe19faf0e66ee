//! `/v2/auth/roles`: lists, creates, changes and removes roles.

use axum::body::Body;
use axum::http::{Method, StatusCode};

use super::failure::Failure;
use super::record::{ROOT, Role};
use super::registry::{RecordKind, Registry, Versioned, contended, is_stale};
use super::{ATTEMPTS_MAX, json_line, read_json};
use crate::error::Error;
use crate::http::api::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

/// Lists all roles, sorted by name. The role `root` always exists.
pub(super) fn list(context: &ApiContext) -> Result<ApiResponse, Failure> {
    let registry = Registry(context.store());
    let mut names = registry.names(RecordKind::Roles);
    names.push(ROOT.as_bytes().to_vec());
    names.sort_unstable();
    let roles = names.iter().filter_map(|name| registry.role(name)).map(|role| role.record.to_json());
    let roles: Vec<Vec<u8>> = roles.collect();
    let list = [b"{\"roles\":[", &*roles.join(&b','), b"]}"].concat();
    Ok(json_line(StatusCode::OK, list))
}

/// Handles a request to the role called `name`.
pub(super) async fn handle(
    context: &ApiContext,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, Failure> {
    match *method {
        Method::GET => {
            let role = Registry(context.store()).role(name).ok_or_else(|| no_role(name))?;
            Ok(json_line(StatusCode::OK, role.record.to_json()))
        }
        Method::PUT => {
            let role: Role = read_json(context, body).await?;
            put(context, name, role).await
        }
        _ => delete(context, name).await,
    }
}

/// Creates or updates a role. `requested` is the role in the body of the request.
async fn put(context: &ApiContext, name: &[u8], requested: Role) -> Result<ApiResponse, Failure> {
    if requested.role.as_bytes() != name {
        let message = "Role JSON name does not match the name in the URL";
        return Err(Failure::new(StatusCode::BAD_REQUEST, message));
    }
    if !requested.is_update() {
        check_not_root(name)?;
        return match Registry(context.store()).add(RecordKind::Roles, name, &requested).await {
            Ok(()) => Ok(json_line(StatusCode::CREATED, requested.to_json())),
            Err(Error::KeyExists { .. }) => {
                let message = format!("Role {} already exists.", requested.role);
                Err(Failure::auth(StatusCode::CONFLICT, message))
            }
            Err(error) => Err(error.into()),
        };
    }
    if requested.permissions.is_some() {
        let message = "Role JSON contains both permissions and grant/revoke";
        return Err(Failure::new(StatusCode::BAD_REQUEST, message));
    }
    check_not_root(name)?;
    let role = update(context, name, &requested).await?;
    Ok(json_line(StatusCode::OK, role.to_json()))
}

async fn update(context: &ApiContext, name: &[u8], requested: &Role) -> Result<Role, Failure> {
    let registry = Registry(context.store());
    for _ in 0..ATTEMPTS_MAX {
        let Versioned { record, modified } = registry.role(name).ok_or_else(|| no_role(name))?;
        let merged = record.merge(requested)?;
        if merged == record {
            let message = "Role not updated. Use grant/revoke to update the role.";
            return Err(Failure::auth(StatusCode::BAD_REQUEST, message));
        }
        match registry.replace(RecordKind::Roles, name, modified, &merged).await {
            Ok(()) => return Ok(merged),
            Err(error) if is_stale(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(contended())
}

async fn delete(context: &ApiContext, name: &[u8]) -> Result<ApiResponse, Failure> {
    check_not_root(name)?;
    match Registry(context.store()).remove(RecordKind::Roles, name).await {
        Ok(()) => Ok(response::json(StatusCode::OK, "")),
        Err(Error::KeyNotFound { .. }) => {
            Err(Failure::auth(StatusCode::NOT_FOUND, [b"Role ", name, b" doesn't exist."].concat()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Refuses changes of the role `root`.
fn check_not_root(name: &[u8]) -> Result<(), Failure> {
    if name == ROOT.as_bytes() {
        let message = "Cannot modify role root: is root role.";
        return Err(Failure::auth(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}

fn no_role(name: &[u8]) -> Failure {
    Failure::auth(StatusCode::NOT_FOUND, [b"Role ", name, b" does not exist."].concat())
}
