//! Transactions: several operations that are applied completely or not at all.

use super::{Check, Effect, Expect, Mismatch, Operation, Transaction, Tree, TreeError, Value};
use crate::base::model::ids::Index;
use crate::base::node::Node;

impl Tree {
    /// Runs the operations in order if all checks hold. Each takes the next index. If one fails, the old root
    /// is restored. Otherwise the caller takes it from `before`.
    pub(super) fn run_transaction(
        &mut self,
        transaction: Transaction,
        effects: &mut Vec<Effect>,
    ) -> Result<(), TreeError> {
        for check in &transaction.checks {
            self.check(check)?;
        }
        // A refused operation changes nothing. So a single one needs no old root, with which it would copy its path.
        self.before = (transaction.operations.len() > 1).then(|| self.nodes.root().clone());
        let (index, before) = (self.index, effects.len());
        for operation in transaction.operations {
            match self.run_operation(operation) {
                Ok(effect) => effects.push(effect),
                Err(refused) => {
                    effects.truncate(before);
                    self.before.take().into_iter().for_each(|root| self.nodes.roll_back(root));
                    self.index = index;
                    return Err(refused.with_index(index));
                }
            }
        }
        Ok(())
    }

    pub(super) fn run_operation(&mut self, operation: Operation) -> Result<Effect, TreeError> {
        match operation {
            Operation::Put(put) => self.put(put),
            Operation::Delete(delete) => self.delete(delete),
            Operation::CreateInOrder(create) => self.create_in_order(create),
        }
    }

    pub(super) fn check(&self, check: &Check) -> Result<(), TreeError> {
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
            // Each change raises the index, so nothing has changed. This saves a walk through the directory.
            Expect::Unchanged { since, .. } if *since == self.index => None,
            Expect::Unchanged { since, nodes } => {
                let (newest, count) = current.map_or((Index::default(), 0), newest_and_count);
                let mismatch = Mismatch { value: None, index: (newest > *since).then_some((*since, newest)) };
                (newest > *since || count != *nodes).then_some(mismatch)
            }
        };
        match mismatch {
            None => Ok(()),
            Some(mismatch) => {
                let (key, current) = (check.key.clone(), current.cloned());
                Err(TreeError::CompareFailed { key, mismatch, current, index: self.index })
            }
        }
    }
}

/// Returns the greatest `modified` index at and below `node`, and the number of nodes there.
pub fn newest_and_count(node: &Node) -> (Index, u64) {
    let (mut newest, mut count) = (node.modified(), 1);
    // Directories whose children are not counted yet.
    let (mut directories, mut next) = (Vec::new(), node.entries());
    while let Some(children) = next {
        children.iter().for_each(|child| {
            newest = newest.max(child.modified());
            count += 1;
            directories.extend(child.entries());
        });
        next = directories.pop();
    }
    (newest, count)
}
