//! etcd's `/v2/auth` routes, which enable authorization and manage users and roles. Start reading at
//! [`handle`].

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use serde::Serialize;

use super::access::Requester;
use super::administration::{Administrator, RecordChanges};
use super::permissions::Denial;
use super::record::{GUEST, ROOT, Role, User, names};
use super::registry::{RecordKind, Registry};
use crate::compat::json_reader::{FromJson, JsonValue};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::request_body::BodyError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;

/// Resource below `/v2/auth`.
enum AuthResource<'a> {
    Enable,
    Users,
    User(&'a [u8]),
    Roles,
    Role(&'a [u8]),
}

impl<'a> AuthResource<'a> {
    /// Parses the path after `/v2/auth`. Returns `None` for an unknown path, and an error response if the
    /// name of a user or role contains a slash.
    fn parse(path: &'a [u8]) -> Option<Result<Self, ApiResponse>> {
        if path == b"/enable" {
            return Some(Ok(Self::Enable));
        }

        let rest = path.strip_prefix(b"/users").or_else(|| path.strip_prefix(b"/roles"))?;
        let name = if rest.is_empty() { rest } else { rest.strip_prefix(b"/")? };
        let name = name.trim_suffix(b"/");
        if name.contains(&b'/') {
            return Some(Err(response::message(StatusCode::BAD_REQUEST, "Invalid path")));
        }

        let is_users = path.starts_with(b"/users");
        Some(Ok(match name {
            b"" if is_users => Self::Users,
            b"" => Self::Roles,
            name if is_users => Self::User(name),
            name => Self::Role(name),
        }))
    }

    fn methods(&self) -> &'static str {
        match self {
            Self::Users | Self::Roles => "GET",
            Self::Enable | Self::User(_) | Self::Role(_) => "GET,PUT,DELETE",
        }
    }
}

