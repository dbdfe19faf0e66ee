//! `/v2/auth/users`: lists, creates, changes and removes users.

use axum::body::Body;
use axum::http::{Method, StatusCode};

use super::failure::AuthError;
use super::record::{ROOT, User, names};
use super::registry::{RecordKind, Registry};
use super::{json_line, read_json};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

pub(super) fn list(context: &ApiContext) -> Result<ApiResponse, AuthError> {
    let registry = Registry(context.store());
    let mut users = Vec::new();
    for name in registry.names(RecordKind::Users) {
        let Some(user) = registry.user(&name) else { continue };
        // A user can refer to roles that do not exist. The list omits them.
        let roles = names(&user.record.roles).iter().filter_map(|role| registry.role(role.as_bytes()));
        let roles: Vec<_> = roles.map(|role| role.record).collect();
        users.push(user.record.to_json_with_roles(&roles));
    }

    let list = if users.is_empty() { b"null".to_vec() } else { [b"[", &*users.join(&b','), b"]"].concat() };
    Ok(json_line(StatusCode::OK, [b"{\"users\":", &*list, b"}"].concat()))
}

/// Handles a request to the user called `name`.
pub(super) async fn handle(
    context: &ApiContext,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    match *method {
        Method::GET => get(context, name),
        Method::PUT => {
            let user: User = read_json(context, body).await?;
            put(context, name, user).await
        }
        _ => delete(context, name).await,
    }
}

fn get(context: &ApiContext, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let registry = Registry(context.store());
    let user = registry.user(name).ok_or_else(|| RecordKind::Users.missing(name))?.record;
    let mut roles = Vec::new();
    for role in names(&user.roles) {
        let missing = || RecordKind::Roles.missing(role.as_bytes());
        roles.push(registry.role(role.as_bytes()).ok_or_else(missing)?.record);
    }
    Ok(json_line(StatusCode::OK, user.to_json_with_roles(&roles)))
}

/// Creates or updates a user. `requested` is the user in the body of the request.
async fn put(context: &ApiContext, name: &[u8], requested: User) -> Result<ApiResponse, AuthError> {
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
        (true, false) => (update(context, requested).await?, StatusCode::OK),
        // etcd returns status 200, not 201, for a user that is created with roles.
        (false, true) => (create(context, requested).await?, StatusCode::OK),
        (false, false) if Registry(context.store()).user(name).is_some() => {
            (update(context, requested).await?, StatusCode::OK)
        }
        (false, false) => (create(context, requested).await?, StatusCode::CREATED),
    };
    Ok(json_line(status, user.to_json()))
}

async fn create(context: &ApiContext, mut user: User) -> Result<User, AuthError> {
    if user.user == ROOT {
        user.add_root_role();
    }
    let name = user.user.clone();
    if user.password.is_empty() {
        let message = format!("Cannot create user {name} with an empty password");
        return Err(AuthError::auth(StatusCode::BAD_REQUEST, message));
    }

    user.password = context.passwords().hash(user.password).await;
    Registry(context.store()).add(RecordKind::Users, name.as_bytes(), &user).await?;
    Ok(user)
}

async fn update(context: &ApiContext, requested: User) -> Result<User, AuthError> {
    let registry = Registry(context.store());
    let name = requested.user.as_bytes();
    let hash = match requested.password.as_str() {
        "" => None,
        password => Some(context.passwords().hash(password.to_owned()).await),
    };
    let merge = |user: &User| user.merge(&requested, hash.clone());
    registry.update(RecordKind::Users, name, || registry.user(name), merge).await
}

async fn delete(context: &ApiContext, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let registry = Registry(context.store());
    if name == ROOT.as_bytes() && registry.is_enabled() {
        let message = "Cannot delete root user while auth is enabled.";
        return Err(AuthError::auth(StatusCode::FORBIDDEN, message));
    }
    registry.remove(RecordKind::Users, name).await?;
    Ok(response::json(StatusCode::OK, ""))
}
