//! [`EffectivePermissions`]: the one place that decides what a client may do, whichever API it uses.
//!
//! The decision is a pure function of a [`Principal`] and one state of the users and roles. `access.rs`
//! chooses that state, and the handlers only say which keys a request touches. The last `impl` block covers
//! what a request can reach beyond its path.

use std::sync::Arc;

use super::record::{GUEST, ROOT, Role, User, names};
use super::registry::{RecordKind, Registry};
use crate::base::model::edit::{Author, Edit};
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::node::{Content, Node};
use crate::compat::key_encoding;
use crate::error::{Error, excerpt};
#[cfg(feature = "v3")]
use crate::state::tree::v3::KeyRange;
use crate::state::tree::v3::OWN_VALUE;
use crate::state::tree::{Check, Command, Expect, OperationRef, PutCommand, PutMode};
use crate::store::Store;

/// A user name is truncated to this many characters when it is recorded as the author of an edit. A longer
/// name might not fit into a log record together with the write.
const AUTHOR_CHARACTERS_MAX: usize = 256;

/// Maximum total size of the keys in the conditions of a write. The conditions must fit into the spare space
/// of a log record, even beside the largest value.
const CONDITION_KEY_BYTES_MAX: usize = 4 << 10;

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
    fn dependencies(&self) -> Vec<Check> {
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

    /// Like [`Self::allows_path`], but fails with the reason.
    pub(in crate::http) fn check_v2_path(&self, access: Access, path: &[u8]) -> Result<(), Denial> {
        self.require(self.allows_path(access, path))
    }

    /// Whether the sender has `access` to `path`, which is spelled as it would follow `/v2/keys` in a URL.
    pub(in crate::http) fn allows_path(&self, access: Access, path: &[u8]) -> bool {
        let allows = |role: &Role| role.allows(path, access.is_write(), access.is_recursive());
        self.is_unchecked() || self.roles().iter().any(allows)
    }

    /// Whether the sender has `access` to a key of the tree, by any path that leads to it.
    pub(in crate::http) fn allows_key(&self, access: Access, key: &str) -> bool {
        // Patterns match URL paths, so convert the key back to its path. If no path encodes to this key, use
        // the key as it is. Otherwise it could be mistaken for a different key that the user may access.
        let path = key_encoding::to_wire(key);
        let path = if key_encoding::to_tree(&path) == key { &*path } else { key.as_bytes() };

        // As in `/v2/keys`, a path may end with a slash. So the pattern `/app/*` includes the directory
        // `/app`.
        self.allows_path(access, path) || (key != "/" && self.allows_path(access, &[path, b"/"].concat()))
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

    /// Whether these permissions follow from the current users and roles of this member.
    pub(in crate::http) fn is_current(&self, store: &Store) -> bool {
        self.registry().is_same(&Registry::current(store))
    }

    /// Updates these permissions to this member's current users and roles, and returns them.
    ///
    /// Call this after reading data and before sending it. The permissions are then at least as new as the
    /// data.
    pub(in crate::http) fn refresh(&mut self, store: &Store) -> &Self {
        self.recompute(Registry::current(store));
        self
    }

    /// Returns the conditions to attach to a write that these permissions allow. Every member evaluates them
    /// when it applies the write, so the write fails if the permissions have changed earlier in the log.
    pub(in crate::http) fn write_conditions(&self, store: &Store) -> Vec<Check> {
        // A store without a cluster never lags. If authentication is disabled now, the write has arrived
        // before it was enabled.
        if self.is_unchecked() && !store.is_member() {
            return Vec::new();
        }

        // If the user holds too many roles to list, require that no record changes at all.
        let conditions = self.dependencies();
        let key_bytes: usize = conditions.iter().map(|condition| condition.key.len()).sum();
        if key_bytes > CONDITION_KEY_BYTES_MAX {
            return vec![self.registry().all_is_unchanged()];
        }
        conditions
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

/// The checks for v2, for Spinney's own routes and for mirrors that go beyond the path of a request.
///
/// etcd's v2 API checks only the path, which allows more than was granted:
///
/// | permission | would also allow | prevented by |
/// | --- | --- | --- |
/// | to write a key | reading it, in `prevNode` or with a condition | [`Self::redact`], [`Self::confine`] |
/// | to write the key `/app` | letting the keys below it expire | [`Self::confine`] |
/// | to the key `/app` | listing it, and creating in-order keys | [`Self::allows_content`] |
/// | to the prefix `/app/` | using the key `/app` | [`Self::allows_file`] |
///
/// Clients of v2 rely on the last two, so those are prevented only if the v3 API has enabled authentication.
///
/// The last case arises because the path `/app/` leads to the node `/app`. The v3 key `/app` is either that
/// node, or the hidden file `/app/_%value` in it, which is called the directory's *own value*.
impl EffectivePermissions {
    fn has_v3_patterns(&self) -> bool {
        !self.is_unchecked() && self.registry().is_enabled_through_v3()
    }

    /// Whether the sender has `access` to a file at `key`.
    pub(in crate::http) fn allows_file(&self, access: Access, key: &str) -> bool {
        if self.has_v3_patterns() {
            return self.allows_path(access, &key_encoding::to_wire(owner_of(key)));
        }
        self.is_unchecked() || self.allows_key(access, key)
    }

    /// Like [`Self::allows_file`], but fails with an error that names the missing permission.
    pub(in crate::http) fn check_file(&self, access: Access, key: &str) -> Result<(), Error> {
        if self.allows_file(access, key) { Ok(()) } else { Err(missing_permission(access, key)) }
    }

    /// Whether a request that is authorized for `path` also has `access` to the keys in that directory.
    pub(in crate::http) fn allows_content(&self, access: Access, path: &[u8]) -> bool {
        let directory = path.trim_suffix(b"/");
        !self.has_v3_patterns() || self.allows_path(access, &[directory, b"/"].concat())
    }

    /// Whether `node` is a file that the sender may not read.
    pub(in crate::http) fn hides(&self, node: &Node) -> bool {
        !node.is_dir() && !self.allows_file(Access::Read, node.key())
    }

    /// Returns what a read may show of the `node` that it has found at its path, or `None` to refuse the
    /// read.
    pub(in crate::http) fn readable_node(&self, node: Node) -> Option<Node> {
        let hides_content =
            node.is_dir() && !self.allows_content(Access::ReadAll, &key_encoding::to_wire(node.key()));
        if hides_content || self.hides(&node) { None } else { Some(self.hide_own_value(node)) }
    }

    /// Removes the own value from the directory `node`, unless the sender may read it. The own values of
    /// deeper directories need no check, because their v3 keys have the same prefix as the other keys in
    /// `node`.
    pub(in crate::http) fn hide_own_value(&self, mut node: Node) -> Node {
        if self.has_v3_patterns()
            && node.child(OWN_VALUE).is_some_and(|own| self.hides(own))
            && let Content::Directory(children) = &mut node.make_mut().content
        {
            children.remove(OWN_VALUE);
        }
        node
    }

    /// Returns what a watch or a history may show of `change`, or `None` to skip it.
    pub(in crate::http) fn readable_change(&self, mut change: Arc<Change>) -> Option<Arc<Change>> {
        if self.hides(&change.node) {
            return None;
        }
        // A directory can replace a file.
        if change.prev_node.as_ref().is_some_and(|previous| self.hides(previous)) {
            Arc::make_mut(&mut change).prev_node = None;
        }
        Some(change)
    }

    /// Applies [`Self::readable_change`] to a list.
    pub(in crate::http) fn readable_changes(&self, changes: Vec<Arc<Change>>) -> Vec<Arc<Change>> {
        changes.into_iter().filter_map(|change| self.readable_change(change)).collect()
    }

    /// Applies [`Self::readable_change`] to the changes of `edit`. Returns false if none is
    /// left.
    pub(in crate::http) fn keeps_readable_part(&self, edit: &mut Edit) -> bool {
        edit.changes = self.readable_changes(std::mem::take(&mut edit.changes));
        !edit.changes.is_empty()
    }

    /// Empties the old value in the result of a write, unless the sender may read it. The previous node
    /// itself stays, because clients expect `prevNode` after an update or a deletion.
    pub(in crate::http) fn redact(&self, change: &mut Arc<Change>) {
        if change.prev_node.as_ref().is_some_and(|previous| self.hides(previous)) {
            let change = Arc::make_mut(change);
            change.prev_node.iter_mut().for_each(|previous| self.redact_node(previous));
            if change.refresh {
                self.redact_node(&mut change.node);
            }
        }
    }

    /// Empties the value of `node`, unless the sender may read it.
    pub(in crate::http) fn redact_node(&self, node: &mut Node) {
        if self.hides(node) {
            node.make_mut().content = Content::File(Box::default());
        }
    }

    /// Checks a write whose paths the sender may write. Returns conditions that must be attached to it, so
    /// that it cannot affect a key that is created in the meantime.
    ///
    /// # Errors
    ///
    /// [`Error::Unauthorized`], with the key and the missing permission.
    pub(in crate::http) fn confine(&self, store: &Store, command: &Command) -> Result<Vec<Check>, Error> {
        self.confine_with(command, |key| store.read(key).node.ok())
    }

    /// Like [`Self::confine`], for a write that was planned on the tree in which `find` looks
    /// up nodes.
    pub(in crate::http) fn confine_with(
        &self,
        command: &Command,
        find: impl Fn(&Key) -> Option<Node>,
    ) -> Result<Vec<Check>, Error> {
        let mut conditions = Vec::new();
        if self.is_unchecked() {
            return Ok(conditions);
        }

        // Even without the value in its error, a comparison would let the sender test guesses.
        for key in keys_compared_by_value(command) {
            self.check_file(Access::Read, key)?;
        }

        for operation in command.operations() {
            let key = operation.key();
            if self.reaches_below(operation, &find) && !self.allows_key(Access::WriteAll, key) {
                return Err(missing_permission(Access::Write, &format!("{key}/*")));
            }
            if self.allows_file(Access::Write, key) {
                continue;
            }

            let needed = conditions_to_spare_key(operation, find(key).as_ref());
            for condition in needed.ok_or_else(|| missing_permission(Access::Write, key))? {
                if !conditions.contains(&condition) {
                    conditions.push(condition);
                }
            }
        }
        Ok(conditions)
    }

    /// Whether `operation` needs the permission to write all keys below its own. The TTL of a directory
    /// does, because the keys in the directory expire with it.
    fn reaches_below(&self, operation: OperationRef<'_>, find: impl Fn(&Key) -> Option<Node>) -> bool {
        match operation {
            OperationRef::CreateInOrder(_) => self.has_v3_patterns(),
            OperationRef::Put(put) if operation.may_set_deadline() => {
                // Clients of v2 renew a file by an update, with a permission on that file alone.
                let may_be_directory =
                    || self.has_v3_patterns() || find(&put.key).is_some_and(|node| node.is_dir());
                put.dir || put.mode == PutMode::Update && may_be_directory()
            }
            OperationRef::Put(_) | OperationRef::Delete(_) => false,
        }
    }
}

/// Returns the path whose permissions apply to a file at `key`. For an own value, that is the path of its
/// directory. The same goes for paths below an own value, because a directory in its place would block the v3
/// key.
fn owner_of(key: &str) -> &str {
    let mut names = key.match_indices(OWN_VALUE).map(|(at, name)| (&key[..at], &key[at + name.len()..]));
    let own_value =
        names.find(|(before, after)| before.ends_with('/') && (after.is_empty() || after.starts_with('/')));
    own_value.map_or(key, |(directory, _)| directory.trim_end_matches('/'))
}

fn keys_compared_by_value(command: &Command) -> impl Iterator<Item = &Key> {
    let checks = command.checks().iter().filter(|check| check.expect.compares_value());
    let operations = command.operations().filter(|operation| operation.compares_value());
    checks.map(|check| &check.key).chain(operations.map(OperationRef::key))
}

/// Returns the conditions under which `operation` affects only a directory, and not the v3 key of the same
/// name. Returns `None` if it would affect that key. `node` is the current node at the operation's key.
fn conditions_to_spare_key(operation: OperationRef<'_>, node: Option<&Node>) -> Option<Vec<Check>> {
    let key = operation.key();
    match operation {
        _ if owner_of(key) != key.as_str() => return None,
        // A directory with a TTL would take its own value with it, even one that is written later.
        OperationRef::Put(put) if !put.dir || operation.may_set_deadline() => return None,
        OperationRef::Put(PutCommand { mode: PutMode::Create, .. }) | OperationRef::CreateInOrder(_) => {
            return Some(Vec::new());
        }
        OperationRef::Put(_) | OperationRef::Delete(_) => {}
    }

    let deletes_content = operation.is_recursive();
    if node.is_some_and(|node| !node.is_dir() || deletes_content && node.child(OWN_VALUE).is_some()) {
        return None;
    }

    let modified = node.map(Node::modified).unwrap_or_default();
    let mut conditions = vec![Check { key: key.clone(), expect: Expect::Index(modified) }];
    if deletes_content {
        conditions.push(Check { key: key.join(OWN_VALUE).ok()?, expect: Expect::Absent });
    }
    Some(conditions)
}

fn missing_permission(access: Access, key: &str) -> Error {
    let verb = if access.is_write() { "write" } else { "read" };
    let key = excerpt(owner_of(key));
    Error::Unauthorized {
        reason: format!("the user may not {verb} {key}: grant it to one of its roles, with --{verb}"),
    }
}

/// Returns the names of the roles that `user` holds, or those of a guest. etcd's v3 API knows no guests, so a
/// role that its clients call `guest` is an ordinary one.
fn role_names<'a>(user: Option<&'a User>, registry: &Registry) -> Vec<&'a str> {
    match user {
        Some(user) => names(&user.roles).iter().map(String::as_str).collect(),
        None if !registry.is_enabled_through_v3() => vec![GUEST],
        None => Vec::new(),
    }
}
