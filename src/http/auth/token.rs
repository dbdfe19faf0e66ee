//! Issues and verifies the tokens with which clients of the v3 API authenticate.
//!
//! ```text
//!   token   │ name in base64 │ . │ expiry in milliseconds │ . │ MAC of all before it, in hexadecimal digits │
//! ```
//!
//! The MAC key is derived from the user's stored password hash, which includes a random salt. As a result,
//! tokens do not have to be stored, every member can verify them, and changing the password invalidates them.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::header::{AUTHORIZATION, HeaderName};
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;

use super::credentials::verify_password;
use super::permissions::{Denial, Principal};
use super::record::User;
use super::registry::Registry;
use crate::base::model::ids::{Timestamp, millis};
use crate::http::context::ApiContext;

/// The context string for deriving the key that signs tokens. Changing it invalidates all existing tokens.
const KEY_CONTEXT: &str = "spinney v3 token 1";

/// How old the token of a request may be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum TokenAge {
    WithinLifetime,
    /// The token may have expired. This is only for renewing leases: some clients, such as Patroni, do not
    /// log in again when a renewal is refused. They would lose their leases at a member that has not seen the
    /// token in use.
    Any,
}

/// Identifies the sender of a request by its token. Returns `None` if the request contains no token.
pub(super) fn identify(
    context: &ApiContext,
    parts: &Parts,
    registry: &Registry,
    age: TokenAge,
) -> Option<Principal> {
    let token = token_of(parts)?;
    let find = |name: &[u8]| registry.user(name);
    let mut user = accept(context, token, find);
    if user.is_none() && age == TokenAge::Any {
        // No token had expired at time 0. This does not count as a use, so the token stays expired.
        user = verify(token, Timestamp::new(0), find);
    }

    Some(match user {
        Some(user) => Principal::Verified { name: user.user, hash: user.password },
        None => Principal::Unverified(Denial::InvalidLogin),
    })
}

/// Returns a token for the user called `name`, if the password is correct.
pub(in crate::http) async fn issue(
    context: &ApiContext,
    parts: &Parts,
    registry: &Registry,
    name: &str,
    password: &str,
) -> Result<String, Denial> {
    let user = verify_password(context, parts, registry, name.as_bytes(), password.as_bytes()).await;
    Ok(sign(&user.ok_or(Denial::WrongPassword)?, context.store().now(), context.limits().v3_token_lifetime))
}

/// Extracts the token from the gRPC metadata `token` or from the `Authorization` header, with or without the
/// prefix `Bearer`. Returns `None` if there is no token, or the header uses another scheme such as `Basic`.
fn token_of(parts: &Parts) -> Option<&[u8]> {
    // etcd's JSON gateway forwards the header `grpc-metadata-token` as `token`.
    static NAMES: [HeaderName; 3] =
        [HeaderName::from_static("token"), HeaderName::from_static("grpc-metadata-token"), AUTHORIZATION];
    let value = NAMES.iter().find_map(|name| parts.headers.get(name))?.as_bytes();
    let token = value.trim_prefix(b"Bearer ");
    if token.is_empty() || token.contains(&b' ') {
        return None;
    }
    Some(token)
}

fn sign(user: &User, now: Timestamp, lifetime: Duration) -> String {
    let expiry = now.get().saturating_add(millis(lifetime));
    let claim = format!("{}.{expiry}", URL_SAFE_NO_PAD.encode(&user.user));
    format!("{claim}.{}", mac(user, &claim))
}

/// Verifies a token that a client has just sent, and extends it if the server is configured to do so.
fn accept(context: &ApiContext, token: &[u8], find: impl FnOnce(&[u8]) -> Option<User>) -> Option<User> {
    let now = context.store().now();
    let limits = context.limits();
    if !limits.v3_extends_tokens {
        return verify(token, now, find);
    }
    context
        .token_uses
        .verify_and_extend(token, now, limits.v3_token_lifetime, |time| verify(token, time, find))
}

