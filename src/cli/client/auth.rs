//! Client of `/v2/auth`: users, roles, and whether authentication is enabled.

use serde::{Deserialize, Serialize};

use super::cluster::ClusterClient;
use super::error::ClientError;
use super::members::null_as_empty;
use super::request::{Deadline, Request, Response};
use crate::base::model::redact::REDACTED;

/// The body of a request that creates or modifies a user.
#[derive(Default, Serialize)]
struct UserChange<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    password: &'a str,
    /// Always sent as `null`, as etcdctl does. Roles are changed through the fields `grant` and `revoke`.
    roles: Option<()>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    grant: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    revoke: &'a [String],
}

/// The body of a request that creates or modifies a role.
#[derive(Default, Serialize)]
struct RoleChange<'a> {
    role: &'a str,
    permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoke: Option<Permissions>,
}

/// A role and its permissions, as the server returns them.
#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub(crate) struct Role {
    pub(crate) role: String,
    pub(crate) permissions: Permissions,
}

/// Permissions of a role.
#[derive(Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(default)]
pub(crate) struct Permissions {
    pub(crate) kv: KeyPatterns,
}

/// Patterns of the keys that a role may read and write.
#[derive(Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(default)]
pub(crate) struct KeyPatterns {
    pub(crate) read: Option<Vec<String>>,
    pub(crate) write: Option<Vec<String>>,
}

/// Kind of access that is granted or revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    /// Returns the permissions that give this kind of access to the keys that match `path`.
    fn permissions(self, path: &str) -> Permissions {
        let patterns = Some(vec![path.to_owned()]);
        let kv = match self {
            Self::Read => KeyPatterns { read: patterns, write: None },
            Self::Write => KeyPatterns { read: None, write: patterns },
            Self::ReadWrite => KeyPatterns { read: patterns.clone(), write: patterns },
        };
        Permissions { kv }
    }
}

/// A user, as the server returns it. Depending on the request, the server lists the roles by name or as full
/// objects.
#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    user: String,
    #[serde(deserialize_with = "null_as_empty")]
    roles: Vec<RoleOrName>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum RoleOrName {
    Name(String),
    Role(Role),
}

#[derive(Deserialize)]
struct Users {
    #[serde(default, deserialize_with = "null_as_empty")]
    users: Vec<User>,
}

#[derive(Deserialize)]
struct Roles {
    #[serde(default, deserialize_with = "null_as_empty")]
    roles: Vec<Role>,
}

#[derive(Deserialize)]
struct Message {
    #[serde(default)]
    message: String,
}

impl ClusterClient {
    pub(crate) fn enable_auth(&self, enable: bool, deadline: Deadline) -> Result<(), ClientError> {
        let method = if enable { "PUT" } else { "DELETE" };
        let response = self.send(&Request::new(method, "/v2/auth/enable"), deadline)?;
        check_status(&response, &[200, 201])
    }

    /// Whether guests may write all keys once authentication is enabled. False if the server does not report
    /// the guest role's permissions.
    pub(crate) fn would_stay_open(&self, deadline: Deadline) -> bool {
        match self.send(&Request::new("GET", "/v2/auth/roles/guest"), deadline) {
            // Enabling authentication creates a missing role `guest` with all permissions.
            Ok(Response { status: 404, .. }) => true,
            Ok(Response { status: 200, body, .. }) => parse::<Role>(&body).is_ok_and(|guest| {
                guest.permissions.kv.write.iter().flatten().any(|pattern| pattern == "/*")
            }),
            _ => false,
        }
    }

    pub(crate) fn users(&self, deadline: Deadline) -> Result<Vec<String>, ClientError> {
        let response = self.send(&Request::new("GET", "/v2/auth/users"), deadline)?;
        check_status(&response, &[200])?;
        Ok(parse::<Users>(&response.body)?.users.into_iter().map(|user| user.user).collect())
    }

    /// Fetches a user. Returns the user's name, and the names of its roles separated by spaces, as etcdctl
    /// prints them.
    pub(crate) fn user(&self, name: &str, deadline: Deadline) -> Result<(String, String), ClientError> {
        let response = self.send(&Request::new("GET", format!("/v2/auth/users/{name}")), deadline)?;
        check_status(&response, &[200])?;
        let user: User = parse(&response.body)?;

        // Imitate a quirk of etcdctl, which parses the list twice, as names and as objects. As a result, its
        // output begins with one extra space for each role that was sent as an object.
        let mut blanks = String::new();
        let mut names = Vec::new();
        for role in user.roles {
            names.push(match role {
                RoleOrName::Name(name) => name,
                RoleOrName::Role(role) => {
                    blanks.push(' ');
                    role.role
                }
            });
        }
        Ok((user.user, blanks + &names.join(" ")))
    }

