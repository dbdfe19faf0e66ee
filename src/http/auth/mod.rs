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
pub(crate) mod passwords;
mod permissions;
#[cfg(feature = "v3")]
pub(in crate::http) mod ranges;
mod record;
mod registry;
#[cfg(feature = "v3")]
pub(in crate::http) mod token;
pub(super) mod v2_routes;

use axum::http::Request;

use crate::base::problem::{HealthProblem, OPEN_TO_GUESTS, ProblemKind};
pub(in crate::http) use access::{Requester, WriteRetries, hide_failed_condition};
#[cfg(feature = "v3")]
pub(in crate::http) use administration::{Administrator, RecordChanges};
pub(in crate::http) use credentials::{describe_sender, has_credentials};
pub(in crate::http) use permissions::{Access, Denial, EffectivePermissions};
#[cfg(feature = "v3")]
pub(in crate::http) use record::{ROOT, Role, User};
#[cfg(feature = "v3")]
pub(in crate::http) use registry::RecordKind;
pub(in crate::http) use registry::{AUTH_DIRECTORY, Registry};

/// Whether `request` can reach a key only with a valid password or token. Credentials alone do not show that,
/// because they are ignored while authentication is off.
pub(super) fn depends_on_login<B>(store: &crate::store::Store, request: &Request<B>) -> bool {
    let guest = EffectivePermissions::decide(permissions::Principal::Anonymous, Registry::current(store));
    if guest.is_unchecked() {
        return false;
    }
    let has_guests = guest.allows_any(Access::Read) || guest.allows_any(Access::Write);
    let is_login = matches!(request.uri().path(), "/v3/auth/authenticate" | "/v3beta/auth/authenticate");
    !has_guests || is_login || has_credentials(request.headers())
}

/// Returns a warning if authentication is enabled, but requests without credentials may still write all keys.
pub(super) fn guest_warning(store: &crate::store::Store) -> Option<HealthProblem> {
    let guest = EffectivePermissions::decide(permissions::Principal::Anonymous, Registry::current(store));
    let is_open = !guest.is_unchecked() && guest.patterns(Access::Write).any(|pattern| pattern == "/*");
    is_open.then(|| HealthProblem::new(ProblemKind::OpenToGuests, OPEN_TO_GUESTS))
}
