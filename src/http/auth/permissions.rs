//! [`EffectivePermissions`]: the one place that decides what a client may do, whichever API it uses.
//!
//! The decision is a pure function of a [`Principal`] and one state of the users and roles. `access.rs`
//! chooses that state, and the handlers only say which keys a request touches. `v3_rules.rs` adds the
//! stricter rules that apply if the v3 API has enabled authentication.

use super::record::{GUEST, ROOT, Role, User, names};
use super::registry::{RecordKind, Registry};
use crate::base::model::edit::Author;
use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::state::tree::Check;
#[cfg(feature = "v3")]
use crate::state::tree::v3::KeyRange;

/// A user name is truncated to this many characters when it is recorded as the author of an edit. A longer
/// name might not fit into a log record together with the write.
const AUTHOR_CHARACTERS_MAX: usize = 256;

/// The kind of access to a key that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Access {
    Read,
    /// Reading the key and all keys below it. This requires a pattern that ends in `*`.
    ReadAll,
    Write,
    /// Changing the key and all keys below it. This requires a pattern that ends in `*`.
    WriteAll,
}

impl Access {
    pub(in crate::http) fn new(is_write: bool, is_recursive: bool) -> Self {
        match (is_write, is_recursive) {
            (false, false) => Self::Read,
            (false, true) => Self::ReadAll,
            (true, false) => Self::Write,
            (true, true) => Self::WriteAll,
        }
    }

    pub(in crate::http) fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::WriteAll)
    }

    pub(in crate::http) fn is_recursive(self) -> bool {
        matches!(self, Self::ReadAll | Self::WriteAll)
    }
}

/// The reason why a request is refused. Each API translates it into an error of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Denial {
    /// The user does not exist, or the password is wrong.
    WrongPassword,
    /// A token, or the login of an open stream, is not valid now. The client has to log in again.
    InvalidLogin,
    /// The request names no user, and guests lack the permission.
    GuestLacksPermission,
    UserLacksPermission,
}

/// The identity that the credentials of a request have proven.
#[derive(Clone)]
pub(super) enum Principal {
    /// The request contains no credentials.
    Anonymous,
    /// The password or token has matched `hash`. The proof holds for as long as the user keeps that hash.
    Verified { name: String, hash: String },
    /// The client's certificate contains `name`. A proxy also passes on the name of its own client.
    Certified { name: Vec<u8>, forwarded: Option<Vec<u8>> },
    /// The credentials are wrong, or were not verified because authentication was disabled.
    Unverified(Denial),
}

impl Principal {
    /// Looks up the principal's user. Returns `None` for a guest.
    pub(super) fn user(&self, registry: &Registry) -> Result<Option<User>, Denial> {
        match self {
            Self::Anonymous => Ok(None),
            Self::Unverified(denial) => Err(*denial),
            Self::Verified { name, hash } => match registry.user(name.as_bytes()) {
                Some(user) if user.password == *hash => Ok(Some(user)),
                _ => Err(Denial::InvalidLogin),
            },
            Self::Certified { name, forwarded } => {
                let Some(owner) = registry.user(name) else { return Ok(None) };
                // Only a proxy with the role `root` may act on behalf of other users.
                Ok(match forwarded {
                    None => Some(owner),
                    Some(client) if client == name => Some(owner),
                    Some(client) if owner.is_root() => registry.user(client),
                    Some(_) => None,
                })
            }
        }
    }
}

/// The outcome of looking up a principal among the users and roles.
#[derive(Clone)]
enum Grant {
    /// Authentication is disabled, so every request is allowed.
    Everything,
    /// The sender holds these roles. A guest has no `user`.
    Roles { user: Option<Box<User>>, roles: Vec<Role> },
    /// The credentials are wrong, so the sender does not even get the permissions of a guest.
    Nothing(Denial),
}

/// The permissions that one principal has through all its roles, according to one state of the users and
/// roles.
#[derive(Clone)]
pub(in crate::http) struct EffectivePermissions {
    principal: Principal,
    registry: Registry,
    grant: Grant,
}

