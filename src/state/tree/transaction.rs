//! Transactions: several operations that are applied atomically. [`preview`] computes what a transaction
//! would do, without changing the store.

use super::{
    Check, Effect, Expect, Mismatch, Operation, Purpose, PutCommand, PutMode, Transaction, Tree, TreeError,
    Value,
};
use crate::base::model::event::Action;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::{Children, Node};

impl Tree {
    /// Runs the operations in order if all checks hold. Each operation gets its own index. If one fails, the
    /// tree is rolled back. On success, the caller must clear `self.root_before`, which may still hold the
    /// old root.
    pub(super) fn run_transaction(
        &mut self,
        transaction: Transaction,
        effects: &mut Vec<Effect>,
    ) -> Result<(), TreeError> {
        for check in &transaction.checks {
            self.check(check)?;
        }

        // A put that replaces a directory makes two changes, which v3 has to see as one.
        self.is_in_transaction = match &transaction.operations[..] {
            [Operation::Put(only)] => self.revision() != 0 && self.directory_replaced_by(only).is_some(),
            operations => operations.len() > 1,
        };
        self.is_registering = transaction.purpose == Purpose::Registration;
        let keeps_deadline = |operation: &Operation| matches!(operation, Operation::Put(put) if put.mode == PutMode::KeepDeadline);
        if self.is_in_transaction
            && (self.revision() != 0 || transaction.operations.iter().any(keeps_deadline))
        {
            self.root_before = Some(self.root().clone());
        }

        debug_assert!(self.nodes.has_no_changes(), "a rollback would undo an earlier command");
        let index = self.index;
        let effects_before = effects.len();
        let mut operations = transaction.operations.into_iter();
        let outcome =
            operations.try_for_each(|operation| self.run_operation(operation, |effect| effects.push(effect)));
        self.is_in_transaction = false;
        self.is_registering = false;

        outcome.map_err(|refused| {
            effects.truncate(effects_before);
            self.nodes.roll_back();
            self.root_before = None;
            self.index = index;
            refused.with_index(index)
        })
    }

    fn run_operation(
        &mut self,
        operation: Operation,
        mut on_effect: impl FnMut(Effect),
    ) -> Result<(), TreeError> {
        if let Operation::Put(put) = &operation
            && let Some(directory) = self.directory_replaced_by(put).cloned()
        {
            on_effect(self.remove(&directory, Action::Delete));
        }
        on_effect(match operation {
            Operation::Put(put) => self.put(put)?,
            Operation::Delete(delete) => self.delete(delete)?,
            Operation::CreateInOrder(create) => self.create_in_order(create)?,
        });
        Ok(())
    }

    /// Returns the directory that has to be deleted before `put` can run.
    fn directory_replaced_by(&self, put: &PutCommand) -> Option<&Node> {
        if put.mode != PutMode::Replace || put.key.is_root() {
            return None;
        }
        self.get(&put.key).ok().filter(|node| node.is_dir())
    }

    /// Returns [`TreeError::CompareFailed`] unless the condition `check` holds.
    pub(crate) fn check(&self, check: &Check) -> Result<(), TreeError> {
        let current = self.get(&check.key).ok();
        let mismatch = match &check.expect {
            Expect::Present => current.is_none().then(Mismatch::default),
            Expect::Absent => current.is_some().then(Mismatch::default),
            Expect::Value(value) => match current {
                Some(node) if !node.is_dir() && *node.value() == *value.0 => None,
                _ => Some(Mismatch {
                    value: Some((value.clone(), Value::new(current.map_or(&[][..], Node::value)))),
                    index: None,
                }),
            },
            Expect::Index(index) => match current.map_or(Index::default(), Node::modified) {
                found if found == *index => None,
                found => Some(Mismatch { value: None, index: Some((*index, found)) }),
            },
            Expect::Content(image) => {
                (!current.is_some_and(|node| image.matches(node))).then(Mismatch::default)
            }
            // Every change raises the index. If it is still the same, there is no need to walk through the
            // subtree.
            Expect::Unchanged { since, .. } if *since == self.index => None,
            Expect::Unchanged { since, nodes } => {
                let (newest, count) = current.map_or((Index::default(), 0), newest_and_count);
                if newest > *since {
                    Some(Mismatch { value: None, index: Some((*since, newest)) })
                } else if count != *nodes {
                    Some(Mismatch::default())
                } else {
                    None
                }
            }
        };

        match mismatch {
            None => Ok(()),
            Some(mismatch) => Err(TreeError::CompareFailed {
                key: check.key.clone(),
                mismatch,
                current: current.cloned(),
                index: self.index,
            }),
        }
    }
}

/// Returns the greatest `modified` index at and below `node`, and the number of nodes there.
pub fn newest_and_count(node: &Node) -> (Index, u64) {
    let below = node.entries().map(Children::summary).unwrap_or_default();
    (below.newest.max(node.modified()), below.nodes + 1)
}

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
    let mut scratch = Tree::scratch(root.clone(), index, time);
    scratch.root_before = Some(root);
    scratch.is_in_transaction = true;
    for check in &transaction.checks {
        scratch.check(check)?;
    }

    for operation in transaction.operations {
        scratch.run_operation(operation, &mut on_effect).map_err(|refused| refused.with_index(index))?;
        scratch.nodes.discard_changes();
    }
    Ok(scratch.root().clone())
}
