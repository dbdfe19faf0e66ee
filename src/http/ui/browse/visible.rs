//! [`Visibility`]: the part of the tree that a user sees.

use axum::http::request::Parts;

use crate::base::model::event::Change;
use crate::base::model::key::Key;
use crate::base::node::{Children, Node};
use crate::compat::key_encoding;
use crate::http::auth::{Access, EffectivePermissions, Requester};
use crate::http::context::ApiContext;
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::undo::may_undo;
use crate::store::Store;

/// Decides which nodes a user may see: the keys that the user may read, and the directories on the way to
/// them. The store's internal directory `/_spinney` is never visible.
#[derive(Clone)]
pub(super) struct Visibility(EffectivePermissions);

impl Visibility {
    pub(super) fn new(permissions: EffectivePermissions) -> Self {
        Self(permissions)
    }

    /// Looks up what the request's user may see. Fails if the credentials are wrong, or do not allow reading
    /// any key.
    pub(super) async fn of(context: &ApiContext, parts: &Parts) -> Result<Self, ApiError> {
        let mut visible = Self(Requester::new(context, parts).local_permissions().await);
        visible.refresh(context.store())?;
        Ok(visible)
    }

    /// Like [`Visibility::of`], but also fails unless the user may read `key` or something below it.
    pub(super) async fn near(context: &ApiContext, parts: &Parts, key: &Key) -> Result<Self, ApiError> {
        let visible = Self::of(context, parts).await?;
        if visible.may_read(key) || visible.may_read_some_below(key) {
            Ok(visible)
        } else {
            Err(ApiError::unauthorized())
        }
    }

    /// Applies the current users and roles. Call this after reading nodes and before filtering them. Fails if
    /// the user may no longer read any key.
    pub(super) fn refresh(&mut self, store: &Store) -> Result<(), ApiError> {
        let permissions = self.0.refresh(store);
        Ok(permissions.require(permissions.allows_any(Access::Read))?)
    }

    /// Whether no user or role has changed since these permissions were looked up.
    pub(super) fn is_current(&self, store: &Store) -> bool {
        self.0.is_current(store)
    }

    /// Returns true if the user may see that `node` exists: either it is readable, or it is a directory on
    /// the way to readable keys.
    pub(super) fn contains(&self, node: &Node) -> bool {
        self.may_read(node.key()) || node.is_dir() && self.may_read_some_below(node.key())
    }

    pub(super) fn may_read(&self, key: &Key) -> bool {
        !key_encoding::is_reserved_key(key)
            && self.0.allows_path(Access::Read, &key_encoding::to_wire(key))
            && self.0.allows_file(Access::Read, key)
    }

    /// Returns a test of whether the listing of `dir` shows a child. As in `/v2/keys`, a user who may read a
    /// directory learns the names in it, even without permission for those keys.
    pub(super) fn lists(&self, dir: &Key) -> impl Fn(&Node) -> bool {
        let shows_names =
            self.may_read(dir) && self.0.allows_content(Access::ReadAll, &key_encoding::to_wire(dir));
        move |child| (shows_names && !child.is_hidden()) || self.contains(child)
    }

    pub(super) fn may_undo(&self, change: &Change) -> bool {
        may_undo(&self.0, change)
    }

    /// Returns `node` if the user may see it, without an own value that the user may not read.
    pub(super) fn select(&self, node: Node) -> Option<Node> {
        if self.contains(&node) { Some(self.0.hide_own_value(node)) } else { None }
    }

    /// Whether the user may read every key below `dir`.
    pub(super) fn may_read_all_below(&self, dir: &Key) -> bool {
        self.0.allows_path(Access::ReadAll, &with_slash(dir))
    }

    /// Returns true if the user's permissions allow reading at least one key below `dir`, whether or not it
    /// exists.
    pub(super) fn may_read_some_below(&self, dir: &Key) -> bool {
        let prefix = with_slash(dir);
        let is_below = |pattern: &str| pattern.as_bytes().starts_with(&prefix);
        !key_encoding::is_reserved_key(dir)
            && (self.may_read_all_below(dir) || self.0.patterns(Access::Read).any(is_below))
    }

    /// Iterates depth-first over the visible nodes below `dir`, yielding each directory before its content.
    /// Directories that the user cannot see are skipped entirely.
    pub(super) fn below<'a>(&'a self, dir: &'a Node) -> impl Iterator<Item = &'a Node> {
        // A stack with one iterator for each directory that is being visited.
        let mut levels = Vec::from_iter(dir.entries().map(Children::iter));
        std::iter::from_fn(move || {
            loop {
                if let Some(node) = levels.last_mut()?.find(|node| self.contains(node)) {
                    levels.extend(node.entries().map(Children::iter));
                    return Some(node);
                }
                levels.pop();
            }
        })
    }
}

/// Returns the path of `dir` with a trailing slash, which is the common prefix of all keys below it.
fn with_slash(dir: &Key) -> Vec<u8> {
    [&*key_encoding::to_wire(dir), if dir.is_root() { b"" } else { b"/" }].concat()
}