impl EffectivePermissions {
    pub(super) fn decide(principal: Principal, registry: Registry) -> Self {
        if !registry.is_enabled() {
            return Self { principal, registry, grant: Grant::Everything };
        }

        let grant = match principal.user(&registry) {
            Err(denial) => Grant::Nothing(denial),
            Ok(user) => {
                // A user can refer to roles that do not exist. They grant nothing.
                let held = role_names(user.as_ref(), &registry);
                let roles = held.iter().filter_map(|name| registry.role(name.as_bytes())).collect();
                Grant::Roles { user: user.map(Box::new), roles }
            }
        };
        Self { principal, registry, grant }
    }

    #[cfg(test)]
    pub(in crate::http) fn with_patterns(read: &[&str], write: &[&str]) -> Self {
        let role = serde_json::json!({"permissions": {"kv": {"read": read, "write": write}}});
        let grant = Grant::Roles { user: None, roles: vec![serde_json::from_value(role).unwrap()] };
        Self { principal: Principal::Anonymous, registry: Registry::default(), grant }
    }

    /// Recomputes the permissions for another state of the users and roles. Returns false if the state is the
    /// same.
    pub(super) fn recompute(&mut self, registry: Registry) -> bool {
        if self.registry.is_same(&registry) {
            return false;
        }
        *self = Self::decide(self.principal.clone(), registry);
        true
    }

    /// The users and roles from which these permissions follow.
    pub(in crate::http) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns one condition for each record that these permissions depend on. While all of them hold, the
    /// sender keeps its permissions. Changes to other users and roles do not affect them.
    pub(super) fn dependencies(&self) -> Vec<Check> {
        let registry = &self.registry;
        let mut checks = vec![registry.enabled_is_unchanged()];
        if self.is_unchecked() {
            return checks;
        }

        match &self.principal {
            Principal::Anonymous | Principal::Unverified(_) => {}
            Principal::Verified { name, .. } => {
                checks.extend(registry.record_is_unchanged(RecordKind::Users, name.as_bytes()));
            }
            Principal::Certified { name, forwarded } => {
                for name in [name].into_iter().chain(forwarded) {
                    checks.extend(registry.record_is_unchanged(RecordKind::Users, name));
                }
            }
        }
        for name in role_names(self.user(), registry) {
            if name != ROOT {
                checks.extend(registry.record_is_unchanged(RecordKind::Roles, name.as_bytes()));
            }
        }
        checks
    }

    /// Whether every request is allowed, because authentication is disabled.
    pub(in crate::http) fn is_unchecked(&self) -> bool {
        matches!(self.grant, Grant::Everything)
    }

    /// The authenticated user, if there is one.
    pub(in crate::http) fn user(&self) -> Option<&User> {
        if let Grant::Roles { user, .. } = &self.grant { user.as_deref() } else { None }
    }

    /// Returns the author to record for the sender's edits, or `None` if the sender is not a user.
    pub(in crate::http) fn author(&self) -> Option<Author> {
        Some(Author::User(self.user()?.user.chars().take(AUTHOR_CHARACTERS_MAX).collect()))
    }

    /// Fails with the appropriate [`Denial`] if the credentials are wrong, or if `is_allowed` is false.
    pub(in crate::http) fn require(&self, is_allowed: bool) -> Result<(), Denial> {
        match &self.grant {
            Grant::Nothing(denial) => Err(*denial),
            _ if is_allowed => Ok(()),
            Grant::Roles { user: Some(_), .. } => Err(Denial::UserLacksPermission),
            _ => Err(Denial::GuestLacksPermission),
        }
    }

    /// Fails if the credentials are wrong. A guest passes.
    pub(in crate::http) fn check_credentials(&self) -> Result<(), Denial> {
        self.require(true)
    }

    /// Checks that the sender may manage users and members, and take backups.
    pub(in crate::http) fn check_root(&self) -> Result<(), Denial> {
        self.require(self.is_unchecked() || self.user().is_some_and(User::is_root))
    }

    /// Checks that the sender may write at least one key.
    pub(in crate::http) fn check_writer(&self) -> Result<(), Denial> {
        self.require(self.allows_any(Access::Write))
    }

    /// Checks a request for `path` by the rule of etcd's v2 API, in which the recursive requests of guests
    /// count as if they were not recursive.
    pub(in crate::http) fn check_v2_path(&self, access: Access, path: &[u8]) -> Result<(), Denial> {
        let is_recursive = access.is_recursive() && self.user().is_some();
        self.require(self.allows_path(Access::new(access.is_write(), is_recursive), path))
    }

