//! Users and roles, as requests send them and as the store keeps them.

use std::collections::BTreeSet;
use std::fmt;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

use super::v2_routes::AuthError;
use crate::compat::json_reader::{FromJson, JsonValue, TypeMismatch};
use crate::compat::json_writer;

/// Name of the role with all permissions, and of the user that always has it.
pub(in crate::http) const ROOT: &str = "root";

/// Name of the role for requests without credentials.
pub(super) const GUEST: &str = "guest";

/// The pattern for the v3 prefix `/`. Unlike `/*`, it leaves out the directory `/~`, which stores the keys
/// without a leading slash.
pub(super) const SLASH_PREFIX: &str = "/* except /~";

/// A list of names. As in etcd's JSON, an absent list is `null`, not an empty list.
pub(in crate::http) type Names = Option<Vec<String>>;

/// A user. In a request, `password` is the password; in the store, it is the hash.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::http) struct User {
    pub(in crate::http) user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(in crate::http) password: String,
    pub(in crate::http) roles: Names,
    #[serde(skip_serializing)]
    pub(in crate::http) grant: Names,
    #[serde(skip_serializing)]
    pub(in crate::http) revoke: Names,
}

/// A named set of key permissions that can be granted to users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::http) struct Role {
    pub(in crate::http) role: String,
    pub(in crate::http) permissions: Permissions,
    /// In a request, the patterns to add to the role. In a stored role, this never contains patterns. But as
    /// in etcd, an empty `grant` that was sent when the role was created is stored and shown until the next
    /// update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::http) grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::http) revoke: Option<Permissions>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::http) struct Permissions {
    pub(in crate::http) kv: Patterns,
}

/// Patterns of the keys that may be read and written. A pattern that ends in `*` matches all keys with that
/// prefix. Other patterns match one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::http) struct Patterns {
    pub(in crate::http) read: Names,
    pub(in crate::http) write: Names,
}

impl User {
    /// Adds the role `root`, if it is missing.
    pub(super) fn add_root_role(&mut self) {
        if !self.is_root() {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
    }

    /// Whether this user has the role `root`.
    pub(in crate::http) fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    pub(in crate::http) fn has_role(&self, name: &str) -> bool {
        names(&self.roles).iter().any(|role| role == name)
    }

    /// Returns a copy of this user with the changes in `request` applied. `hash` is the hash of the new
    /// password, if any. Fails with a conflict if a granted role is already held, or a revoked role is not.
    pub(super) fn merge(&self, request: &Self, hash: Option<String>) -> Result<Self, AuthError> {
        let name = &self.user;
        let mut roles: BTreeSet<String> = names(&self.roles).iter().cloned().collect();
        for role in names(&request.grant) {
            if !roles.insert(role.clone()) {
                let message = format!("Granting duplicate role {role} for user {name}");
                return Err(AuthError::auth(StatusCode::CONFLICT, message));
            }
        }
        for role in names(&request.revoke) {
            if !roles.remove(role) {
                let message = format!("Revoking ungranted role {role} for user {name}");
                return Err(AuthError::auth(StatusCode::CONFLICT, message));
            }
        }

        let password = hash.unwrap_or_else(|| self.password.clone());
        let roles = Some(roles.into_iter().collect());
        Ok(Self { user: name.clone(), password, roles, grant: None, revoke: None })
    }

    /// Whether this value, parsed from a request body, grants or revokes any roles.
    pub(super) fn is_update(&self) -> bool {
        !names(&self.grant).is_empty() || !names(&self.revoke).is_empty()
    }

    /// Serializes the user's name and role names, without the password, for the response to a `PUT`.
    pub(super) fn to_json(&self) -> Vec<u8> {
        let mut out = b"{\"user\":".to_vec();
        json_writer::string(&mut out, self.user.as_bytes());
        out.extend_from_slice(b",\"roles\":");
        write_names(&mut out, &self.roles);
        out.push(b'}');
        out
    }

    /// Serializes the user's name together with the full definitions of its `roles`.
    pub(super) fn to_json_with_roles(&self, roles: &[Role]) -> Vec<u8> {
        let mut out = b"{\"user\":".to_vec();
        json_writer::string(&mut out, self.user.as_bytes());
        if !roles.is_empty() {
            out.extend_from_slice(b",\"roles\":[");
            out.extend_from_slice(&roles.iter().map(Role::to_json).collect::<Vec<_>>().join(&b','));
            out.push(b']');
        }
        out.push(b'}');
        out
    }
}

impl Role {
    /// Creates a role that may read and write all keys.
    pub(super) fn for_all_keys(name: &str) -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        let permissions = Permissions { kv: Patterns { read: all(), write: all() } };
        Self { role: name.to_owned(), permissions, ..Self::default() }
    }

