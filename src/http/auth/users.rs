//! `/v2/auth/users`: lists, creates, changes and removes users.

use axum::body::Body;
use axum::http::{Method, StatusCode};

use super::failure::Failure;
use super::record::{ROOT, User, names};
use super::registry::{RecordKind, Registry, Versioned};
use super::{json_line, read_json};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

pub(super) fn list(context: &ApiContext) -> Result<ApiResponse, Failure> {
    let registry = Registry(context.store());
    let users: Vec<Vec<u8>> = registry
        .names(RecordKind::Users)
        .iter()
        .filter_map(|name| registry.user(name))
        .map(|Versioned { record, .. }| {
            // Roles that do not exist are omitted.
            let roles = names(&record.roles).iter().filter_map(|role| registry.role(role.as_bytes()));
            record.to_json_with_roles(&roles.map(|role| role.record).collect::<Vec<_>>())
        })
        .collect();
    let list = match users.is_empty() {
        true => b"null".to_vec(),
        false => [b"[", &*users.join(&b','), b"]"].concat(),
    };
    Ok(json_line(StatusCode::OK, [b"{\"users\":", &*list, b"}"].concat()))
}

/// Handles a request to the user called `name`.
pub(super) async fn handle(
    context: &ApiContext,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, Failure> {
    match *method {
        Method::GET => get(context, name),
        Method::PUT => {
            let user: User = read_json(context, body).await?;
            put(context, name, user).await
        }
        _ => delete(context, name).await,
    }
}

fn get(context: &ApiContext, name: &[u8]) -> Result<ApiResponse, Failure> {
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
async fn put(context: &ApiContext, name: &[u8], requested: User) -> Result<ApiResponse, Failure> {
    if requested.user.as_bytes() != name {
        let message = "User JSON name does not match the name in the URL";
        return Err(Failure::new(StatusCode::BAD_REQUEST, message));
    }
    let has_roles = !names(&requested.roles).is_empty();
    let (user, status) = match (requested.is_update(), has_roles) {
        (true, true) => {
            let message = "User JSON contains both roles and grant/revoke";
            return Err(Failure::new(StatusCode::BAD_REQUEST, message));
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

async fn create(context: &ApiContext, mut user: User) -> Result<User, Failure> {
    if user.user == ROOT {
        user.add_root_role();
    }
    let name = user.user.clone();
    if user.password.is_empty() {
        let message = format!("Cannot create user {name} with an empty password");
        return Err(Failure::auth(StatusCode::BAD_REQUEST, message));
    }
    user.password = context.passwords().hash(user.password).await;
    Registry(context.store()).add(RecordKind::Users, name.as_bytes(), &user).await?;
    Ok(user)
}

async fn update(context: &ApiContext, requested: User) -> Result<User, Failure> {
    let (registry, name) = (Registry(context.store()), requested.user.as_bytes());
    let hash = match requested.password.as_str() {
        "" => None,
        password => Some(context.passwords().hash(password.to_owned()).await),
    };
    let merge = |user: &User| user.merge(&requested, hash.clone());
    registry.update(RecordKind::Users, name, || registry.user(name), merge).await
}

async fn delete(context: &ApiContext, name: &[u8]) -> Result<ApiResponse, Failure> {
    let registry = Registry(context.store());
    if name == ROOT.as_bytes() && registry.is_enabled() {
        let message = "Cannot delete root user while auth is enabled.";
        return Err(Failure::auth(StatusCode::FORBIDDEN, message));
    }
    registry.remove(RecordKind::Users, name).await?;
    Ok(response::json(StatusCode::OK, ""))
}