/// Handles a request to `/v2/auth`. `path` is the rest of its path.
pub(in crate::http) async fn handle(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    body: &mut Body,
) -> ApiResponse {
    let resource = match AuthResource::parse(path) {
        None => return response::not_found(),
        Some(Err(response)) => return response,
        Some(Ok(resource)) => resource,
    };
    if let Some(response) = response::unless_allowed(&parts.method, resource.methods()) {
        return response;
    }

    let mut response = match respond(context, parts, resource, body).await {
        // etcd sends this error without the `X-Etcd-Cluster-Id` header.
        Err(AuthError::Unauthorized) => return AuthError::Unauthorized.into_response(),
        result => result.unwrap_or_else(AuthError::into_response),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn respond(
    context: &ApiContext,
    parts: &Parts,
    resource: AuthResource<'_>,
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    // Anyone may read whether authorization is enabled. Everything else requires the role `root`.
    let is_read = parts.method == Method::GET;
    if is_read && matches!(resource, AuthResource::Enable) {
        return Ok(enabled_status(&Registry::current(context.store())));
    }

    // A read shows this member's own records, so that it works without a quorum.
    let requester = Requester::new(context, parts);
    let permissions =
        if is_read { requester.local_permissions().await } else { requester.latest_permissions().await? };
    let administrator = Administrator::new(requester, permissions)?;

    match resource {
        AuthResource::Enable => handle_enable(administrator, &parts.method).await,
        AuthResource::Users => list_users(administrator.registry()),
        AuthResource::Roles => list_roles(administrator.registry()),
        AuthResource::User(name) => handle_user(context, administrator, &parts.method, name, body).await,
        AuthResource::Role(name) => handle_role(context, administrator, &parts.method, name, body).await,
    }
}

/// Reads a user or a role from the body of a request.
async fn read_json<T: FromJson + Default>(context: &ApiContext, body: &mut Body) -> Result<T, AuthError> {
    let invalid = || AuthError::new(StatusCode::BAD_REQUEST, "Invalid JSON in request body.");
    let body = context.read_body(body).await.map_err(|error| match error {
        BodyError::TooLarge { .. } | BodyError::BuffersFull => {
            AuthError::new(error.status(), error.to_string())
        }
        _ => invalid(),
    })?;

    // Like etcd, ignore anything in the body after the first JSON value.
    let json = JsonValue::parse_first(&body).map_err(|_| invalid())?;
    let mut value = T::default();
    value.unmarshal(&json).map_err(|_| invalid())?;
    Ok(value)
}

/// Creates a response with JSON and a line feed, as Go's JSON encoder writes it.
fn json_line(status: StatusCode, mut body: Vec<u8>) -> ApiResponse {
    body.push(b'\n');
    response::json(status, body)
}

fn enabled_status(registry: &Registry) -> ApiResponse {
    json_line(StatusCode::OK, format!("{{\"enabled\":{}}}", registry.is_enabled()).into_bytes())
}

/// Handles a `PUT` or a `DELETE` of `/v2/auth/enable`.
async fn handle_enable(administrator: Administrator<'_>, method: &Method) -> Result<ApiResponse, AuthError> {
    administrator.change(if *method == Method::DELETE { disable } else { enable }).await?;
    Ok(response::json(StatusCode::OK, ""))
}

/// Turns authorization on, which requires the user `root`. If the role `guest` is missing, it is created
/// without permissions, so that scripts can go on to grant or revoke some. etcd gives it all.
fn enable(registry: &Registry, changes: &mut RecordChanges) -> Result<(), AuthError> {
    if registry.is_enabled() {
        return Err(conflict("already enabled"));
    }
    if registry.user(ROOT.as_bytes()).is_none() {
        return Err(conflict("No root user available, please create one"));
    }

    changes.rely_on(RecordKind::Users, ROOT.as_bytes());
    if !registry.contains(RecordKind::Roles, GUEST.as_bytes()) {
        let guest = Role { role: GUEST.to_owned(), ..Role::default() };
        changes.put(RecordKind::Roles, GUEST.as_bytes(), &guest)?;
    }
    changes.set_enabled(true);
    Ok(())
}

fn disable(registry: &Registry, changes: &mut RecordChanges) -> Result<(), AuthError> {
    if !registry.is_enabled() {
        return Err(conflict("already disabled"));
    }
    changes.set_enabled(false);
    Ok(())
}

fn conflict(message: &str) -> AuthError {
    AuthError::auth(StatusCode::CONFLICT, message)
}

fn list_users(registry: &Registry) -> Result<ApiResponse, AuthError> {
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
async fn handle_user(
    context: &ApiContext,
    administrator: Administrator<'_>,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    match *method {
        Method::GET => get_user(administrator.registry(), name),
        Method::PUT => {
            let user: User = read_json(context, body).await?;
            put_user(context, administrator, name, user).await
        }
        _ => delete_user(administrator, name).await,
    }
}

fn get_user(registry: &Registry, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let user = registry.user(name).ok_or_else(|| missing_record(RecordKind::Users, name))?;
    let mut roles = Vec::new();
    for role in names(&user.roles) {
        let missing = || missing_record(RecordKind::Roles, role.as_bytes());
        roles.push(registry.role(role.as_bytes()).ok_or_else(missing)?);
    }
    Ok(json_line(StatusCode::OK, user.to_json_with_roles(&roles)))
}

/// Creates or updates a user. `requested` is the user in the body of the request.
async fn put_user(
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
        (true, false) => (update_user(administrator, requested).await?, StatusCode::OK),
        // etcd returns status 200, not 201, for a user that is created with roles.
        (false, true) => (create_user(context, administrator, requested).await?, StatusCode::OK),
        (false, false) if administrator.registry().user(name).is_some() => {
            (update_user(administrator, requested).await?, StatusCode::OK)
        }
        (false, false) => (create_user(context, administrator, requested).await?, StatusCode::CREATED),
    };
    Ok(json_line(status, user.to_json()))
}

async fn create_user(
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
        .change(|registry, changes| add_record(registry, changes, RecordKind::Users, name.as_bytes(), &user))
        .await?;
    Ok(user)
}

async fn update_user(administrator: Administrator<'_>, requested: User) -> Result<User, AuthError> {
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
                user => update_record(changes, RecordKind::Users, name, user, merge),
            }
        })
        .await
}

async fn delete_user(administrator: Administrator<'_>, name: &[u8]) -> Result<ApiResponse, AuthError> {
    let removed = administrator.change(|registry, changes| {
        if name == ROOT.as_bytes() && registry.is_enabled() {
            let message = "Cannot delete root user while auth is enabled.";
            return Err(AuthError::auth(StatusCode::FORBIDDEN, message));
        }
        remove_record(registry, changes, RecordKind::Users, name)
    });
    removed.await?;
    Ok(response::json(StatusCode::OK, ""))
}

