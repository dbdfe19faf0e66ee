//! Authentication: finds out who has sent a request, from its password or client certificate.

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::passwords::StoredPassword;
use super::permissions::{Denial, Principal};
use super::record::User;
use super::registry::{RecordKind, Registry};
use crate::error::excerpt;
use crate::http::context::ApiContext;
use crate::http::transport::connection::{CertificateUser, Client, X_SPINNEY_USER};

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

/// Identifies the sender by the password in the request or, if there is none, by the client certificate.
pub(super) async fn identify(context: &ApiContext, parts: &Parts, registry: &Registry) -> Principal {
    match credentials(&parts.headers) {
        RequestCredentials::Absent => certificate_principal(parts),
        _ if !registry.is_enabled() => Principal::Unverified(Denial::InvalidLogin),
        RequestCredentials::Malformed => Principal::Unverified(Denial::WrongPassword),
        // Box the future that verifies passwords, so that it does not enlarge the future of every request.
        RequestCredentials::User { name, password } => {
            match Box::pin(verify_password(context, parts, registry, &name, &password)).await {
                Some(user) => Principal::Verified { name: user.user, hash: user.password },
                None => Principal::Unverified(Denial::WrongPassword),
            }
        }
    }
}

/// Returns the principal that the client's certificate names. Unlike etcd, this ignores the names of the CAs
/// that signed the certificate, because all clients of a CA could otherwise gain the permissions of one user.
fn certificate_principal(parts: &Parts) -> Principal {
    let Some(CertificateUser(name)) = parts.extensions.get() else { return Principal::Anonymous };
    let forwarded = parts.headers.get(X_SPINNEY_USER).map(|client| client.as_bytes().to_vec());
    Principal::Certified { name: name.as_bytes().to_vec(), forwarded }
}

/// Returns the user called `name` if the password is correct.
pub(super) async fn verify_password(
    context: &ApiContext,
    parts: &Parts,
    registry: &Registry,
    name: &[u8],
    password: &[u8],
) -> Option<User> {
    let user = registry.user(name)?;
    let modified = registry.modified(RecordKind::Users, name);
    let stored = StoredPassword { user: &user.user, modified, hash: &user.password };
    let is_correct = context.passwords().verify(parts.extensions.get(), stored, password).await;
    is_correct.then_some(user)
}

/// Describes the sender of a request for the log, without verifying its password.
pub(in crate::http) fn describe_sender(context: &ApiContext, parts: &Parts) -> String {
    let registry = Registry::current(context.store());
    let named = |user: User| format!("user {:?}", excerpt(&user.user));
    let user = match credentials(&parts.headers) {
        RequestCredentials::Absent => match certificate_principal(parts).user(&registry) {
            Ok(Some(user)) => named(user),
            _ => "a guest".to_owned(),
        },
        // Do not log an unknown user name, because it may be a password typed into the wrong field.
        RequestCredentials::User { name, .. } => {
            registry.user(&name).map_or("an unknown user".to_owned(), named)
        }
        RequestCredentials::Malformed => "an unknown user".to_owned(),
    };
    match parts.extensions.get::<Client>().and_then(|client| client.address) {
        Some(address) => format!("{user} at {address}"),
        None => user,
    }
}

/// Whether a request with these headers claims to come from a user, and so is never treated as a guest.
pub(in crate::http) fn has_credentials(headers: &HeaderMap) -> bool {
    !matches!(credentials(headers), RequestCredentials::Absent)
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
