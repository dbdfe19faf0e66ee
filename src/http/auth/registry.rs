//! Records of users and roles, in a directory of the store that clients cannot access.
//!
//! ```text
//!   /_spinney/auth/enabled        true or false
//!   /_spinney/auth/no-guests      if it is newer than `enabled`, the v3 API has enabled authentication
//!   /_spinney/auth/users/NAME     a user as JSON, the password hashed
//!   /_spinney/auth/roles/NAME     a role as JSON
//! ```
//!
//! This file reads the records, and `administration.rs` changes them.

use serde::de::DeserializeOwned;

use super::record::{ROOT, Role, User};
use crate::base::model::ids::Index;
use crate::base::model::key::{AUTH_ENABLED, Key};
use crate::base::node::Node;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::state::tree::{Check, Expect, newest_and_count};
use crate::store::Store;

/// The directory that stores the users, the roles, and the flag that enables authentication.
pub(in crate::http) const AUTH_DIRECTORY: &str = "/_spinney/auth";

/// The marker that the v3 API writes right after it has enabled authentication. The marker applies only until
/// the flag `enabled` is written again.
pub(super) const NO_GUESTS: &str = "/_spinney/auth/no-guests";

#[derive(Clone, Copy)]
pub(in crate::http) enum RecordKind {
    Users,
    Roles,
}

impl RecordKind {
    fn path(self) -> &'static str {
        match self {
            Self::Users => key_encoding::USERS_DIR,
            Self::Roles => key_encoding::ROLES_DIR,
        }
    }

    /// Returns the key of the record called `name`.
    pub(in crate::http) fn key(self, name: &[u8]) -> Result<Key, Error> {
        // Parsing a key drops a trailing slash, so without this check `root/` would be an alias for `root`.
        if name.is_empty() || name.contains(&b'/') {
            return Err(Error::InvalidRequest { reason: "a name cannot be empty or contain a slash" });
        }
        let name = [b"/", name].concat();
        let text = format!("{}{}", self.path(), key_encoding::to_tree(&name));
        Key::parse(&text).map_err(|reason| Error::InvalidKey { text, reason })
    }
}

/// The users and roles at one moment. Later changes of the store do not affect it, and it is cheap to clone.
#[derive(Clone, Default)]
pub(in crate::http) struct Registry(Option<Node>);

impl Registry {
    /// Returns the users and roles that this member has applied so far.
    pub(in crate::http) fn current(store: &Store) -> Self {
        Self::in_view(store.engine().tree().root())
    }

    /// Returns the users and roles in the view with this `root`.
    pub(in crate::http) fn in_view(root: &Node) -> Self {
        Self(root.descendant(AUTH_DIRECTORY).cloned())
    }

    /// Whether no record differs between the two registries. Nodes are copy-on-write, so it is enough to
    /// compare their addresses.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => one.is_same(other),
            (None, None) => true,
            _ => false,
        }
    }

    /// Whether authorization is turned on. While it is off, every request is allowed.
    pub(in crate::http) fn is_enabled(&self) -> bool {
        self.node(AUTH_ENABLED).is_some_and(|node| node.value() == b"true")
    }

    /// Whether authentication was enabled through the v3 API. Unauthenticated requests then get no role,
    /// and patterns mean on every route what they mean in v3.
    pub(in crate::http) fn is_enabled_through_v3(&self) -> bool {
        self.index_of(NO_GUESTS) > self.index_of(AUTH_ENABLED)
    }

    /// Returns the user called `name`. As in etcd, the user `root` always has the role `root`, so that no
    /// change can lock out the administrator.
    pub(super) fn user(&self, name: &[u8]) -> Option<User> {
        let mut user: User = self.stored(RecordKind::Users, name)?;
        if name == ROOT.as_bytes() {
            user.add_root_role();
        }
        Some(user)
    }

    /// Returns the role called `name`. The role `root` always exists.
    pub(super) fn role(&self, name: &[u8]) -> Option<Role> {
        if name == ROOT.as_bytes() {
            return Some(Role::for_all_keys(ROOT));
        }
        self.stored(RecordKind::Roles, name)
    }

    /// Returns a record as it is stored, without the special rules for `root`.
    pub(in crate::http) fn stored<T: DeserializeOwned>(&self, kind: RecordKind, name: &[u8]) -> Option<T> {
        serde_json::from_slice(self.node(&kind.key(name).ok()?)?.value()).ok()
    }

    /// Whether a record called `name` is stored.
    pub(in crate::http) fn contains(&self, kind: RecordKind, name: &[u8]) -> bool {
        kind.key(name).is_ok_and(|key| self.node(&key).is_some())
    }

    /// Returns the sorted names of all records of a kind. As in etcd's v2 API, names that begin with an
    /// underscore are left out unless `with_hidden` is set.
    pub(in crate::http) fn names(&self, kind: RecordKind, with_hidden: bool) -> Vec<Vec<u8>> {
        let Some(records) = self.node(kind.path()).and_then(Node::entries) else { return Vec::new() };
        let listed = records.iter().filter(|node| with_hidden || !node.name().starts_with('_'));
        let mut names: Vec<_> = listed.map(|node| key_encoding::to_wire(node.name()).into_owned()).collect();
        names.sort_unstable();
        names
    }

    /// Returns the index of a record's last change, or 0 if there is no such record.
    pub(super) fn modified(&self, kind: RecordKind, name: &[u8]) -> Index {
        kind.key(name).map_or(Index::default(), |key| self.index_of(&key))
    }

    /// Returns the condition that authentication has been neither enabled nor disabled since this registry
    /// was read.
    pub(super) fn enabled_is_unchanged(&self) -> Check {
        self.key_is_unchanged(Key::from_canonical(AUTH_ENABLED))
    }

    /// Returns the condition that a record is still as it is now, or is still missing. Returns `None` if no
    /// record can have this name.
    pub(super) fn record_is_unchanged(&self, kind: RecordKind, name: &[u8]) -> Option<Check> {
        Some(self.key_is_unchanged(kind.key(name).ok()?))
    }

    /// Returns the condition that no record has changed since this registry was read. Evaluating it visits
    /// all records.
    pub(super) fn all_is_unchanged(&self) -> Check {
        let (since, nodes) = self.0.as_ref().map(newest_and_count).unwrap_or_default();
        Check { key: Key::from_canonical(AUTH_DIRECTORY), expect: Expect::Unchanged { since, nodes } }
    }

    fn key_is_unchanged(&self, key: Key) -> Check {
        Check { expect: Expect::Index(self.index_of(&key)), key }
    }

    fn index_of(&self, key: &str) -> Index {
        self.node(key).map_or(Index::default(), Node::modified)
    }

    fn node(&self, key: &str) -> Option<&Node> {
        self.0.as_ref()?.descendant(key.strip_prefix(AUTH_DIRECTORY)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_slash_matches_no_user() {
        let store = Store::in_memory();
        store.set(format!("{}/reader", key_encoding::USERS_DIR), r#"{"user": "reader"}"#).unwrap();
        let registry = Registry::current(&store);
        assert!(registry.user(b"reader").is_some());
        for name in [&b"reader/"[..], b"/reader", b"", b"/", b"../users/reader"] {
            assert!(registry.user(name).is_none(), "{}", name.escape_ascii());
        }
    }
}