/// Lists all roles, sorted by name. The role `root` always exists.
fn list_roles(registry: &Registry) -> Result<ApiResponse, AuthError> {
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
async fn handle_role(
    context: &ApiContext,
    administrator: Administrator<'_>,
    method: &Method,
    name: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, AuthError> {
    match *method {
        Method::GET => {
            let role =
                administrator.registry().role(name).ok_or_else(|| missing_record(RecordKind::Roles, name))?;
            Ok(json_line(StatusCode::OK, role.to_json()))
        }
        Method::PUT => {
            let role: Role = read_json(context, body).await?;
            put_role(administrator, name, role).await
        }
        _ => {
            check_not_root(name)?;
            administrator
                .change(|registry, changes| remove_record(registry, changes, RecordKind::Roles, name))
                .await?;
            Ok(response::json(StatusCode::OK, ""))
        }
    }
}

/// Creates or updates a role. `requested` is the role in the body of the request.
async fn put_role(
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
            .change(|registry, changes| add_record(registry, changes, RecordKind::Roles, name, &requested))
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
            match registry.role(name) {
                // Scripts for etcd revoke the permissions that its guests start with.
                Some(role) if name == GUEST.as_bytes() && requested.only_revokes_all_keys() => {
                    let role = merge(&role)?;
                    changes.put(RecordKind::Roles, name, &role)?;
                    Ok(role)
                }
                role => update_record(changes, RecordKind::Roles, name, role, merge),
            }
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

/// Creates a record. Fails if a record with the same name exists.
fn add_record(
    registry: &Registry,
    changes: &mut RecordChanges,
    kind: RecordKind,
    name: &[u8],
    record: &impl Serialize,
) -> Result<(), AuthError> {
    if registry.contains(kind, name) {
        return Err(record_error(kind, StatusCode::CONFLICT, name, "already exists."));
    }
    Ok(changes.put(kind, name, record)?)
}

/// Replaces the record `current` with the result of `change`, and returns the new record.
fn update_record<T: Serialize + PartialEq>(
    changes: &mut RecordChanges,
    kind: RecordKind,
    name: &[u8],
    current: Option<T>,
    change: impl FnOnce(&T) -> Result<T, AuthError>,
) -> Result<T, AuthError> {
    let current = current.ok_or_else(|| missing_record(kind, name))?;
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

fn remove_record(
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
        return Err(record_error(kind, StatusCode::NOT_FOUND, name, what));
    }
    match kind {
        RecordKind::Users => Ok(changes.remove(kind, name)?),
        RecordKind::Roles => Ok(changes.remove_role(name)?),
    }
}

fn missing_record(kind: RecordKind, name: &[u8]) -> AuthError {
    record_error(kind, StatusCode::NOT_FOUND, name, "does not exist.")
}

/// Returns etcd's error about the record called `name`, such as `Role a already exists.`
fn record_error(kind: RecordKind, status: StatusCode, name: &[u8], what: &str) -> AuthError {
    let kind: &[u8] = match kind {
        RecordKind::Users => b"User ",
        RecordKind::Roles => b"Role ",
    };
    AuthError::auth(status, [kind, name, b" ", what.as_bytes()].concat())
}

/// Error of a request about users or roles.
pub(super) enum AuthError {
    /// The request was refused.
    Refused { status: StatusCode, message: Vec<u8> },
    /// The sender does not hold the role `root`.
    Unauthorized,
    /// The store returned an error.
    Store(ApiError),
}

impl AuthError {
    fn new(status: StatusCode, message: impl Into<Vec<u8>>) -> Self {
        Self::Refused { status, message: message.into() }
    }

    /// Creates an error with etcd's prefix `auth: `.
    pub(super) fn auth(status: StatusCode, message: impl AsRef<[u8]>) -> Self {
        Self::new(status, [b"auth: ", message.as_ref()].concat())
    }

    fn into_response(self) -> ApiResponse {
        match self {
            Self::Refused { status, message } => response::message(status, message),
            Self::Unauthorized => response::message(StatusCode::UNAUTHORIZED, "Insufficient credentials"),
            Self::Store(error) => response::json(error.status, error.body()),
        }
    }
}

impl From<Error> for AuthError {
    fn from(error: Error) -> Self {
        match error {
            Error::Contended => {
                Self::auth(StatusCode::CONFLICT, "Changed by another request at the same time; try again.")
            }
            error => Self::Store(error.into()),
        }
    }
}

impl From<Denial> for AuthError {
    fn from(_: Denial) -> Self {
        Self::Unauthorized
    }
}

/// The v2 API does not tell a client whether its password was wrong.
impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::GuestLacksPermission => {
                Self::lacks_permission("log in, or grant the key to the role guest")
            }
            _ => Self::unauthorized(),
        }
    }
}
