//! Reconstructs earlier states of the tree by undoing recorded changes.

use super::edit_log::LaterChanges;
use super::nodes::{LookupError, Nodes, find};
use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::{Children, Node};

/// Undoes `changes` in the tree below `root`, and returns the earlier root. The changes must be ordered
/// newest first, and must all have been applied to `root`.
///
/// TTL renewals are not recorded in the history, so they are not undone. etcd's create with the `refresh`
/// flag counts as a renewal, although it can create a node. The tree may therefore contain nodes that no
/// recorded change has created.
///
/// # Errors
///
/// Returns the index of a change that cannot be undone, because the content of the directory that it deleted
/// is no longer recorded.
pub(crate) fn undo<'a>(root: Node, changes: impl Iterator<Item = &'a Effect>) -> Result<Node, Index> {
    let mut nodes = Nodes::new(root);
    for Effect { change, removed, .. } in changes {
        let key = change.key();
        let index = change.index();
        let current = find(nodes.root(), key).cloned();
        let is_removal = change.action.is_removal();
        match &change.prev_node {
            Some(previous) => {
                let mut node = previous.clone();
                // A change records a directory without its children, so they have to be filled in.
                if previous.is_dir() {
                    if is_removal {
                        node = removed.clone().ok_or(index)?;
                    } else if let Ok(current) = &current
                        && current.is_dir()
                    {
                        // Only the TTL was changed, so keep the current children. Take nothing else from
                        // `current`, because it is a newer directory if the original one has expired since.
                        node.make_mut().content = current.content().clone();
                    }
                }

                match current {
                    Ok(_) => nodes.remove(key),
                    // An unrecorded change has put a file where the restored node needs a parent directory.
                    Err(LookupError::File(file)) => nodes.remove(&file),
                    Err(LookupError::Missing(_)) => {}
                }
                nodes.insert(node, index);
            }
            None if current.is_ok() => remove_created(&mut nodes, key, index),
            None => {}
        }
        nodes.discard_changes();
    }
    Ok(nodes.root().clone())
}

/// A node as it was at an earlier index, as far as the edit log knows.
#[derive(Debug)]
pub struct RebuiltNode {
    /// `None` if there was no node. Files that are kept alive are left out, and so are the files with a TTL whose earlier
    /// state is forgotten.
    pub node: Option<Node>,
    /// Whether a file with a TTL is left out that exists now, and may have had another value then.
    pub lacks_edited_file: bool,
}

impl LaterChanges {
    /// Undoes these changes in the tree below `root`, and returns the node that was at `key`.
    ///
    /// # Errors
    ///
    /// Returns the index of a change that cannot be undone, because the directory that it deleted was too large
    /// to record.
    pub fn undo(&self, root: &Node, key: &Key) -> Result<RebuiltNode, Index> {
        let index = self.after;
        let undone = undo(root.clone(), self.effects.iter())?;
        let top = undone.descendant(key).into_iter();
        let all = top.flat_map(|top| std::iter::once(top).chain(top.descendants_with_hidden()));

        // Find the nodes that may not have existed at `index`. A directory that is newer than `index` was created
        // either for keys that the log leaves out, or just now as the parent of restored nodes.
        let is_uncertain = |node: &&Node| {
            if node.is_dir() {
                node.created() > index
            } else {
                node.is_kept_alive() || (node.modified() > index && self.forgotten.contains(node))
            }
        };
        let uncertain: Vec<&Node> = all.filter(is_uncertain).collect();
        let is_edited_file = |node: &&Node| {
            (node.created() <= index || !node.is_dir() && self.forgotten.may_have_overwritten(node))
                && !node.is_kept_alive()
                && root.descendant(node.key()).is_some_and(|current| !current.is_kept_alive())
        };
        let lacks_edited_file = uncertain.iter().any(is_edited_file);

        // Remove these nodes, children first. A directory stays if it still contains something.
        let mut nodes = Nodes::new(undone.clone());
        for node in uncertain.into_iter().rev() {
            if find(nodes.root(), node.key()).is_ok_and(|node| node.entries().is_none_or(Children::is_empty))
            {
                nodes.remove(node.key());
            }
        }
        Ok(RebuiltNode { node: nodes.root().descendant(key).cloned(), lacks_edited_file })
    }
}

/// Undoes the creation of the node at `key` by the change `index`. Also removes the parent directories that
/// the same change created.
fn remove_created(nodes: &mut Nodes, key: &Key, index: Index) {
    let is_created =
        |path: &&str| path.len() > 1 && find(nodes.root(), path).is_ok_and(|node| node.created() == index);
    let ancestors = std::iter::successors(key::parent(key), |path| key::parent(path));
    let topmost_created = ancestors.take_while(is_created).last().map(str::to_owned);
    nodes.remove(topmost_created.as_deref().unwrap_or(key));
}
