//! Helpers for directory nodes, including ones built outside the store, such as earlier settings restored
//! from a saved list of keys.

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::{AdvanceIndex, Command, PutCommand, Tree, Value};

/// Builds the directory `dir` by writing `entries` in order. An entry with a value is a file, and one with
/// `None` is a subdirectory. An entry that conflicts with an earlier one is skipped.
///
/// The nodes receive consecutive indexes that lead up to `index`, provided that `index` is large enough to
/// number them all.
pub(crate) fn build(dir: &Key, entries: Vec<(Key, Option<Value>)>, index: Index) -> Node {
    let mut tree = Tree::new();
    let mut effects = Vec::new();
    let mut apply = |command| tree.apply(Timestamp::default(), command, &mut effects).is_ok();

    // The directory is built by writing to a temporary tree, whose index grows by one with each write. The
    // last node should get about `index`, so start that many writes earlier: one for each entry, and one for
    // the directory itself.
    let to = Index::new(index.get().saturating_sub(entries.len() as u64 + 1));
    apply(Command::AdvanceIndex(AdvanceIndex { to, ..AdvanceIndex::default() }));

    let mut put = |key: Key, value: Option<Value>| {
        apply(Command::Put(PutCommand {
            dir: value.is_none(),
            ..PutCommand::set(key, value.unwrap_or_default())
        }));
    };
    let starts_with_dir = entries.first().is_some_and(|(key, _)| key == dir);
    if !starts_with_dir {
        put(dir.clone(), None);
    }
    for (key, value) in entries {
        put(key, value);
    }

    find(tree.root(), dir)
}

/// Returns the node at `dir` below `root`, or an empty directory if it is missing.
pub(crate) fn find(root: &Node, dir: &Key) -> Node {
    root.descendant(dir).cloned().unwrap_or_else(|| empty(dir))
}

/// Returns an empty directory node, as a placeholder for a directory that does not exist.
pub(crate) fn empty(dir: &Key) -> Node {
    Node::directory(dir.clone(), Index::default(), Index::default(), None)
}

/// Whether `node` is the placeholder from [`empty`], rather than a directory that really exists.
pub(crate) fn is_missing(node: &Node) -> bool {
    node.is_dir() && node.created() == Index::default() && !node.key().is_root()
}
