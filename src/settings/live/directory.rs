//! Directories that are not in the store, such as a recorded one.

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{AdvanceIndex, Command, Put, PutMode, Tree, Value};

/// Returns the directory `dir` with these files (`Some`) and directories (`None`), in this order. Their indexes
/// end with `index`, if it is great enough. An entry that contradicts a previous one is omitted.
pub(crate) fn build(dir: &Key, entries: Vec<(Key, Option<Value>)>, index: Index) -> Node {
    let (mut tree, mut effects) = (Tree::new(), Vec::new());
    let mut apply = |command| tree.apply(Timestamp::default(), command, &mut effects).is_ok();
    let to = Index::new(index.get().saturating_sub(entries.len() as u64 + 1));
    apply(Command::AdvanceIndex(AdvanceIndex { to, ..AdvanceIndex::default() }));
    let top =
        if entries.first().is_some_and(|(key, _)| key == dir) { None } else { Some((dir.clone(), None)) };
    for (key, value) in top.into_iter().chain(entries) {
        let (mode, dir) = (PutMode::Set, value.is_none());
        let value = value.unwrap_or_default();
        apply(Command::Put(Put { key, mode, value, ttl_ms: None, dir, refresh: false }));
    }
    find(tree.root(), dir)
}

/// Returns the node at `dir` below `root`, or an empty directory if it is missing.
pub(crate) fn find(root: &Node, dir: &Key) -> Node {
    root.descendant(dir).cloned().unwrap_or_else(|| empty(dir))
}

pub(crate) fn empty(dir: &Key) -> Node {
    Node::directory(dir.clone(), Index::default(), Index::default(), None)
}

/// Whether `node` is the [`empty`] directory that stands for a missing one.
pub(crate) fn is_missing(node: &Node) -> bool {
    node.is_dir() && node.created() == Index::default() && !node.key().is_root()
}

/// Returns the files and directories at and below `node`, without hidden ones.
pub(crate) fn entries(node: &Node) -> Vec<(Key, Option<Value>)> {
    let entry = |node: &Node| (node.key().clone(), (!node.is_dir()).then(|| Value::new(node.value())));
    std::iter::once(node).chain(node.descendants()).map(entry).collect()
}
