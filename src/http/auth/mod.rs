//! Authentication and authorization for all HTTP APIs, and etcd's `/v2/auth` routes that manage them.
//!
//! A *user* has a password and a list of roles. A *role* lists the *patterns* of the keys that it may read
//! and write, such as `/app/port` or `/app/*`. A request without credentials comes from a *guest*, and is
//! given the role `guest`. The role `root` allows everything. Nothing is checked until authorization is
//! enabled.
//!
//! Start reading in `permissions.rs`, which decides whether a request is allowed. `access.rs` makes sure that
//! the decision does not rest on stale users and roles.
//!
//! ```text
//!   request ─► credentials, token ─► Principal ─┬─► EffectivePermissions ─► allowed? conditions for a write
//!   a view of the store ────────────► Registry ─┘
//!   /v2/auth, v3's Auth service ─► Administrator ─► the store, in a directory that no client can access
//! ```
//! Users and roles are JSON values in the store, so they are replicated and part of backups. Passwords are
//! stored as Argon2 hashes; [`passwords`] verifies them.

mod access;
mod administration;
mod credentials;
mod edits;
mod enable;
mod failure;
pub(crate) mod passwords;
mod permissions;
#[cfg(feature = "v3")]
pub(in crate::http) mod ranges;
mod record;
mod registry;
mod roles;
#[cfg(feature = "v3")]
pub(in crate::http) mod token;
mod turns;
mod users;
mod v3_rules;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::context::ApiContext;
use crate::compat::json_reader::{FromJson, JsonValue};
use crate::http::transport::request_body::BodyError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
pub(in crate::http) use access::{Requester, WriteRetries, hide_failed_condition};
pub(in crate::http) use administration::Administrator;
#[cfg(feature = "v3")]
pub(in crate::http) use administration::{RecordChanges, RecordContended};
pub(in crate::http) use credentials::describe_sender;
use failure::AuthError;
pub(in crate::http) use permissions::{Access, Denial, EffectivePermissions};
#[cfg(feature = "v3")]
pub(in crate::http) use record::{ROOT, Role, User};
#[cfg(feature = "v3")]
pub(in crate::http) use registry::RecordKind;
pub(in crate::http) use registry::{AUTH_DIRECTORY, Registry};

use crate::base::problem::{HealthProblem, OPEN_TO_GUESTS, ProblemKind};

/// Returns a warning if authentication is enabled, but requests without credentials may still write all keys.
pub(super) fn guest_warning(store: &crate::store::Store) -> Option<HealthProblem> {
    let guest = EffectivePermissions::decide(permissions::Principal::Anonymous, Registry::current(store));
    let is_open = !guest.is_unchecked() && guest.patterns(Access::Write).any(|pattern| pattern == "/*");
    is_open.then(|| HealthProblem::new(ProblemKind::OpenToGuests, OPEN_TO_GUESTS))
}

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
        let name = name.strip_suffix(b"/").unwrap_or(name);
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
pub(super) async fn handle(context: &ApiContext, parts: &Parts, path: &[u8], body: &mut Body) -> ApiResponse {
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
    // Anyone may ask whether authorization is enabled. Everything else requires the role `root`.
    let is_read = parts.method == Method::GET;
    if is_read && matches!(resource, AuthResource::Enable) {
        return Ok(enable::status(&Registry::current(context.store())));
    }

    // A read shows this member's own records, so that it works without a quorum.
    let requester = Requester::new(context, parts);
    let permissions =
        if is_read { requester.local_permissions().await } else { requester.latest_permissions().await? };
    let administrator = Administrator::new(requester, permissions)?;

    match resource {
        AuthResource::Enable => enable::handle(administrator, &parts.method).await,
        AuthResource::Users => users::list(administrator.registry()),
        AuthResource::Roles => roles::list(administrator.registry()),
        AuthResource::User(name) => users::handle(context, administrator, &parts.method, name, body).await,
        AuthResource::Role(name) => roles::handle(context, administrator, &parts.method, name, body).await,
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
