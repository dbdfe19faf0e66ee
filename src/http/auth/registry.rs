//! Records of users and roles, in a directory of the store that clients cannot access.
//!
//! ```text
//!   /_spinney/auth/enabled        true or false
//!   /_spinney/auth/users/NAME     a user as JSON, the password hashed
//!   /_spinney/auth/roles/NAME     a role as JSON
//! ```
//!
//! A record is updated by compare-and-swap on its modification index, so concurrent updates are not lost.

use std::sync::Arc;

use axum::http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::failure::AuthError;
use super::record::{ROOT, Role, User};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::{AUTH_ENABLED, Key};
use crate::base::node::Node;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::state::tree::{Command, Condition, Delete, Put, PutMode, Value};
use crate::store::Store;

/// Maximum number of attempts to change a record that other requests change at the same time.
const ATTEMPTS_MAX: usize = 10;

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

    /// Returns etcd's error about the record called `name`, such as `Role a already exists.`
    fn failure(self, status: StatusCode, name: &[u8], what: &str) -> AuthError {
        let kind: &[u8] = match self {
            Self::Users => b"User ",
            Self::Roles => b"Role ",
        };
        AuthError::auth(status, [kind, name, b" ", what.as_bytes()].concat())
    }

    pub(super) fn missing(self, name: &[u8]) -> AuthError {
        self.failure(StatusCode::NOT_FOUND, name, "does not exist.")
    }

    /// Returns the key of the record called `name`.
    fn key(self, name: &[u8]) -> Result<Key, Error> {
        let name = [b"/", name].concat();
        let text = format!("{}{}", self.path(), key_encoding::to_tree(&name));
        Key::parse(&text).map_err(|reason| Error::InvalidKey { text, reason })
    }
}

impl Registry<'_> {
    /// Whether authorization is turned on. While it is off, every request is allowed.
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
    ) -> Result<(), AuthError> {
        let put = Put { mode: PutMode::Create, ..put(kind.key(name)?, to_json(record)) };
        match self.submit(Command::Put(put)).await {
            Err(Error::KeyExists { .. }) => Err(kind.failure(StatusCode::CONFLICT, name, "already exists.")),
            result => Ok(result.map(drop)?),
        }
    }

    /// Reads a record with `read`, stores the result of `change` in its place, and returns the new record.
    /// Retries if another request has changed or removed the record in the meantime.
    pub(super) async fn update<T: Serialize + PartialEq>(
        &self,
        kind: RecordKind,
        name: &[u8],
        read: impl Fn() -> Option<Versioned<T>>,
        change: impl Fn(&T) -> Result<T, AuthError>,
    ) -> Result<T, AuthError> {
        for _ in 0..ATTEMPTS_MAX {
            let Versioned { record, modified } = read().ok_or_else(|| kind.missing(name))?;
            let changed = change(&record)?;
            if changed == record {
                let message = match kind {
                    RecordKind::Users => "User not updated. Use grant/revoke/password to update the user.",
                    RecordKind::Roles => "Role not updated. Use grant/revoke to update the role.",
                };
                return Err(AuthError::auth(StatusCode::BAD_REQUEST, message));
            }

            let mode = PutMode::Swap(Condition { value: None, index: Some(modified) });
            match self.submit(Command::Put(Put { mode, ..put(kind.key(name)?, to_json(&changed)) })).await {
                Ok(_) => return Ok(changed),
                Err(Error::CompareFailed { .. } | Error::KeyNotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(AuthError::auth(StatusCode::CONFLICT, "Changed by another request at the same time; try again."))
    }

    pub(super) async fn remove(&self, kind: RecordKind, name: &[u8]) -> Result<(), AuthError> {
        let delete = Delete { key: kind.key(name)?, dir: false, recursive: false, condition: None };
        let missing = match kind {
            RecordKind::Users => "does not exist",
            RecordKind::Roles => "doesn't exist.",
        };
        match self.submit(Command::Delete(delete)).await {
            Err(Error::KeyNotFound { .. }) => Err(kind.failure(StatusCode::NOT_FOUND, name, missing)),
            result => Ok(result.map(drop)?),
        }
    }

    fn record<T: DeserializeOwned>(&self, kind: RecordKind, name: &[u8]) -> Option<Versioned<T>> {
        // Parsing a key drops a trailing slash, so without this check `root/` would be an alias for `root`.
        if name.contains(&b'/') {
            return None;
        }
        let key = kind.key(name).ok()?;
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
