//! Earlier states of the tree, from its changes.

use super::edit_log::is_permanent;
use super::nodes::{LookupError, Nodes, find};
use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::{Children, Node};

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
    for Effect { change, removed, .. } in changes {
        let (key, index) = (change.key(), change.index());
        let current = find(nodes.root(), key).cloned();
        let is_removal = change.action.is_removal();
        match &change.prev_node {
            Some(previous) => {
                let mut node = previous.clone();
                match &current {
                    _ if !previous.is_dir() => {}
                    _ if is_removal => node = removed.clone().ok_or(index)?,
                    // The TTL has changed, and not the content. `current` is younger if the directory has expired since.
                    Ok(current) if current.is_dir() => node.make_mut().content = current.content().clone(),
                    _ => {}
                }
                match current {
                    Ok(_) => nodes.remove(key),
                    // A change that is not recorded has put a file in the way.
                    Err(LookupError::File(file)) => nodes.remove(&file),
                    Err(LookupError::Missing(_)) => {}
                }
                nodes.insert(node, index);
            }
            None if current.is_ok() => remove_created(&mut nodes, key, index),
            None => {}
        }
        nodes.discard_edits();
    }
    Ok(nodes.root().clone())
}

/// Returns the node that was at `key` after the change `index`, by undoing the result of
/// [`EditLog::between`](super::EditLog::between). Edits do not tell which files had a TTL or a lease then, so
/// it has none.
///
/// # Errors
///
/// Index of a change whose deleted directory was too large to keep.
pub fn undo_edits(root: Node, edits: &[Effect], key: &Key, index: Index) -> Result<Option<Node>, Index> {
    let undone = undo(root, edits.iter())?;
    let top = undone.descendant(key).into_iter();
    let all = top.flat_map(|top| std::iter::once(top).chain(top.descendants_with_hidden()));
    // A directory that is younger than `index` was created for keys with a TTL, unless it holds restored nodes.
    let is_doubtful = |node: &&Node| if node.is_dir() { node.created() > index } else { !is_permanent(node) };
    let doubtful: Vec<&Node> = all.filter(is_doubtful).collect();
    let mut nodes = Nodes::new(undone.clone());
    for node in doubtful.into_iter().rev() {
        if find(nodes.root(), node.key()).is_ok_and(|node| node.entries().is_none_or(Children::is_empty)) {
            nodes.remove(node.key());
        }
    }
    Ok(nodes.root().descendant(key).cloned())
}

/// Removes the node at `key`, and the directories above it that were created with it.
fn remove_created(nodes: &mut Nodes, key: &Key, index: Index) {
    let is_created =
        |path: &&str| path.len() > 1 && find(nodes.root(), path).is_ok_and(|node| node.created() == index);
    let above = std::iter::successors(key::parent(key), |path| key::parent(path));
    let first = above.take_while(is_created).last().map(str::to_owned);
    nodes.remove(first.as_deref().unwrap_or(key));
}
