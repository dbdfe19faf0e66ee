//! `/v2/auth/users`: lists, creates, changes and removes users.

use axum::body::Body;
use axum::http::{Method, StatusCode};

use super::administration::Administrator;
use super::failure::AuthError;
use super::record::{ROOT, User, names};
use super::registry::{RecordKind, Registry};
use super::{edits, json_line, read_json};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

pub(super) fn list(registry: &Registry) -> Result<ApiResponse, AuthError> {
    let mut users = Vec::new();
    for name in registry.names(RecordKind::Users, false) {
        let Some(user) = registry.user(&name) else { continue };
        // A user can refer to roles that do not exist. The list omits them.
        let roles = names(&user.roles).iter().filter_map(|role| registry.role(role.as_bytes()));
        let roles: Vec<_> = roles.collect();
        users.push(user.to_json_with_roles(&roles));
    }

    let list = if users.is_empty() { b"null".to_vec() } else { [b"[", &*users.join(&b','), b"]"].concat() };
    Ok(json_line(StatusCode::OK, [b"{\"users\":", &*list, b"}"].concat()))
}

/// Handles a request to the user called `name`.
pub(super) async fn handle(
    context: &ApiContext,
    administrator: Administrator<'_>,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    match *method {
        Method::GET => get(administrator.registry(), name),
        Method::PUT => {
            let user: User = read_json(context, body).await?;
            put(context, administrator, name, user).await
        }
        _ => delete(administrator, name).await,
    }
}

fn get(registry: &Registry, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let user = registry.user(name).ok_or_else(|| edits::missing(RecordKind::Users, name))?;
    let mut roles = Vec::new();
    for role in names(&user.roles) {
        let missing = || edits::missing(RecordKind::Roles, role.as_bytes());
        roles.push(registry.role(role.as_bytes()).ok_or_else(missing)?);
    }
    Ok(json_line(StatusCode::OK, user.to_json_with_roles(&roles)))
}

/// Creates or updates a user. `requested` is the user in the body of the request.
async fn put(
    context: &ApiContext,
    administrator: Administrator<'_>,
    name: &[u8],
    requested: User,
) -> Result<ApiResponse, AuthError> {
    if requested.user.as_bytes() != name {
        let message = "User JSON name does not match the name in the URL";
        return Err(AuthError::new(StatusCode::BAD_REQUEST, message));
    }

    let has_roles = !names(&requested.roles).is_empty();
    let (user, status) = match (requested.is_update(), has_roles) {
        (true, true) => {
            let message = "User JSON contains both roles and grant/revoke";
            return Err(AuthError::new(StatusCode::BAD_REQUEST, message));
        }
        (true, false) => (update(administrator, requested).await?, StatusCode::OK),
        // etcd returns status 200, not 201, for a user that is created with roles.
        (false, true) => (create(context, administrator, requested).await?, StatusCode::OK),
        (false, false) if administrator.registry().user(name).is_some() => {
            (update(administrator, requested).await?, StatusCode::OK)
        }
        (false, false) => (create(context, administrator, requested).await?, StatusCode::CREATED),
    };
    Ok(json_line(status, user.to_json()))
}

async fn create(
    context: &ApiContext,
    administrator: Administrator<'_>,
    mut user: User,
) -> Result<User, AuthError> {
    if user.user == ROOT {
        user.add_root_role();
    }
    let name = user.user.clone();
    if user.password.is_empty() {
        let message = format!("Cannot create user {name} with an empty password");
        return Err(AuthError::auth(StatusCode::BAD_REQUEST, message));
    }

    user.password = context.passwords().hash(user.password).await;
    administrator
        .change(|registry, changes| edits::add(registry, changes, RecordKind::Users, name.as_bytes(), &user))
        .await?;
    Ok(user)
}

async fn update(administrator: Administrator<'_>, requested: User) -> Result<User, AuthError> {
    let name = requested.user.as_bytes();
    let hash = match requested.password.as_str() {
        "" => None,
        password => Some(administrator.hash_password(&requested.user, password).await),
    };
    let merge = |user: &User| user.merge(&requested, hash.clone());
    administrator
        .change(|registry, changes| {
            match registry.user(name) {
                // As in etcd, a request with a password succeeds even if it changes nothing.
                Some(user) if hash.is_some() => {
                    let user = merge(&user)?;
                    changes.put(RecordKind::Users, name, &user)?;
                    Ok(user)
                }
                user => edits::update(changes, RecordKind::Users, name, user, merge),
            }
        })
        .await
}

async fn delete(administrator: Administrator<'_>, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let removed = administrator.change(|registry, changes| {
        if name == ROOT.as_bytes() && registry.is_enabled() {
            let message = "Cannot delete root user while auth is enabled.";
            return Err(AuthError::auth(StatusCode::FORBIDDEN, message));
        }
        edits::remove(registry, changes, RecordKind::Users, name)
    });
    removed.await?;
    Ok(response::json(StatusCode::OK, ""))
}
