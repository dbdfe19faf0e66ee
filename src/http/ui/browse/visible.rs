//! [`Visible`]: the part of the tree that a user sees.

use axum::http::request::Parts;

use crate::base::model::key::Key;
use crate::base::node::{Children, Node};
use crate::compat::key_encoding;
use crate::http::auth::KeyRights;
use crate::http::context::ApiContext;
use crate::http::v2::error::ApiError;

/// The keys that a user may read, and the directories that lead to them. The reserved directory is never among them.
pub(super) struct Visible(KeyRights);

impl Visible {
    /// Fails if the credentials are wrong, or allow no read at all.
    pub(super) async fn of(context: &ApiContext, parts: &Parts) -> Result<Self, ApiError> {
        let rights =
            KeyRights::of(context, parts).await.filter(|rights| rights.patterns(false).next().is_some());
        rights.map(Self).ok_or_else(ApiError::unauthorized)
    }

    /// Whether the user sees at least the key of `node`.
    pub(super) fn has(&self, node: &Node) -> bool {
        self.may_read(node.key()) || node.is_dir() && self.leads_further(node.key())
    }

    pub(super) fn may_read(&self, key: &Key) -> bool {
        !key_encoding::is_own(key) && self.0.allow(&key_encoding::to_wire(key), false, false)
    }

    /// Whether the user may read every key below `dir`.
    pub(super) fn may_read_below(&self, dir: &Key) -> bool {
        self.0.allow(&with_slash(dir), false, true)
    }

    /// Whether the user may read any key below `dir`.
    pub(super) fn leads_further(&self, dir: &Key) -> bool {
        let prefix = with_slash(dir);
        let is_below = |pattern: &str| pattern.as_bytes().starts_with(&prefix);
        !key_encoding::is_own(dir) && (self.may_read_below(dir) || self.0.patterns(false).any(is_below))
    }

    /// Iterates over the visible nodes below `dir`, each directory before its content. It enters no other directory.
    pub(super) fn below<'a>(&'a self, dir: &'a Node) -> impl Iterator<Item = &'a Node> {
        let mut levels = Vec::from_iter(dir.entries().map(Children::iter));
        std::iter::from_fn(move || {
            loop {
                if let Some(node) = levels.last_mut()?.find(|node| self.has(node)) {
                    levels.extend(node.entries().map(Children::iter));
                    return Some(node);
                }
                levels.pop();
            }
        })
    }
}

/// Returns the start that the paths of all keys below `dir` share.
fn with_slash(dir: &Key) -> Vec<u8> {
    [&*key_encoding::to_wire(dir), if dir.is_root() { b"" } else { b"/" }].concat()
}