    /// Returns a copy of this role with the grants and revocations in `request` applied. Fails with a
    /// conflict if the role already contains a granted pattern.
    pub(super) fn merge(&self, request: &Self) -> Result<Self, AuthError> {
        let mut kv = self.permissions.kv.clone();
        if let Some(grant) = &request.grant {
            kv.read = grant_patterns(&kv.read, &grant.kv.read, "read")?;
            kv.write = grant_patterns(&kv.write, &grant.kv.write, "write")?;
        }
        if let Some(revoke) = &request.revoke {
            kv.read = revoke_patterns(&kv.read, &revoke.kv.read);
            kv.write = revoke_patterns(&kv.write, &revoke.kv.write);
        }
        Ok(Self { role: self.role.clone(), permissions: Permissions { kv }, ..Self::default() })
    }

    /// Whether this value, parsed from a request body, grants or revokes any key patterns.
    pub(super) fn is_update(&self) -> bool {
        let has_patterns =
            |permissions: &Option<Permissions>| permissions.as_ref().is_some_and(Permissions::has_patterns);
        has_patterns(&self.grant) || has_patterns(&self.revoke)
    }

    /// Whether this value, parsed from a request body, revokes the pattern `/*` and changes nothing else.
    pub(super) fn only_revokes_all_keys(&self) -> bool {
        let Some(Permissions { kv: Patterns { read, write } }) = &self.revoke else { return false };
        !self.grant.as_ref().is_some_and(Permissions::has_patterns)
            && names(read).iter().chain(names(write)).all(|pattern| pattern == "/*")
    }

    /// Whether the role allows a request to the key at `path`.
    pub(super) fn allows(&self, path: &[u8], write: bool, recursive: bool) -> bool {
        let Patterns { read, write: write_patterns } = &self.permissions.kv;
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix.as_bytes()),
            None if pattern == SLASH_PREFIX => is_within_slash_prefix(path),
            None => !recursive && path == pattern.as_bytes(),
        };
        self.role == ROOT || names(if write { write_patterns } else { read }).iter().any(matches)
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        let mut out = b"{\"role\":".to_vec();
        json_writer::string(&mut out, self.role.as_bytes());
        for (field, permissions) in [
            ("permissions", Some(&self.permissions)),
            ("grant", self.grant.as_ref()),
            ("revoke", self.revoke.as_ref()),
        ] {
            let Some(Permissions { kv: Patterns { read, write } }) = permissions else { continue };
            out.extend_from_slice(format!(",\"{field}\":{{\"kv\":{{\"read\":").as_bytes());
            write_names(&mut out, read);
            out.extend_from_slice(b",\"write\":");
            write_names(&mut out, write);
            out.extend_from_slice(b"}}");
        }
        out.push(b'}');
        out
    }
}

impl Permissions {
    /// Whether there is at least one read or write pattern.
    pub(super) fn has_patterns(&self) -> bool {
        !names(&self.kv.read).is_empty() || !names(&self.kv.write).is_empty()
    }
}

/// Omits the password.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("user", &self.user).field("roles", &self.roles).finish_non_exhaustive()
    }
}

impl FromJson for User {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        json.each_field(|name, json| match name {
            "user" => self.user.unmarshal(json),
            "password" => self.password.unmarshal(json),
            "roles" => self.roles.unmarshal(json),
            "grant" => self.grant.unmarshal(json),
            "revoke" => self.revoke.unmarshal(json),
            _ => Ok(()),
        })
    }
}

