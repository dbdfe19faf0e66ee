//! Applies the rules of the v3 API to the other routes and to mirrors, if that API has enabled
//! authentication. Otherwise, everything in this file allows all requests and hides nothing.
//!
//! Those routes check the path of a request, as etcd's v2 API does. The path check alone would allow more
//! than v3 does:
//!
//! | permission | would also allow | prevented by |
//! | --- | --- | --- |
//! | to write a key | reading it, in `prevNode` or with a condition | [`EffectivePermissions::redact`], [`EffectivePermissions::confine`] |
//! | to the key `/app` | using the keys below it | [`EffectivePermissions::allows_content`] |
//! | to the prefix `/app/` | using the key `/app` | [`EffectivePermissions::allows_file`] |
//!
//! The last case arises because the path `/app/` leads to the node `/app`. The v3 key `/app` is either that
//! node, or the hidden file `/app/_%value` in it, which is called the directory's *own value*.

use std::sync::Arc;

use super::permissions::{Access, EffectivePermissions};
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::node::{Content, Node};
use crate::compat::key_encoding;
use crate::error::{Error, excerpt};
use crate::state::tree::v3::OWN_VALUE;
use crate::state::tree::{Check, Command, Delete, Expect, OperationRef, PutCommand, PutMode};
use crate::store::Store;

impl EffectivePermissions {
    fn follows_v3(&self) -> bool {
        !self.is_unchecked() && self.registry().is_enabled_through_v3()
    }

    /// Whether a request that is authorized for its path also has `access` to a file at `key`.
    pub(in crate::http) fn allows_file(&self, access: Access, key: &str) -> bool {
        !self.follows_v3() || self.allows_path(access, &key_encoding::to_wire(owner_of(key)))
    }

    /// Like [`EffectivePermissions::allows_file`], but fails with an error that names the missing permission.
    pub(in crate::http) fn check_file(&self, access: Access, key: &str) -> Result<(), Error> {
        if self.allows_file(access, key) { Ok(()) } else { Err(missing_permission(access, key)) }
    }

    /// Whether a request that is authorized for `path` also has `access` to the keys in that directory.
    pub(in crate::http) fn allows_content(&self, access: Access, path: &[u8]) -> bool {
        let directory = path.strip_suffix(b"/").unwrap_or(path);
        !self.follows_v3() || self.allows_path(access, &[directory, b"/"].concat())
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
        if self.follows_v3()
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

    /// Applies [`EffectivePermissions::readable_change`] to a list.
    pub(in crate::http) fn readable_changes(&self, changes: Vec<Arc<Change>>) -> Vec<Arc<Change>> {
        changes.into_iter().filter_map(|change| self.readable_change(change)).collect()
    }

    /// Applies [`EffectivePermissions::readable_change`] to the changes of `edit`. Returns false if none is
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

    /// Like [`EffectivePermissions::confine`], for a write that was planned on the tree in which `find` looks
    /// up nodes.
    pub(in crate::http) fn confine_with(
        &self,
        command: &Command,
        find: impl Fn(&Key) -> Option<Node>,
    ) -> Result<Vec<Check>, Error> {
        let mut conditions = Vec::new();
        if !self.follows_v3() {
            return Ok(conditions);
        }

        // Even without the value in its error, a comparison would let the sender test guesses.
        for key in keys_compared_by_value(command) {
            self.check_file(Access::Read, key)?;
        }

        for operation in command.operations() {
            let key = operation.key();
            if reaches_below(operation) && !self.allows_content(Access::WriteAll, &key_encoding::to_wire(key))
            {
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
    let checks = command.transaction().into_iter().flat_map(|transaction| &transaction.checks);
    let in_checks = checks.filter(|check| matches!(check.expect, Expect::Value(_))).map(|check| &check.key);

    let comparing = command.operations().filter(|operation| match operation {
        OperationRef::Put(PutCommand { mode: PutMode::Swap(condition), .. })
        | OperationRef::Delete(Delete { condition: Some(condition), .. }) => condition.value.is_some(),
        _ => false,
    });
    in_checks.chain(comparing.map(OperationRef::key))
}

/// Whether `operation` creates a key below its own, or may set the TTL of a directory, with which all keys in
/// the directory expire.
fn reaches_below(operation: OperationRef<'_>) -> bool {
    match operation {
        OperationRef::CreateInOrder(_) => true,
        OperationRef::Put(put) => put.ttl_ms.is_some() && (put.dir || put.mode == PutMode::Update),
        OperationRef::Delete(_) => false,
    }
}

/// Returns the conditions under which `operation` affects only a directory, and not the v3 key of the same
/// name. Returns `None` if it would affect that key. `node` is the current node at the operation's key.
fn conditions_to_spare_key(operation: OperationRef<'_>, node: Option<&Node>) -> Option<Vec<Check>> {
    let key = operation.key();
    match operation {
        _ if owner_of(key) != key.as_str() => return None,
        // A directory with a TTL would take its own value with it, even one that is written later.
        OperationRef::Put(put) if !put.dir || put.ttl_ms.is_some() => return None,
        OperationRef::Put(PutCommand { mode: PutMode::Create, .. }) | OperationRef::CreateInOrder(_) => {
            return Some(Vec::new());
        }
        OperationRef::Put(_) | OperationRef::Delete(_) => {}
    }

    let deletes_content = matches!(operation, OperationRef::Delete(Delete { recursive: true, .. }));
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
