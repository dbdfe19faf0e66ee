//! Issues and verifies the tokens with which clients of the v3 API authenticate.
//!
//! ```text
//!   token   │ name in base64 │ . │ expiry in milliseconds │ . │ MAC of all before it, in hexadecimal digits │
//! ```
//!
//! The MAC key is derived from the user's stored password hash, which includes a random salt. As a result,
//! tokens do not have to be stored, every member can verify them, and changing the password invalidates them.

use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::access::{KeyRights, Principal, authenticate};
use super::record::User;
use super::registry::Registry;
use crate::base::model::ids::Timestamp;
use crate::http::context::ApiContext;

/// How long a token is valid. The time is generous because some clients never request a second token: they
/// rely on etcd extending a token each time it is used.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The context string for deriving the key that signs tokens. Changing it invalidates all existing tokens.
const KEY_CONTEXT: &str = "spinney v3 token 1";

/// Authentication has failed. The variant says which kind of credential was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum BadCredentials {
    Password,
    Token,
}

/// Verified sender of a request or a stream: a user, or `None` for a guest.
#[derive(Clone)]
pub(in crate::http) struct Login(Option<User>);

impl Login {
    /// Authenticates a request by its token. Without a token, falls back to the methods of the v2 API: Basic
    /// authentication, a client certificate, or guest access.
    pub(in crate::http) async fn of(context: &ApiContext, parts: &Parts) -> Result<Self, BadCredentials> {
        let registry = Registry(context.store());
        if !registry.is_enabled() {
            return Ok(Self(None));
        }

        if let Some(token) = token_of(parts) {
            let user = verify(token, context.store().now(), |name| Some(registry.user(name)?.record));
            return user.map(|user| Self(Some(user))).ok_or(BadCredentials::Token);
        }

        match Principal::of(context, parts).await {
            Principal::Guest => Ok(Self(None)),
            Principal::User(user) => Ok(Self(Some(user))),
            Principal::Refused => Err(BadCredentials::Password),
        }
    }

    /// Loads the sender's current rights, or returns `None` while authentication is disabled. Fails if the
    /// user has been removed or the password has changed since the login.
    pub(in crate::http) fn rights(&self, context: &ApiContext) -> Result<Option<KeyRights>, BadCredentials> {
        let registry = Registry(context.store());
        if !registry.is_enabled() {
            return Ok(None);
        }

        let principal = match &self.0 {
            None => Principal::Guest,
            Some(verified) => match registry.user(verified.user.as_bytes()) {
                Some(current) if current.record.password == verified.password => {
                    Principal::User(current.record)
                }
                _ => return Err(BadCredentials::Token),
            },
        };
        Ok(Some(KeyRights::granted(&principal, &registry)))
    }
}

/// Whether authentication is enabled.
pub(in crate::http) fn is_enabled(context: &ApiContext) -> bool {
    Registry(context.store()).is_enabled()
}

/// Returns a token for the user called `name`, if the password is correct.
pub(in crate::http) async fn issue(
    context: &ApiContext,
    parts: &Parts,
    name: &str,
    password: &str,
) -> Result<String, BadCredentials> {
    let user = authenticate(context, parts, name.as_bytes(), password.as_bytes()).await;
    Ok(sign(&user.ok_or(BadCredentials::Password)?, context.store().now()))
}

/// Extracts the token from the gRPC metadata `token` or from the `Authorization` header, with or without the
/// prefix `Bearer`. Returns `None` if there is no token, or the header uses another scheme such as `Basic`.
fn token_of(parts: &Parts) -> Option<&[u8]> {
    let value = parts.headers.get("token").or_else(|| parts.headers.get(AUTHORIZATION))?.as_bytes();
    let token = value.strip_prefix(b"Bearer ").unwrap_or(value);
    if token.is_empty() || token.contains(&b' ') {
        return None;
    }
    Some(token)
}

fn sign(user: &User, now: Timestamp) -> String {
    let expiry = u128::from(now.get()) + LIFETIME.as_millis();
    let claim = format!("{}.{expiry}", URL_SAFE_NO_PAD.encode(&user.user));
    format!("{claim}.{}", mac(user, &claim))
}

/// Returns the user of a valid token. `find` reads a user by its name.
fn verify(token: &[u8], now: Timestamp, find: impl FnOnce(&[u8]) -> Option<User>) -> Option<User> {
    let (claim, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
    let (name, expiry) = claim.split_once('.')?;
    let user = find(&URL_SAFE_NO_PAD.decode(name).ok()?)?;

    // The MAC key is derived from the password hash. If that is empty, anyone could forge a token.
    if user.password.is_empty() {
        return None;
    }
    // `blake3::Hash` compares in constant time, so the timing reveals nothing about the correct MAC.
    if blake3::Hash::from_hex(signature).ok()? != mac(&user, claim) {
        return None;
    }

    let expiry: u64 = expiry.parse().ok()?;
    if now.get() < expiry { Some(user) } else { None }
}

fn mac(user: &User, claim: &str) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, user.password.as_bytes()), claim.as_bytes())
}

#[cfg(test)]
mod tests;