    /// Whether the sender has `access` to `path`, which is spelled as it would follow `/v2/keys` in a URL.
    pub(in crate::http) fn allows_path(&self, access: Access, path: &[u8]) -> bool {
        let allows = |role: &Role| role.allows(path, access.is_write(), access.is_recursive());
        self.is_unchecked() || self.roles().iter().any(allows)
    }

    /// Whether the sender has `access` to a key of the tree, by any path that leads to it.
    pub(in crate::http) fn allows_key(&self, access: Access, key: &Key) -> bool {
        // Patterns match URL paths, so convert the key back to its path. If no path encodes to this key, use
        // the key as it is. Otherwise it could be mistaken for a different key that the user may access.
        let path = key_encoding::to_wire(key);
        let path = if key_encoding::to_tree(&path) == key.as_str() { &*path } else { key.as_bytes() };

        // As in `/v2/keys`, a path may end with a slash. So the pattern `/app/*` includes the directory
        // `/app`.
        self.allows_path(access, path) || (!key.is_root() && self.allows_path(access, &[path, b"/"].concat()))
    }

    /// Whether the sender has `access` to at least one key.
    pub(in crate::http) fn allows_any(&self, access: Access) -> bool {
        self.patterns(access).next().is_some()
    }

    /// Iterates over the patterns that grant `access`.
    pub(in crate::http) fn patterns(&self, access: Access) -> impl Iterator<Item = &str> {
        let of_roles = self.roles().iter().flat_map(move |role| {
            let kv = &role.permissions.kv;
            names(if access.is_write() { &kv.write } else { &kv.read })
        });
        let everything = if self.is_unchecked() { Some("/*") } else { None };
        of_roles.map(String::as_str).chain(everything)
    }

    fn roles(&self) -> &[Role] {
        if let Grant::Roles { roles, .. } = &self.grant { roles } else { &[] }
    }
}

/// The permission checks of etcd's v3 API, whose keys are bytes and whose requests cover ranges.
#[cfg(feature = "v3")]
impl EffectivePermissions {
    /// Returns the ranges of v3 keys to which the sender has `access`, or `None` if that includes all keys.
    pub(in crate::http) fn ranges(&self, access: Access) -> Option<Vec<KeyRange>> {
        if self.is_unchecked() {
            return None;
        }
        let ranges: Vec<_> = self.patterns(access).flat_map(super::ranges::ranges_of).collect();
        if ranges.contains(&KeyRange::prefix([])) { None } else { Some(ranges) }
    }

    /// Checks that the sender has `access` to all of `range`. Several patterns may cover it together.
    pub(in crate::http) fn check_range(&self, access: Access, range: &KeyRange) -> Result<(), Denial> {
        let Some(allowed) = self.ranges(access) else { return Ok(()) };
        self.require(super::ranges::cover_together(allowed, range))
    }

    /// Checks that the sender has `access` to every v3 key that `keys` returns. `keys` is not called if the
    /// sender may access all keys.
    pub(in crate::http) fn check_keys(
        &self,
        access: Access,
        keys: impl FnOnce() -> Vec<Vec<u8>>,
    ) -> Result<(), Denial> {
        let Some(allowed) = self.ranges(access) else { return Ok(()) };
        self.require(keys().iter().all(|key| allowed.iter().any(|range| range.contains(key))))
    }

    /// Checks that the sender is an authenticated user, or a guest who may read or write at least one key.
    pub(in crate::http) fn check_user(&self) -> Result<(), Denial> {
        self.require(self.user().is_some() || self.allows_any(Access::Read) || self.allows_any(Access::Write))
    }

    /// Checks that the sender may write all keys.
    pub(in crate::http) fn check_write_all(&self) -> Result<(), Denial> {
        self.require(self.ranges(Access::Write).is_none())
    }
}

/// Returns the names of the roles that `user` holds, or those of a guest.
fn role_names<'a>(user: Option<&'a User>, registry: &Registry) -> Vec<&'a str> {
    match user {
        Some(user) => names(&user.roles).iter().map(String::as_str).collect(),
        None if !registry.is_enabled_through_v3() => vec![GUEST],
        None => Vec::new(),
    }
}