/// Returns the user of a valid token. `find` reads a user by its name.
fn verify(token: &[u8], now: Timestamp, find: impl FnOnce(&[u8]) -> Option<User>) -> Option<User> {
    let (claim, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
    let (name, expiry) = claim.split_once('.')?;
    let user = find(&URL_SAFE_NO_PAD.decode(name).ok()?)?;

    // The MAC key is derived from the password hash. If the hash is empty, anyone could forge a token.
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

/// Maximum number of remembered tokens, which then take about 6 MiB. Further tokens are not extended.
const TOKENS_MAX: usize = 65_536;

/// Remembers the recently accepted tokens, so that a token stays valid for as long as it is used, as in etcd.
///
/// A token contains a fixed expiry. So the server remembers when it first accepted each token, and verifies
/// the token as of that moment until it has been idle for a whole lifetime. As in etcd, a use counts only at
/// the member that sees it.
#[derive(Default)]
pub(in crate::http) struct TokenUses(Mutex<UseTable>);

#[derive(Default)]
struct UseTable {
    by_digest: HashMap<blake3::Hash, UsePeriod>,
    /// When idle tokens were last removed.
    swept: Option<Timestamp>,
}

struct UsePeriod {
    first: Timestamp,
    last: Timestamp,
}

impl TokenUses {
    /// Calls `verify` with the time at which `token` must have been valid. If that succeeds, the token stays
    /// valid for another `lifetime`.
    fn verify_and_extend<T>(
        &self,
        token: &[u8],
        now: Timestamp,
        lifetime: Duration,
        verify: impl FnOnce(Timestamp) -> Option<T>,
    ) -> Option<T> {
        let digest = blake3::hash(token);
        let is_recent = |time: Timestamp| now.since(time) < lifetime;
        let first = match self.0.lock().by_digest.get(&digest) {
            Some(period) if is_recent(period.last) => period.first,
            _ => now,
        };
        let verified = verify(first)?;

        let mut table = self.0.lock();
        if !table.swept.is_some_and(is_recent) {
            table.by_digest.retain(|_, period| is_recent(period.last));
            table.swept = Some(now);
        }
        if table.by_digest.len() < TOKENS_MAX || table.by_digest.contains_key(&digest) {
            table.by_digest.insert(digest, UsePeriod { first, last: now });
        }
        Some(verified)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(300);
    const NOW: Timestamp = Timestamp::new(1_000);

    fn user(name: &str, hash: &str) -> User {
        User { user: name.to_owned(), password: hash.to_owned(), ..User::default() }
    }

    /// Whether `token` is valid at `now`, assuming that its user exists and `hash` is the stored password
    /// hash.
    fn is_valid(token: &[u8], now: Timestamp, hash: &str) -> bool {
        verify(token, now, |name| Some(user(&String::from_utf8_lossy(name), hash))).is_some()
    }

    #[test]
    fn a_token_ends_with_its_lifetime_or_its_password() {
        let token = sign(&user("a.b c", "hash"), NOW, LIFETIME).into_bytes();
        let expiry = NOW.get() + u64::try_from(LIFETIME.as_millis()).unwrap();
        assert!(is_valid(&token, Timestamp::new(expiry - 1), "hash"));
        assert!(!is_valid(&token, Timestamp::new(expiry), "hash"));
        assert!(!is_valid(&token, NOW, "new hash"));
        assert!(verify(&token, NOW, |_| None).is_none());
    }

    #[test]
    fn a_changed_or_shortened_token_is_invalid() {
        let token = sign(&user("anna", "hash"), NOW, LIFETIME).into_bytes();
        for position in 0..token.len() {
            assert!(!is_valid(&token[..position], NOW, "hash"), "{position}");
            for byte in b"09a.\xff".iter().filter(|byte| **byte != token[position]) {
                let mut changed = token.clone();
                changed[position] = *byte;
                assert!(!is_valid(&changed, NOW, "hash"), "{}", changed.escape_ascii());
            }
        }
    }

    #[test]
    fn a_user_without_a_password_has_no_token() {
        assert!(!is_valid(sign(&user("anna", ""), NOW, LIFETIME).as_bytes(), NOW, ""));
    }

    #[test]
    fn a_token_expires_only_after_it_was_idle_for_its_lifetime() {
        let uses = TokenUses::default();
        let is_valid = |token: &[u8], now_ms| {
            let verify = |time: Timestamp| (time.get() < 100).then_some(());
            uses.verify_and_extend(token, Timestamp::new(now_ms), Duration::from_millis(100), verify)
                .is_some()
        };

        assert!(is_valid(b"used", 99));
        assert!(!is_valid(b"idle", 100));
        assert!(is_valid(b"used", 198));
        assert!(is_valid(b"used", 297));
        assert!(!is_valid(b"used", 397));
        assert!(!is_valid(b"used", 398));
    }
}
