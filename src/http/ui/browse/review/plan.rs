//! Turns an intent into operations, checks the user's permissions, and tries the operations on a copy of the
//! tree.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use super::request::{Draft, DraftKind, Intent, Relocation, ReviewRequest, invalid};
use crate::base::model::codec;
use crate::base::model::edit::Edit;
use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::auth::{Access, EffectivePermissions};
use crate::http::ui::browse::lifetime::directories_with_ttl;
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::undo::permitted_edit;
use crate::settings::{self, Outline};
use crate::state::tree::{self, Command, Operation, Role, Transaction, is_permanent};
use crate::store::{Put, Store, View, block_on, parts, tickets};

/// Maximum memory of the nodes that one copy or rename creates. The dry run holds all of them at once.
const COPY_BYTES_MAX: usize = 32 << 20;

/// The result of planning a write.
pub(super) enum PlanOutcome {
    Ready(WritePlan),
    /// The write cannot be made, because these keys are not as the user expects.
    Conflicts {
        view: View,
        keys: Vec<Key>,
        /// Whether the store already contains the result, as it does after a save whose response was lost.
        is_done: bool,
    },
}

/// A write that has passed its dry run.
pub(super) struct WritePlan {
    /// The tree on which the write was planned.
    pub(super) view: View,
    /// The root of the tree after the write.
    pub(super) result: Node,
    /// The conditional transactions that make the write. Unless it is large, there is only one.
    pub(super) parts: Vec<Command>,
    /// The effect of each operation in `parts`.
    pub(super) effects: Vec<Effect>,
    /// A hash of `effects`, by which the client confirms them.
    pub(super) token: String,
}

/// Plans `request` on the current tree, and updates `permissions` so that they are at least as new as that
/// tree.
pub(super) fn plan(
    store: &Store,
    request: &ReviewRequest,
    permissions: &mut EffectivePermissions,
) -> Result<PlanOutcome, ApiError> {
    store.check_note(&request.note)?;
    let view = store.view();
    let planner = Planner { store, view: &view, permissions: permissions.refresh(store) };
    planner.authorize(&request.intent)?;

    let keys = planner.conflicts(&request.intent)?;
    if !keys.is_empty() {
        let is_done = planner.is_done(&request.intent);
        return Ok(PlanOutcome::Conflicts { view, keys, is_done });
    }

    let operations = match &request.intent {
        Intent::Drafts(drafts) => planner.save(drafts)?,
        Intent::Copy(relocation) => planner.copy(relocation, false)?,
        Intent::Rename(relocation) => planner.copy(relocation, true)?,
        Intent::Expire { key, ttl } => planner.expire(key, *ttl)?,
        Intent::Undo { edit } => {
            let edit = permitted_edit(store, planner.permissions, *edit)?;
            let planned = {
                let mut planning = pin!(store.plan_undo(&edit, &view));
                block_on(|context| planning.as_mut().poll(context))
            };
            match planned {
                Err(Error::CompareFailed { key, .. }) => {
                    let is_done = planner.is_undone(&edit);
                    return Ok(PlanOutcome::Conflicts { view, keys: vec![key], is_done });
                }
                planned => planned?,
            }
        }
        Intent::Revert { key, index, .. } => planner.revert(key, *index)?,
    };

    // The conditions that this returns are not needed, because each part checks the nodes that it replaces.
    let transaction = Transaction::of(operations);
    let command = Command::Transaction(transaction.clone());
    planner.permissions.confine_with(&command, |key| planner.node(key).cloned())?;

    // The engine runs the guards, and refuses a write for which the tree has no space.
    store.engine().check(&command).map_err(|error| planner.hide_copied_secrets(&request.intent, error))?;

    let mut effects = Vec::new();
    let result = tree::preview(view.root().clone(), view.index(), store.now(), transaction.clone(), |one| {
        effects.push(one)
    })?;
    settings::check_ttls(store, effects.iter().map(|effect| &*effect.change))?;

    let bytes_max = store.engine().config().transaction_bytes;
    let parts = parts::split(&view, transaction.operations, &request.note, bytes_max);
    let token = token_of(&request.intent, &effects, &result);
    Ok(PlanOutcome::Ready(WritePlan { view, result, parts, effects, token }))
}

