//! Authorization: may this request read or write this key, or manage users and members?

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::passwords::StoredPassword;
use super::record::{GUEST, ROOT, Role, User, names};
use super::registry::{Registry, Versioned};
use crate::base::model::edit::Author;
use crate::error::excerpt;
use crate::http::context::ApiContext;
use crate::http::transport::certificate_user::{CertificateUser, X_SPINNEY_USER};
use crate::http::transport::connection::Client;
use crate::http::v2::error::ApiError;

/// A user name is cut to this many characters when it is recorded as the author of an edit. A longer name
/// might not fit into a log record together with the write.
const AUTHOR_CHARACTERS_MAX: usize = 256;

/// Credentials of a request, from its `Authorization` header.
enum RequestCredentials {
    Absent,
    User {
        name: Vec<u8>,
        password: Vec<u8>,
    },
    /// The header is not valid Basic authentication.
    Malformed,
}

/// Who sent a request. Only meaningful while authentication is enabled.
pub(super) enum Principal {
    Guest,
    User(User),
    /// The credentials are wrong, so the request does not even have the rights of a guest.
    Refused,
}

impl Principal {
    /// Identifies the sender by the password in the request or, if there is none, by the client certificate.
    pub(super) async fn of(context: &ApiContext, parts: &Parts) -> Self {
        match credentials(&parts.headers) {
            RequestCredentials::Malformed => Self::Refused,
            RequestCredentials::Absent => {
                certificate_user(&Registry(context.store()), parts).map_or(Self::Guest, Self::User)
            }
            RequestCredentials::User { name, password } => {
                authenticate(context, parts, &name, &password).await.map_or(Self::Refused, Self::User)
            }
        }
    }

    /// Returns the author to record for this sender's edits, or `None` if the sender is not a user.
    fn author(&self) -> Option<Author> {
        let Self::User(user) = self else { return None };
        Some(Author::User(user.user.chars().take(AUTHOR_CHARACTERS_MAX).collect()))
    }

    /// Lazily loads this sender's roles from the registry, skipping any that do not exist.
    fn roles(&self, registry: &Registry<'_>) -> impl Iterator<Item = Role> {
        let (guest, granted) = match self {
            Self::Guest => (Some(GUEST), &[][..]),
            Self::User(user) => (None, names(&user.roles)),
            Self::Refused => (None, &[][..]),
        };
        let names = guest.into_iter().chain(granted.iter().map(String::as_str));
        names.filter_map(|name| registry.role(name.as_bytes())).map(|role| role.record)
    }

    /// Returns true if this sender's recursive requests require a role pattern that ends in `*`. As in etcd,
    /// guests are exempt: their requests are checked as if they were not recursive.
    fn checks_recursion(&self) -> bool {
        !matches!(self, Self::Guest)
    }
}

/// Checks that a request may access the key at `path`, the decoded path after `/v2/keys`. Returns the author
/// to record if the request is a write by an authenticated user, and `None` otherwise.
pub(in crate::http) async fn authorize(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    recursive: bool,
) -> Result<Option<Author>, ApiError> {
    let registry = Registry(context.store());
    if !registry.is_enabled() {
        return Ok(None);
    }

    let write = parts.method != Method::GET && parts.method != Method::HEAD;
    let principal = Principal::of(context, parts).await;
    let recursive = recursive && principal.checks_recursion();
    let is_allowed = principal.roles(&registry).any(|role| role.allows(path, write, recursive));
    if !is_allowed {
        return Err(ApiError::unauthorized());
    }
    Ok(if write { principal.author() } else { None })
}

/// Whether a request comes from a user with the role `root`. Always true while auth is disabled.
pub(in crate::http) async fn is_root(context: &ApiContext, parts: &Parts) -> bool {
    !Registry(context.store()).is_enabled()
        || matches!(Principal::of(context, parts).await, Principal::User(user) if user.is_root())
}

/// The write permissions of a request's sender. The roles are loaded once, so that many keys can be checked
/// cheaply.
pub(in crate::http) struct WriteRights {
    roles: Vec<Role>,
    checks_recursion: bool,
    pub(in crate::http) user: Option<Author>,
}

impl WriteRights {
    /// Returns the permissions of a request, or `None` if it may write no key at all.
    pub(in crate::http) async fn of(context: &ApiContext, parts: &Parts) -> Option<Self> {
        let registry = Registry(context.store());
        if !registry.is_enabled() {
            return Some(Self { roles: vec![Role::for_all_keys(ROOT)], checks_recursion: false, user: None });
        }

        let principal = Principal::of(context, parts).await;
        let may_write = |role: &Role| !names(&role.permissions.kv.write).is_empty();
        let roles: Vec<_> = principal.roles(&registry).filter(may_write).collect();
        if roles.is_empty() {
            return None;
        }
        Some(Self { roles, checks_recursion: principal.checks_recursion(), user: principal.author() })
    }

    /// Whether the request may write the key at `path`, which begins with a slash.
    pub(in crate::http) fn allow(&self, path: &[u8], recursive: bool) -> bool {
        self.roles.iter().any(|role| role.allows(path, true, recursive && self.checks_recursion))
    }
}

/// A client's read and write permissions, loaded once so that many keys can be checked. Unlike in `/v2/keys`,
/// recursive access requires a pattern that ends in `*` even for guests.
pub(in crate::http) struct KeyRights {
    roles: Vec<Role>,
    user: Option<Author>,
}

