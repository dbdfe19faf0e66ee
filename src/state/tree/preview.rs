//! Computes what a transaction would do, without changing the store.

use super::{Effect, Transaction, Tree, TreeError};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;

/// Runs `transaction` on a copy of the tree with the given `root`, `index` and `time`, and returns the
/// resulting root. Calls `on_effect` for each change.
///
/// This needs as much memory as [`growth`](super::growth()) estimates, plus a copy of each node that is
/// changed.
///
/// # Errors
///
/// [`TreeError`] if the tree would refuse the transaction.
pub(crate) fn preview(
    root: Node,
    index: Index,
    time: Timestamp,
    transaction: Transaction,
    mut on_effect: impl FnMut(Effect),
) -> Result<Node, TreeError> {
    let mut scratch = Tree::scratch(root, index, time);
    for check in &transaction.checks {
        scratch.check(check)?;
    }

    for operation in transaction.operations {
        let effect = scratch.run_operation(operation).map_err(|refused| refused.with_index(index))?;
        on_effect(effect);
        scratch.nodes.discard_changes();
    }
    Ok(scratch.root().clone())
}