impl FromJson for Role {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        json.each_field(|name, json| match name {
            "role" => self.role.unmarshal(json),
            "permissions" => self.permissions.unmarshal(json),
            "grant" => self.grant.unmarshal(json),
            "revoke" => self.revoke.unmarshal(json),
            _ => Ok(()),
        })
    }
}

impl FromJson for Permissions {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        json.each_field(|name, json| if name == "kv" { self.kv.unmarshal(json) } else { Ok(()) })
    }
}

impl FromJson for Option<Permissions> {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        if *json == JsonValue::Null {
            *self = None;
            return Ok(());
        }
        self.get_or_insert_default().unmarshal(json)
    }
}

impl FromJson for Patterns {
    fn unmarshal(&mut self, json: &JsonValue) -> Result<(), TypeMismatch> {
        json.each_field(|name, json| match name {
            "read" => self.read.unmarshal(json),
            "write" => self.write.unmarshal(json),
            _ => Ok(()),
        })
    }
}

/// Whether [`SLASH_PREFIX`] matches `path`. It does not match the root, because the root contains `/~`.
fn is_within_slash_prefix(path: &[u8]) -> bool {
    let Some(below_root) = path.strip_prefix(b"/") else { return false };
    let first_name = below_root.split(|&byte| byte == b'/').next().unwrap_or_default();
    !first_name.is_empty() && first_name != b"~"
}

/// Returns the names as a slice, which is empty if the list is absent.
pub(super) fn names(names: &Names) -> &[String] {
    names.as_deref().unwrap_or_default()
}

fn grant_patterns(current: &Names, grant: &Names, kind: &str) -> Result<Names, AuthError> {
    let mut all: BTreeSet<&String> = names(current).iter().collect();
    for pattern in names(grant) {
        if !all.insert(pattern) {
            let message = format!("Granting duplicate {kind} permission {pattern}");
            return Err(AuthError::auth(StatusCode::CONFLICT, message));
        }
    }
    Ok(Some(all.into_iter().cloned().collect()))
}

/// Returns `current` without the patterns in `revoke`. Patterns that are not in `current` are ignored.
fn revoke_patterns(current: &Names, revoke: &Names) -> Names {
    let mut all: BTreeSet<&String> = names(current).iter().collect();
    for pattern in names(revoke) {
        all.remove(pattern);
    }
    Some(all.into_iter().cloned().collect())
}

fn write_names(out: &mut Vec<u8>, names: &Names) {
    match names {
        None => out.extend_from_slice(b"null"),
        Some(names) => json_writer::strings(out, names),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(read: &[&str]) -> Role {
        let read = Some(read.iter().map(|&pattern| pattern.to_owned()).collect());
        let permissions = Permissions { kv: Patterns { read, write: None } };
        Role { role: "r".to_owned(), permissions, ..Role::default() }
    }

    #[test]
    fn only_patterns_with_a_star_are_prefixes() {
        let role = role(&["/foo/*", "/exact"]);
        for (path, recursive, expected) in [
            (&b"/foo/"[..], false, true),
            (b"/foo/a/b", false, true),
            (b"/foo", false, false),
            (b"/exact", false, true),
            (b"/exact", true, false),
            (b"/exact/below", false, false),
            (b"/foo/a", true, true),
        ] {
            assert_eq!(role.allows(path, false, recursive), expected, "{path:?} {recursive}");
        }
        assert!(!role.allows(b"/foo/a", true, false), "the role has no write patterns");
        assert!(Role::for_all_keys(ROOT).allows(b"", true, true), "root has all permissions");
        assert!(!Role::for_all_keys(GUEST).allows(b"", false, false));
    }

    #[test]
    fn an_absent_list_is_null_until_an_update() {
        let user = User { user: "u".to_owned(), ..User::default() };
        assert_eq!(user.to_json(), br#"{"user":"u","roles":null}"#);
        let Ok(updated) = user.merge(&User::default(), None) else { panic!() };
        assert_eq!(updated.to_json(), br#"{"user":"u","roles":[]}"#);
        assert_ne!(user, updated);
    }
}
