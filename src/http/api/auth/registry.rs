//! Records of users and roles, in a directory of the store that clients cannot access.
//!
//! ```text
//!   /_spinney/auth/enabled        true or false
//!   /_spinney/auth/users/NAME     a user as JSON, the password hashed
//!   /_spinney/auth/roles/NAME     a role as JSON
//! ```
//! Each change of a record is a compare-and-swap on its index.

use std::sync::Arc;

use axum::http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::failure::Failure;
use super::record::{ROOT, Role, User};
use crate::compat::key_encoding;
use crate::error::Error;
use crate::model::event::Change;
use crate::model::ids::Index;
use crate::model::key::{AUTH_ENABLED, Key};
use crate::node::Node;
use crate::store::Store;
use crate::tree::{Command, Condition, Delete, Put, PutMode, Value};

/// The users and roles of a store.
pub(super) struct Registry<'a>(pub(super) &'a Store);

/// A record and its version.
pub(super) struct Versioned<T> {
    pub(super) record: T,
    /// Index of the record's last change.
    pub(super) modified: Index,
}

#[derive(Clone, Copy)]
pub(super) enum RecordKind {
    Users,
    Roles,
}

impl RecordKind {
    fn path(self) -> &'static str {
        match self {
            Self::Users => key_encoding::USERS,
            Self::Roles => key_encoding::ROLES,
        }
    }

    /// Returns the key of the record called `name`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`] when no key can have that name.
    fn key(self, name: &[u8]) -> Result<Key, Error> {
        let name = [b"/", name].concat();
        let text = format!("{}{}", self.path(), key_encoding::to_tree(&name));
        Key::parse(&text).map_err(|reason| Error::InvalidKey { text, reason })
    }
}

impl Registry<'_> {
    /// Whether requests are authorized.
    pub(super) fn is_enabled(&self) -> bool {
        self.node(&enabled_key()).is_some_and(|node| node.value() == b"true")
    }

    pub(super) async fn set_enabled(&self, is_enabled: bool) -> Result<(), Error> {
        let put = Put { mode: PutMode::Set, ..put(enabled_key(), is_enabled.to_string()) };
        self.submit(Command::Put(put)).await.map(|_| ())
    }

    /// Returns the user called `name`. As in etcd, the user `root` always has the role `root`, so that no
    /// change can lock out the administrator.
    pub(super) fn user(&self, name: &[u8]) -> Option<Versioned<User>> {
        let mut user: Versioned<User> = self.record(RecordKind::Users, name)?;
        if name == ROOT.as_bytes() {
            user.record.add_root_role();
        }
        Some(user)
    }

    /// Returns the role called `name`. The role `root` always exists.
    pub(super) fn role(&self, name: &[u8]) -> Option<Versioned<Role>> {
        if name == ROOT.as_bytes() {
            return Some(Versioned { record: Role::for_all_keys(ROOT), modified: Index::default() });
        }
        self.record(RecordKind::Roles, name)
    }

    /// Returns the sorted names of all records of a kind.
    pub(super) fn names(&self, kind: RecordKind) -> Vec<Vec<u8>> {
        let directory = Key::parse(kind.path()).expect("the constant is a valid key");
        let directory = self.node(&directory);
        let names = directory
            .iter()
            .flat_map(Node::children)
            .map(|node| key_encoding::to_wire(node.name()).into_owned());
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        names
    }

    /// Creates a record. Fails if there is one with the same name.
    pub(super) async fn add(
        &self,
        kind: RecordKind,
        name: &[u8],
        record: &impl Serialize,
    ) -> Result<(), Error> {
        let put = Put { mode: PutMode::Create, ..put(kind.key(name)?, to_json(record)) };
        self.submit(Command::Put(put)).await.map(|_| ())
    }

    /// Replaces a record. Fails unless `modified` is still its version.
    pub(super) async fn replace(
        &self,
        kind: RecordKind,
        name: &[u8],
        modified: Index,
        record: &impl Serialize,
    ) -> Result<(), Error> {
        let condition = Condition { value: None, index: Some(modified) };
        let put = Put { mode: PutMode::Swap(condition), ..put(kind.key(name)?, to_json(record)) };
        self.submit(Command::Put(put)).await.map(|_| ())
    }

    pub(super) async fn remove(&self, kind: RecordKind, name: &[u8]) -> Result<(), Error> {
        let delete = Delete { key: kind.key(name)?, dir: false, recursive: false, condition: None };
        self.submit(Command::Delete(delete)).await.map(|_| ())
    }

    fn record<T: DeserializeOwned>(&self, kind: RecordKind, name: &[u8]) -> Option<Versioned<T>> {
        // Otherwise `root/` would be another name of `root`, because a key can end with a slash.
        let key = kind.key(name).ok().filter(|_| !name.contains(&b'/'))?;
        let node = self.node(&key)?;
        let record = serde_json::from_slice(node.value()).ok()?;
        Some(Versioned { record, modified: node.modified() })
    }

    fn node(&self, key: &Key) -> Option<Node> {
        self.0.read(key).node.ok()
    }

    async fn submit(&self, command: Command) -> Result<Arc<Change>, Error> {
        self.0.submit(command).await
    }
}

/// Error of a change after [`ATTEMPTS_MAX`](super::ATTEMPTS_MAX) attempts.
pub(super) fn contended() -> Failure {
    Failure::auth(StatusCode::CONFLICT, "Changed by another request at the same time; try again.")
}

/// Whether [`Registry::replace`] failed because another request has changed or removed the record.
pub(super) fn is_stale(error: &Error) -> bool {
    matches!(error, Error::CompareFailed { .. } | Error::KeyNotFound { .. })
}

fn enabled_key() -> Key {
    Key::parse(AUTH_ENABLED).expect("the constant is a valid key")
}

fn put(key: Key, value: impl Into<Vec<u8>>) -> Put {
    let value = Value::new(value.into());
    Put { key, mode: PutMode::Set, value, ttl_ms: None, dir: false, refresh: false }
}

fn to_json(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("strings and lists of strings are valid JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_slash_is_that_of_no_user() {
        let store = Store::in_memory();
        store.set(format!("{}/reader", key_encoding::USERS), r#"{"user": "reader"}"#).unwrap();
        let registry = Registry(&store);
        assert!(registry.user(b"reader").is_some());
        for name in [&b"reader/"[..], b"/reader", b"", b"/", b"../users/reader"] {
            assert!(registry.user(name).is_none(), "{}", name.escape_ascii());
        }
    }
}