struct Planner<'a> {
    store: &'a Store,
    view: &'a View,
    permissions: &'a EffectivePermissions,
}

impl Planner<'_> {
    fn node(&self, key: &str) -> Option<&Node> {
        self.view.root().descendant(key)
    }

    fn is_dir(&self, key: &Key) -> bool {
        self.node(key).is_some_and(Node::is_dir)
    }

    fn authorize(&self, intent: &Intent) -> Result<(), ApiError> {
        match intent {
            Intent::Drafts(drafts) => drafts.iter().try_for_each(|draft| {
                let affects_content = match draft.kind {
                    DraftKind::Set => false,
                    // When a directory expires, so do the keys that others have put into it.
                    DraftKind::Mkdir => draft.ttl.is_some_and(|ttl| ttl > 0),
                    DraftKind::Remove => self.is_dir(&draft.key),
                };
                self.require(Access::new(true, affects_content), &draft.key)
            }),
            Intent::Copy(Relocation { from, to }) | Intent::Rename(Relocation { from, to }) => {
                let is_dir = self.is_dir(from);
                self.require(Access::new(false, is_dir), from)?;
                if matches!(intent, Intent::Rename(_)) {
                    self.require(Access::new(true, is_dir), from)?;
                }
                self.require(Access::new(true, is_dir), to)
            }
            Intent::Expire { key, .. } => self.require(Access::WriteAll, key),
            // The permissions depend on the edit, so they are checked when it is looked up.
            Intent::Undo { .. } => Ok(()),
            Intent::Revert { key, .. } => {
                self.require(Access::new(false, self.is_dir(key)), key)?;
                self.require(Access::new(true, self.is_dir(key)), key)
            }
        }
    }

    fn require(&self, access: Access, key: &Key) -> Result<(), ApiError> {
        // The pattern `/app/*` covers the directory `/app`, but not a file of that name.
        let is_allowed = if self.node(key).is_some_and(|node| !node.is_dir()) {
            self.permissions.allows_path(access, &key_encoding::to_wire(key))
        } else {
            self.permissions.allows_key(access, key)
        };
        Ok(self.permissions.require(is_allowed && !key_encoding::is_reserved_key(key))?)
    }

    /// A guard may quote a value that it refuses, and does not know that the copy of a secret is one.
    fn hide_copied_secrets(&self, intent: &Intent, error: Error) -> Error {
        if let Error::Refused { key, .. } = &error
            && let Intent::Copy(Relocation { from, .. }) | Intent::Rename(Relocation { from, .. }) = intent
            && let Some(source) = self.node(from)
        {
            let settings = Outline::read(self.view, from);
            if subtree(source).any(|node| settings.masks(node)) {
                let reason = "the reason is not shown, because it could quote a secret".to_owned();
                return Error::Refused { key: key.clone(), reason };
            }
        }
        error
    }

    /// Returns the keys that are not as `intent` expects them.
    fn conflicts(&self, intent: &Intent) -> Result<Vec<Key>, ApiError> {
        let mut keys = Vec::new();
        match intent {
            Intent::Drafts(drafts) => {
                keys.extend(
                    drafts.iter().filter(|draft| !self.is_as_seen(draft)).map(|draft| draft.key.clone()),
                );
            }
            Intent::Copy(Relocation { from, to }) | Intent::Rename(Relocation { from, to }) => {
                if to.is_within(from) {
                    return Err(invalid(format!("the target must be outside {from}: choose another name")));
                }
                if self.node(from).is_none() {
                    keys.push(from.clone());
                }
                if self.node(to).is_some() {
                    keys.push(to.clone());
                }
            }
            Intent::Expire { .. } | Intent::Undo { .. } | Intent::Revert { .. } => {}
        }
        Ok(keys)
    }

    /// Whether the key of `draft` is still as the user saw it, apart from heartbeats.
    fn is_as_seen(&self, draft: &Draft) -> bool {
        match (self.node(&draft.key), &draft.seen) {
            (None, None) => true,
            (None, Some(_)) | (Some(_), None) => false,
            (Some(dir), Some(seen)) if dir.is_dir() => {
                dir.created() <= seen.index && self.store.view_without_edits(dir.key(), seen.index).is_some()
            }
            (Some(file), Some(seen)) => match &seen.content {
                Some(content) if !is_permanent(file) && !self.permissions.hides(file) => {
                    content.bytes() == file.value()
                }
                _ => seen.modified == Some(file.modified()),
            },
        }
    }

    /// Whether the tree already is as `intent` would leave it.
    fn is_done(&self, intent: &Intent) -> bool {
        match intent {
            Intent::Drafts(drafts) => drafts.iter().all(|draft| self.is_saved(draft)),
            Intent::Copy(relocation) => self.is_copied(relocation),
            Intent::Rename(Relocation { from, to }) => self.node(from).is_none() && self.node(to).is_some(),
            Intent::Expire { .. } | Intent::Undo { .. } | Intent::Revert { .. } => false,
        }
    }

    /// Whether the keys of `edit` are as they were before it.
    fn is_undone(&self, edit: &Edit) -> bool {
        let log = self.store.engine().state().edits();
        let effects = Vec::from_iter(log.known_between(edit.previous, edit.index).cloned());
        drop(log);

        // The effects come newest first, so the oldest version of each key remains.
        let mut before = BTreeMap::new();
        for effect in &effects {
            before.insert(effect.change.key(), None);
            before.extend(replaced_nodes(effect).map(|node| (node.key(), Some(node))));
        }

        let is_restored = |(key, old): (&&Key, &Option<&Node>)| match (old, self.node(key)) {
            (Some(old), Some(current)) => {
                !self.permissions.hides(current)
                    && old.is_dir() == current.is_dir()
                    && old.value() == current.value()
                    && old.deadline().is_some() == current.deadline().is_some()
            }
            // An undo brings back neither locks nor what has expired.
            (Some(old), None) => subtree(old).all(|node| {
                node.is_kept_alive()
                    || node.is_implicit_dir()
                    || node.ttl_at(self.store.now()) == Some(Duration::ZERO)
            }),
            // A new directory stays if other keys are in it.
            (None, current) => current.is_none_or(Node::is_dir),
        };
        !before.is_empty() && before.iter().all(is_restored)
    }

    fn is_saved(&self, draft: &Draft) -> bool {
        let Some(node) = self.node(&draft.key) else { return draft.kind == DraftKind::Remove };
        let has_lifetime = draft.ttl.is_none_or(|ttl| (ttl == 0) == is_permanent(node));
        match draft.kind {
            DraftKind::Set => {
                has_lifetime
                    && !node.is_dir()
                    && !self.permissions.hides(node)
                    && node.value() == draft.value()
            }
            DraftKind::Mkdir => has_lifetime && node.is_dir(),
            DraftKind::Remove => false,
        }
    }

    fn is_copied(&self, Relocation { from, to }: &Relocation) -> bool {
        /// Iterates over the relative path, the kind and the value of each node that a copy includes.
        fn content(top: &Node) -> impl Iterator<Item = (&str, bool, &[u8])> {
            let copied = subtree(top).filter(|node| !node.is_kept_alive());
            copied.map(move |node| (&node.key()[top.key().len()..], node.is_dir(), node.value()))
        }

        let readable =
            |key: &Key| self.node(key).filter(|top| !subtree(top).any(|node| self.permissions.hides(node)));
        readable(from).zip(readable(to)).is_some_and(|(source, target)| content(source).eq(content(target)))
    }

    fn save(&self, drafts: &[Draft]) -> Result<Vec<Operation>, ApiError> {
        let mut transaction = self.store.txn();

        // Delete first, because deleting a directory later would also remove the keys that were just written.
        let mut deleted: Vec<&Key> = Vec::new();
        for Draft { key, .. } in drafts.iter().filter(|draft| draft.kind == DraftKind::Remove) {
            if !deleted.iter().any(|dir| key.is_below(dir)) {
                let is_dir = self.is_dir(key);
                transaction =
                    transaction.remove(key, |delete| if is_dir { delete.recursive() } else { delete });
                deleted.push(key);
            }
        }

        for draft in drafts.iter().filter(|draft| draft.kind != DraftKind::Remove) {
            let is_deleted = deleted.iter().any(|dir| draft.key.is_below(dir));
            let current = if is_deleted { None } else { self.node(&draft.key) };
            let keeps_lease = draft.ttl.is_none() && current.and_then(Node::lease).is_some();
            let ttl = match draft.ttl {
                Some(seconds) => ttl_of(seconds),
                None => current.and_then(|node| node.ttl_at(self.store.now())),
            };

            transaction = transaction.put(&draft.key, |put| {
                let put = if draft.kind == DraftKind::Mkdir {
                    put.dir().if_absent()
                } else {
                    put.value(draft.value()).secret_if(draft.secret)
                };
                with_ttl(if keeps_lease { put.keep_lease() } else { put }, ttl)
            });
        }
        Ok(transaction.into_operations()?)
    }

    /// Plans a copy or a rename. Keys that are kept alive are left out, because no process would renew their copies. The
    /// copy of a masked value is secret, and the copy of a whole queue is a queue.
    fn copy(
        &self,
        Relocation { from, to }: &Relocation,
        deletes_source: bool,
    ) -> Result<Vec<Operation>, ApiError> {
        let source = self.view.get(from)?;
        if source.is_kept_alive() {
            return Err(invalid(format!(
                "a process keeps {from} alive: configure the new name in that process"
            )));
        }

        let now = self.store.now();
        let mut transaction = self.store.txn();
        let mut bytes = 0;
        let settings = Outline::read(self.view, from);
        for node in subtree(&source).filter(|node| !node.is_kept_alive()) {
            self.permissions.require(!self.permissions.hides(node))?;
            bytes += node.bytes() - from.len() + to.len();
            if bytes > COPY_BYTES_MAX {
                return Err(invalid(format!(
                    "{from} takes more than {} MiB: use `spinney export` and `spinney import`",
                    COPY_BYTES_MAX >> 20
                )));
            }

            let below = &node.key()[from.len()..];
            let role = match source.queue_above(below) {
                Some(queue) if key::parent(node.key()) == Some(queue.key().as_str()) => Role::QueuePart,
                Some(_) => Role::InQueue,
                None => Role::Data,
            };
            let value =
                if role == Role::InQueue { tickets::copied_value(node, None) } else { node.value().into() };
            transaction = transaction.put(format!("{to}{below}"), |put| {
                let put = put.role(role).secret_if(!node.is_dir() && settings.masks(node));
                with_ttl(if node.is_dir() { put.dir() } else { put.value(&*value) }, node.ttl_at(now))
            });
        }

        // The source goes last, so that nothing is lost if a rename in several parts is interrupted.
        if deletes_source {
            transaction = transaction.remove(from, |delete| delete.recursive());
        }
        Ok(transaction.into_operations()?)
    }

    fn expire(&self, key: &Key, seconds: Option<u64>) -> Result<Vec<Operation>, ApiError> {
        // On a file, the same operation would erase the value.
        if !self.view.get(key)?.is_dir() {
            return Err(ApiError::new(104, key_encoding::to_wire(key), self.view.index()));
        }
        let ttl = seconds.and_then(ttl_of);
        Ok(self.store.txn().put(key, |put| with_ttl(put.dir().if_exists(), ttl)).into_operations()?)
    }

    fn revert(&self, key: &Key, index: Index) -> Result<Vec<Operation>, ApiError> {
        let mut operations = self.store.plan_revert(key, index, self.view)?;

        // The permissions were checked for the node as it is now, but at `index` a file may have been a
        // directory, or the reverse.
        for operation in &operations {
            if let Operation::Put(put) = operation
                && !put.dir
            {
                self.permissions.check_file(Access::Read, &put.key)?;
            }
            if let Operation::Put(put) = operation
                && put.key == *key
            {
                if put.dir {
                    self.require(Access::ReadAll, key)?;
                    self.require(Access::WriteAll, key)?;
                } else {
                    self.permissions.check_v2_path(Access::Read, &key_encoding::to_wire(key))?;
                }
            }
        }

        if self.node(key).is_some()
            && matches!(operations.last(), Some(Operation::Delete(last)) if last.key == *key)
        {
            operations.extend(self.remove_new_parents(key, index)?);
        }
        Ok(operations)
    }

    /// Plans the removal of the directories that hold nothing but `key`, and did not exist at `index`.
    fn remove_new_parents(&self, key: &Key, index: Index) -> Result<Vec<Operation>, ApiError> {
        let is_left_over = |dir: &Key| {
            // An implicit directory goes with its last key.
            let holds_only_key = |node: &Node| {
                !node.is_implicit_dir() && node.entries().is_some_and(|children| children.len() == 1)
            };
            !dir.is_root()
                && self.node(dir).is_some_and(holds_only_key)
                && self.require(Access::ReadAll, dir).and(self.require(Access::WriteAll, dir)).is_ok()
                && matches!(self.store.get_at(dir, index), Ok(None))
        };

        let mut transaction = self.store.txn();
        for dir in std::iter::successors(key.parent(), Key::parent).take_while(is_left_over) {
            transaction = transaction.remove(&dir, |delete| delete.dir());
        }
        Ok(transaction.into_operations()?)
    }
}

