//! Earlier states of the tree, from its changes.

use super::nodes::{Nodes, find};
use crate::model::event::Effect;
use crate::model::ids::Index;
use crate::model::key::{self, Key};
use crate::node::Node;

/// Undoes `changes` in the tree below `root`. They come newest first, and `root` contains them all.
///
/// Renewals of TTLs are not in the history, so they are not undone. etcd's "create" with "refresh" counts as one,
/// although it can create a node. Therefore a node may exist here that no recorded change has created.
///
/// # Errors
///
/// Index of a change whose deleted directory is no longer recorded.
pub(crate) fn undo<'a>(root: Node, changes: impl Iterator<Item = &'a Effect>) -> Result<Node, Index> {
    let mut nodes = Nodes::new(root);
    for Effect { change, removed } in changes {
        let (key, index) = (change.key(), change.index());
        let current = find(nodes.root(), key).ok().cloned();
        match &change.prev_node {
            // Only the TTL of a directory can change.
            Some(previous) if previous.is_dir() && !change.action.is_removal() => {
                restore_deadline(&mut nodes, previous);
            }
            Some(previous) => {
                let node = if previous.is_dir() { removed.as_ref().ok_or(index)? } else { previous };
                if current.is_some() {
                    nodes.remove(key);
                }
                nodes.insert(node.clone(), index);
            }
            None if current.is_some() => remove_created(&mut nodes, key, index),
            None => {}
        }
        nodes.discard_edits();
    }
    Ok(nodes.root().clone())
}

/// Restores the deadline of a directory, if it still is one.
fn restore_deadline(nodes: &mut Nodes, previous: &Node) {
    if find(nodes.root(), previous.key()).is_ok_and(Node::is_dir) {
        nodes.set_deadline(previous.key(), previous.deadline());
    }
}

/// Removes the node at `key`, and the directories above it that were created with it.
fn remove_created(nodes: &mut Nodes, key: &Key, index: Index) {
    let is_created =
        |path: &&str| path.len() > 1 && find(nodes.root(), path).is_ok_and(|node| node.created() == index);
    let above = std::iter::successors(key::parent(key), |path| key::parent(path));
    let first = above.take_while(is_created).last().map(str::to_owned);
    nodes.remove(first.as_deref().unwrap_or(key));
}