impl KeyRights {
    /// Returns the permissions of a request, or `None` if its credentials are wrong.
    pub(in crate::http) async fn of(context: &ApiContext, parts: &Parts) -> Option<Self> {
        let registry = Registry(context.store());
        if !registry.is_enabled() {
            return Some(Self { roles: vec![Role::for_all_keys(ROOT)], user: None });
        }
        match Principal::of(context, parts).await {
            Principal::Refused => None,
            principal => Some(Self::granted(&principal, &registry)),
        }
    }

    pub(super) fn granted(principal: &Principal, registry: &Registry<'_>) -> Self {
        Self { roles: principal.roles(registry).collect(), user: principal.author() }
    }

    #[cfg(test)]
    pub(in crate::http) fn with_patterns(read: &[&str], write: &[&str]) -> Self {
        let role = serde_json::json!({"permissions": {"kv": {"read": read, "write": write}}});
        Self { roles: vec![serde_json::from_value(role).unwrap()], user: None }
    }

    /// Whether the key at `path` may be written (if `write` is set) or read. `path` begins with a slash.
    pub(in crate::http) fn allow(&self, path: &[u8], write: bool, recursive: bool) -> bool {
        self.roles.iter().any(|role| role.allows(path, write, recursive))
    }

    /// Iterates over the key patterns that grant write access (if `write` is set) or read access.
    #[cfg(any(feature = "ui", feature = "v3"))]
    pub(in crate::http) fn patterns(&self, write: bool) -> impl Iterator<Item = &str> {
        let all = self.roles.iter().map(|role| &role.permissions.kv);
        all.flat_map(move |kv| names(if write { &kv.write } else { &kv.read })).map(String::as_str)
    }

    /// The authenticated user, if there is one.
    pub(in crate::http) fn user(&self) -> Option<&Author> {
        self.user.as_ref()
    }

    /// Whether the client may write at least one key.
    pub(in crate::http) fn may_write(&self) -> bool {
        self.roles.iter().any(|role| !names(&role.permissions.kv.write).is_empty())
    }
}

/// Describes the user of a request and its permissions. Returns `None` if the credentials are wrong.
#[cfg(feature = "ui")]
pub(in crate::http) async fn whoami(context: &ApiContext, parts: &Parts) -> Option<serde_json::Value> {
    let rights = KeyRights::of(context, parts).await?;
    let is_enabled = Registry(context.store()).is_enabled();
    let principal = if is_enabled { Principal::of(context, parts).await } else { Principal::Guest };
    let user = if let Principal::User(user) = &principal { Some(user) } else { None };
    Some(serde_json::json!({
        "auth": is_enabled,
        "user": user.map(|user| &user.user),
        "root": !is_enabled || user.is_some_and(User::is_root),
        "read": Vec::from_iter(rights.patterns(false)),
        "write": Vec::from_iter(rights.patterns(true)),
    }))
}

/// Describes the sender of a request for the log, without verifying its password.
pub(in crate::http) fn describe_sender(context: &ApiContext, parts: &Parts) -> String {
    let registry = Registry(context.store());
    let named = |user: User| format!("user {:?}", excerpt(&user.user));
    let user = match credentials(&parts.headers) {
        RequestCredentials::Absent => certificate_user(&registry, parts).map_or("a guest".to_owned(), named),
        // Do not log an unknown user name, because it may be a password typed into the wrong field.
        RequestCredentials::User { name, .. } => {
            registry.user(&name).map_or("an unknown user".to_owned(), |user| named(user.record))
        }
        RequestCredentials::Malformed => "an unknown user".to_owned(),
    };
    match parts.extensions.get::<Client>().and_then(|client| client.address) {
        Some(address) => format!("{user} at {address}"),
        None => user,
    }
}

/// Returns the user named in the client's certificate. Unlike etcd, this ignores the names of the CAs that
/// signed the certificate, because all clients of a CA could otherwise gain the rights of one user.
///
/// A proxy passes on its client's user name in the header [`X_SPINNEY_USER`]. That name is accepted only if
/// it matches the proxy's own certificate, or if the proxy's user has the role `root`.
fn certificate_user(registry: &Registry<'_>, parts: &Parts) -> Option<User> {
    let CertificateUser(name) = parts.extensions.get()?;
    let user = registry.user(name.as_bytes())?.record;
    match parts.headers.get(X_SPINNEY_USER) {
        None => Some(user),
        Some(client) if client.as_bytes() == name.as_bytes() => Some(user),
        Some(client) if user.is_root() => registry.user(client.as_bytes()).map(|client| client.record),
        Some(_) => None,
    }
}

/// Returns the user called `name` if the password is correct.
pub(super) async fn authenticate(
    context: &ApiContext,
    parts: &Parts,
    name: &[u8],
    password: &[u8],
) -> Option<User> {
    let Versioned { record, modified } = Registry(context.store()).user(name)?;
    let stored = StoredPassword { user: &record.user, modified, hash: &record.password };
    let is_correct = context.passwords().verify(parts.extensions.get(), stored, password).await;
    is_correct.then_some(record)
}

fn credentials(headers: &HeaderMap) -> RequestCredentials {
    match headers.get(AUTHORIZATION).map(|value| value.as_bytes()) {
        None | Some(b"") => RequestCredentials::Absent,
        Some(value) => parse_basic(value).unwrap_or(RequestCredentials::Malformed),
    }
}

/// Parses `Basic BASE64`, which encodes `name:password`.
fn parse_basic(value: &[u8]) -> Option<RequestCredentials> {
    let (scheme, encoded) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let colon = decoded.iter().position(|&byte| byte == b':')?;
    let name = decoded[..colon].to_vec();
    let password = decoded[colon + 1..].to_vec();
    Some(RequestCredentials::User { name, password })
}
