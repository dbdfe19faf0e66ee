//! Tokens, by which clients of the v3 API name their user.
//!
//! ```text
//!   token   │ name in base64 │ . │ expiry in milliseconds │ . │ MAC of all before it, in hexadecimal digits │
//! ```
//! The key of the MAC is derived from the stored hash of the user's password, which has a random salt. So no member
//! stores a token, each member accepts it, and a new password ends it.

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

/// Time for which a token is valid. etcd extends a token with each use, so some clients never ask for a second one.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Context of the key derivation. A change ends all tokens.
const KEY_CONTEXT: &str = "spinney v3 token 1";

/// Error for credentials that name no user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum BadCredentials {
    Password,
    Token,
}

/// Verified sender of a request or a stream: a user, or `None` for a guest.
#[derive(Clone)]
pub(in crate::http) struct Login(Option<User>);

impl Login {
    /// Verifies the token of a request. A request without one has the user that the v2 API gives it.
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

    /// Reads the current rights, or `None` while authentication is disabled. Fails if the user has been removed, or
    /// has another password.
    pub(in crate::http) fn rights(&self, context: &ApiContext) -> Result<Option<KeyRights>, BadCredentials> {
        let registry = Registry(context.store());
        if !registry.is_enabled() {
            return Ok(None);
        }
        let principal = match &self.0 {
            None => Principal::Guest,
            Some(verified) => {
                let user = registry.user(verified.user.as_bytes()).map(|user| user.record);
                Principal::User(
                    user.filter(|user| user.password == verified.password).ok_or(BadCredentials::Token)?,
                )
            }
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

/// Finds the token in gRPC's metadata `token`, or in an `Authorization` header of no other scheme than `Bearer`.
fn token_of(parts: &Parts) -> Option<&[u8]> {
    let value = parts.headers.get("token").or_else(|| parts.headers.get(AUTHORIZATION))?.as_bytes();
    let token = value.strip_prefix(b"Bearer ").unwrap_or(value);
    (!token.is_empty() && !token.contains(&b' ')).then_some(token)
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
    // Without a hash, the key would be no secret.
    let user = find(&URL_SAFE_NO_PAD.decode(name).ok()?).filter(|user| !user.password.is_empty())?;
    // The comparison of two hashes takes constant time.
    let is_authentic = blake3::Hash::from_hex(signature).ok()? == mac(&user, claim);
    (is_authentic && now.get() < expiry.parse().ok()?).then_some(user)
}

fn mac(user: &User, claim: &str) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, user.password.as_bytes()), claim.as_bytes())
}

#[cfg(test)]
mod tests;
