//! Applies commands of the v3 API to the tree.

use super::evaluate::TxnPlan;
use super::{Action, Command, Error, Op, OpResult, Reply, Revision, Txn, range};
use crate::base::model::event;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::state::tree::{Effect, Tree};

/// Runs `txn` on a copy of the tree with the given `root`, `index` and `time`, and returns the resulting root
/// and the reply. Calls `on_effect` for each change. The store itself is not changed.
///
/// # Errors
///
/// [`Error`] if the tree would refuse the transaction.
pub fn preview(
    root: Node,
    index: Index,
    time: Timestamp,
    txn: Txn,
    on_effect: impl FnMut(Effect),
) -> Result<(Node, Reply), Error> {
    let mut scratch = Tree::scratch(root, index, time);
    let mut effects = Vec::new();
    let reply = scratch.run_v3(Action::Txn(txn).into(), &mut effects)?;
    effects.into_iter().for_each(on_effect);
    Ok((scratch.root().clone(), reply))
}

impl Tree {
    /// Applies a command of the v3 API as [`Tree::apply_to_nodes`] does, and returns its reply.
    ///
    /// # Errors
    ///
    /// [`Error`] if the tree refuses the command. `effects` still contains the expired nodes.
    pub fn apply_v3(
        &mut self,
        time: Timestamp,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Error> {
        while self.expire_due(time, usize::MAX, effects) {}
        self.run_v3(command, effects)
    }

    /// Runs a v3 command without expiring nodes first. The caller must already have called
    /// [`Tree::expire_due`] until it returned false.
    pub(crate) fn run_v3(&mut self, command: Command, effects: &mut Vec<Effect>) -> Result<Reply, Error> {
        if self.revision() == 0 && command.action != Action::Enable {
            return Err(Error::NotEnabled);
        }
        if command.checks.iter().any(|check| self.check(check).is_err()) {
            return Err(Error::Stale);
        }

        let mut reply = Reply::default();
        match command.action {
            Action::Enable => self.enable_v3(),
            Action::Txn(txn) => {
                let (succeeded, results) = self.run_txn(txn, command.branches, effects)?;
                reply.succeeded = succeeded;
                reply.results = results;
            }
            Action::Grant { id, ttl_s } => {
                self.grant(id, ttl_s, effects)?;
                reply.ttl_s = ttl_s;
            }
            Action::Renew { id } => reply.ttl_s = self.renew(id, effects).unwrap_or(0),
            Action::Revoke { id, writable } => self.revoke(id, writable.as_deref(), effects)?,
            Action::Compact { revision } => self.compact(revision)?,
        }
        Ok(Reply { revision: self.revision(), ..reply })
    }

    /// Runs a transaction, and returns whether its comparisons held, and the result of each operation. Fails
    /// if `expected` is set and differs from the branches that the transaction would take.
    fn run_txn(
        &mut self,
        txn: Txn,
        expected: Option<Vec<bool>>,
        effects: &mut Vec<Effect>,
    ) -> Result<(bool, Vec<OpResult>), Error> {
        // Check everything that can fail before the first write, so that no rollback is needed.
        let plan = TxnPlan::of(self.root(), &txn)?;
        if expected.is_some_and(|expected| expected != plan.branches) {
            return Err(Error::Stale);
        }
        plan.check(self.root())?;

        // Keep the old root only if a read needs it, because holding it forces writes to copy the directories
        // on their paths.
        let before = if plan.reads_earlier_state() { Some(self.root().clone()) } else { None };
        let branches = plan.branches.into_iter();
        let revision = self.revision() + 1;
        let mut running = RunningTxn { tree: self, branches, before, revision, effects };
        Ok(running.run_txn(txn))
    }
}

/// A v3 transaction that is being executed. It has passed all checks, so it can no longer fail.
struct RunningTxn<'a> {
    tree: &'a mut Tree,
    /// For each transaction that has yet to start, including nested ones, whether its comparisons hold. They
    /// are in execution order.
    branches: std::vec::IntoIter<bool>,
    /// The root from before the transaction. It is kept only if a read asks for that revision.
    before: Option<Node>,
    /// The revision that all writes of the transaction receive.
    revision: Revision,
    effects: &'a mut Vec<Effect>,
}

impl RunningTxn<'_> {
    /// Runs the planned branch of `txn`. Returns whether that was the success branch, and the result of each
    /// operation.
    fn run_txn(&mut self, txn: Txn) -> (bool, Vec<OpResult>) {
        let succeeded = self.branches.next().expect("the plan has a branch for each transaction that runs");
        let ops = if succeeded { txn.success } else { txn.failure };
        (succeeded, ops.into_iter().map(|op| self.run_op(op)).collect())
    }

    fn run_op(&mut self, op: Op) -> OpResult {
        match op {
            Op::Read { revision } => match &self.before {
                Some(before) if revision > 0 => OpResult::Read(before.clone()),
                _ => OpResult::Read(self.tree.root().clone()),
            },
            Op::Put(put) => {
                let previous = self.tree.put_key(put, self.revision, self.effects);
                OpResult::Put { previous, revision: self.revision }
            }
            Op::Delete(keys) => {
                let deleted: Vec<Node> = range(self.tree.root(), &keys).cloned().collect();
                self.tree.delete_keys(&deleted, event::Action::Delete, self.revision, self.effects);
                OpResult::Delete { deleted, revision: self.tree.revision() }
            }
            Op::Txn(nested) => {
                let (succeeded, results) = self.run_txn(nested);
                OpResult::Txn { succeeded, results }
            }
        }
    }
}
