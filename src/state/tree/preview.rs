//! Previews: the content that a transaction would leave, computed on a view.

use super::{Effect, Transaction, Tree, TreeError};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;

/// Returns the root that `transaction` would leave in the view of `root` at `index` and `time`.
///
/// It takes the memory that [`growth`](super::growth()) returns, and a copy of the nodes that it changes.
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
    transaction.checks.iter().try_for_each(|check| scratch.check(check))?;
    for operation in transaction.operations {
        on_effect(scratch.run_operation(operation).map_err(|refused| refused.with_index(index))?);
        scratch.nodes.discard_edits();
    }
    Ok(scratch.root().clone())
}
