//! Redacts the values that a mirror's user may not read. These are the previous values of keys that the user
//! may only write, and own values, which `auth/permissions.rs` explains.
//!
//! The own value of a directory is sent as an empty file instead of being left out. A mirror counts the nodes
//! of a directory for the condition that it is unchanged, and must arrive at the same number as its member.

use std::sync::Arc;

use crate::base::model::event::Change;
use crate::base::node::{Content, Node};
use crate::compat::key_encoding::RESERVED;
use crate::engine::mirror::protocol::{CallOutput, Prefixes};
use crate::error::Error;
use crate::http::auth::{Access, EffectivePermissions};
use crate::state::tree::{self, v3::OWN_VALUE};

/// Tells for each prefix whether the user may read the key of that name. All else in a prefix is always
/// readable.
pub(super) fn readable_prefix_keys(permissions: &EffectivePermissions, prefixes: &Prefixes) -> Vec<bool> {
    prefixes.keys().iter().map(|prefix| permissions.allows_file(Access::Read, prefix)).collect()
}

/// Returns a tree with the content that `root` has within `prefixes`.
pub(super) fn tree(permissions: &EffectivePermissions, prefixes: &Prefixes, root: &Node) -> Node {
    let found = prefixes.keys().iter().filter_map(|prefix| root.descendant(prefix));
    let mut nodes: Vec<_> = found.filter(|node| !permissions.hides(node)).cloned().collect();
    for node in &mut nodes {
        empty_own_value(permissions, node);
    }
    tree::graft(&nodes, RESERVED)
}

/// Redacts the changes that keep a redacted tree up to date.
pub(super) fn changes(permissions: &EffectivePermissions, changes: Vec<Arc<Change>>) -> Vec<Arc<Change>> {
    let redact = |mut change: Arc<Change>| {
        if change.node.name() != OWN_VALUE {
            return permissions.readable_change(change);
        }
        permissions.redact(&mut change);
        permissions.redact_node(&mut Arc::make_mut(&mut change).node);
        Some(change)
    };
    changes.into_iter().filter_map(redact).collect()
}

/// Redacts the result of a request.
pub(super) fn result(permissions: &EffectivePermissions, result: &mut Result<CallOutput, Error>) {
    match result {
        Ok(CallOutput::Node(node)) => empty_own_value(permissions, node),
        Ok(CallOutput::Changes(changes)) => changes.iter_mut().for_each(|change| permissions.redact(change)),
        Ok(CallOutput::Edits(edits)) => edits.retain_mut(|sent| permissions.keeps_readable_part(&mut sent.0)),
        Err(Error::CompareFailed { current: Some(node), .. }) => permissions.redact_node(node),
        Ok(CallOutput::Done | CallOutput::Members(_) | CallOutput::Fallback(_)) | Err(_) => {}
    }
}

fn empty_own_value(permissions: &EffectivePermissions, node: &mut Node) {
    if node.child(OWN_VALUE).is_some_and(|own| permissions.hides(own))
        && let Content::Directory(children) = &mut node.make_mut().content
        && let Some(own) = children.get_mut(OWN_VALUE)
    {
        permissions.redact_node(own);
    }
}