/// Iterates over `top` and everything below it, each directory before its content.
pub(super) fn subtree(top: &Node) -> impl Iterator<Item = &Node> {
    std::iter::once(top).chain(top.descendants_with_hidden())
}

/// Iterates over the nodes that `effect` overwrites or deletes, including the content of a deleted directory.
pub(super) fn replaced_nodes(effect: &Effect) -> impl Iterator<Item = &Node> {
    effect.removed.as_ref().or(effect.change.prev_node.as_ref()).into_iter().flat_map(subtree)
}

/// Converts the TTL of a request, in which 0 means that the key does not expire.
fn ttl_of(seconds: u64) -> Option<Duration> {
    if seconds == 0 { None } else { Some(Duration::from_secs(seconds)) }
}

fn with_ttl(put: Put<'_>, ttl: Option<Duration>) -> Put<'_> {
    match ttl {
        Some(ttl) => put.ttl(ttl),
        None => put,
    }
}

/// Hashes what `effects` do. It leaves out what heartbeats change: deadlines, and the indexes and values of
/// existing keys with a TTL or a lease. Otherwise, a review of such keys would be outdated before it is read.
fn token_of(intent: &Intent, effects: &[Effect], result: &Node) -> String {
    let copies_values = matches!(intent, Intent::Copy(_) | Intent::Rename(_));
    let mut hasher = blake3::Hasher::new();
    for effect in effects {
        for old in replaced_nodes(effect) {
            let version = if is_permanent(old) { Some(old.modified()) } else { None };
            hasher.update(&codec::encode(&("old", old.key(), old.is_dir(), version, old.lease())));
        }

        let new = &effect.change.node;
        if !effect.change.action.is_removal() {
            let value = if copies_values && !is_permanent(new) { &[][..] } else { new.value() };
            let expires_with = Vec::from_iter(directories_with_ttl(result, new.key()).map(|(_, dir)| dir));
            let lifetime = (new.deadline().is_some(), new.lease(), expires_with);
            hasher.update(&codec::encode(&("new", new.key(), new.is_dir(), lifetime, codec::Slice(value))));
        }
    }
    hasher.finalize().to_hex().to_string()
}