    pub(crate) fn add_user(&self, user: &str, password: &str, deadline: Deadline) -> Result<(), ClientError> {
        let change = UserChange { user, password, ..UserChange::default() };
        check_status(&self.change_user(&change, deadline)?, &[200, 201])
    }

    pub(crate) fn remove_user(&self, user: &str, deadline: Deadline) -> Result<(), ClientError> {
        let response = self.send(&Request::new("DELETE", format!("/v2/auth/users/{user}")), deadline)?;
        check_status(&response, &[200, 201])
    }

    pub(crate) fn change_password(
        &self,
        user: &str,
        password: &str,
        deadline: Deadline,
    ) -> Result<(), ClientError> {
        let change = UserChange { user, password, ..UserChange::default() };
        check_status(&self.change_user(&change, deadline)?, &[200])
    }

    /// Grants `roles` to `user` if `grant` is true, and revokes them otherwise.
    pub(crate) fn grant_user(
        &self,
        user: &str,
        roles: &[String],
        grant: bool,
        deadline: Deadline,
    ) -> Result<(), ClientError> {
        let mut change = UserChange { user, ..UserChange::default() };
        if grant {
            change.grant = roles;
        } else {
            change.revoke = roles;
        }
        check_status(&self.change_user(&change, deadline)?, &[200])
    }

    fn change_user(&self, change: &UserChange<'_>, deadline: Deadline) -> Result<Response, ClientError> {
        let password = if change.password.is_empty() { "" } else { REDACTED };
        let redacted = json(&UserChange { password, ..*change });
        let request = Request::new("PUT", format!("/v2/auth/users/{}", change.user));
        let request = request.json(json(change)).redacted_as(redacted);
        self.send(&request, deadline)
    }

    pub(crate) fn roles(&self, deadline: Deadline) -> Result<Vec<String>, ClientError> {
        let response = self.send(&Request::new("GET", "/v2/auth/roles"), deadline)?;
        match response.status {
            200 => Ok(parse::<Roles>(&response.body)?.roles.into_iter().map(|role| role.role).collect()),
            status => Err(ClientError::UnexpectedStatus(status)),
        }
    }

    pub(crate) fn role(&self, name: &str, deadline: Deadline) -> Result<Role, ClientError> {
        let response = self.send(&Request::new("GET", format!("/v2/auth/roles/{name}")), deadline)?;
        check_status(&response, &[200])?;
        parse(&response.body)
    }

    pub(crate) fn add_role(&self, role: &str, deadline: Deadline) -> Result<(), ClientError> {
        let change = RoleChange { role, ..RoleChange::default() };
        check_status(&self.change_role(&change, deadline)?, &[200, 201])
    }

    pub(crate) fn remove_role(&self, role: &str, deadline: Deadline) -> Result<(), ClientError> {
        let response = self.send(&Request::new("DELETE", format!("/v2/auth/roles/{role}")), deadline)?;
        check_status(&response, &[200, 201])
    }

    /// Grants `role` access to the keys that match `path` if `grant` is true, and revokes it otherwise.
    /// Returns the updated role.
    pub(crate) fn grant_role(
        &self,
        role: &str,
        path: &str,
        access: Access,
        grant: bool,
        deadline: Deadline,
    ) -> Result<Role, ClientError> {
        let permissions = Some(access.permissions(path));
        let mut change = RoleChange { role, ..RoleChange::default() };
        if grant {
            change.grant = permissions;
        } else {
            change.revoke = permissions;
        }

        let response = self.change_role(&change, deadline)?;
        check_status(&response, &[200])?;
        parse(&response.body)
    }

    fn change_role(&self, change: &RoleChange<'_>, deadline: Deadline) -> Result<Response, ClientError> {
        let request = Request::new("PUT", format!("/v2/auth/roles/{}", change.role)).json(json(change));
        self.send(&request, deadline)
    }
}

fn json(change: &impl Serialize) -> String {
    serde_json::to_string(change).expect("names and lists of names can be written as JSON")
}

/// Checks that the response's status is one of `expected`. Otherwise, returns the error message from its
/// body.
fn check_status(response: &Response, expected: &[u16]) -> Result<(), ClientError> {
    if expected.contains(&response.status) {
        return Ok(());
    }
    Err(match parse::<Message>(&response.body) {
        Ok(Message { message }) => ClientError::Message(message),
        Err(error) => error,
    })
}

/// Parses JSON. If the body is not JSON, the error names its first character, as in etcdctl.
fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(|error| {
        ClientError::Message(match String::from_utf8_lossy(body).chars().next() {
            Some(first) if error.is_syntax() && error.column() <= 1 => {
                format!("invalid character '{first}' looking for beginning of value")
            }
            None => "unexpected end of JSON input".to_owned(),
            Some(_) => error.to_string(),
        })
    })
}
