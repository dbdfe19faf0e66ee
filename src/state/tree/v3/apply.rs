//! Applies the command of the v3 API.

use super::evaluate::Plan;
use super::{Action, Command, Error, Op, OpResult, Reply, Revision, Txn, range};
use crate::base::model::event;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::state::tree::{Effect, Tree};

/// Returns the root that `txn` would leave in the view of `root` at `index` and `time`, and its reply.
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
    let (mut scratch, mut effects) = (Tree::scratch(root, index, time), Vec::new());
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

    /// Does the rest of [`Tree::apply_v3`], as [`Tree::run`] does.
    pub(crate) fn run_v3(&mut self, command: Command, effects: &mut Vec<Effect>) -> Result<Reply, Error> {
        if self.revision() == 0 && command.action != Action::Enable {
            return Err(Error::NotEnabled);
        }
        command.checks.iter().try_for_each(|check| self.check(check)).map_err(|_| Error::Stale)?;
        let mut reply = Reply::default();
        match command.action {
            Action::Enable => self.enable_v3(),
            Action::Txn(txn) => {
                (reply.succeeded, reply.results) = self.run_txn(txn, command.branches, effects)?
            }
            Action::Grant { id, ttl_s } => reply.ttl_s = self.grant(id, ttl_s, effects).map(|()| ttl_s)?,
            Action::Renew { id } => reply.ttl_s = self.renew(id, effects).unwrap_or(0),
            Action::Revoke { id, writable } => self.revoke(id, writable.as_deref(), effects)?,
            Action::Compact { revision } => self.compact(revision)?,
        }
        Ok(Reply { revision: self.revision(), ..reply })
    }

    fn run_txn(
        &mut self,
        txn: Txn,
        expected: Option<Vec<bool>>,
        effects: &mut Vec<Effect>,
    ) -> Result<(bool, Vec<OpResult>), Error> {
        let plan = Plan::of(self.root(), &txn)?;
        if expected.is_some_and(|expected| expected != plan.branches) {
            return Err(Error::Stale);
        }
        plan.check(self.root())?;
        // While a root is held, each write copies its path.
        let before = plan.reads_earlier_state().then(|| self.root().clone());
        let (branches, revision) = (plan.branches.into_iter(), self.revision() + 1);
        Ok(Running { tree: self, branches, before, revision, effects }.txn(txn))
    }
}

/// Transaction that is checked, and so cannot fail.
struct Running<'a> {
    tree: &'a mut Tree,
    /// Branches of the transactions that have not begun.
    branches: std::vec::IntoIter<bool>,
    /// Root before the transaction, if a read needs it.
    before: Option<Node>,
    /// Revision of the writes.
    revision: Revision,
    effects: &'a mut Vec<Effect>,
}

impl Running<'_> {
    fn txn(&mut self, txn: Txn) -> (bool, Vec<OpResult>) {
        let succeeded = self.branches.next().expect("the plan has a branch for each transaction that runs");
        let ops = if succeeded { txn.success } else { txn.failure };
        (succeeded, ops.into_iter().map(|op| self.op(op)).collect())
    }

    fn op(&mut self, op: Op) -> OpResult {
        match op {
            Op::Read { revision } => {
                let before = self.before.as_ref().filter(|_| revision > 0);
                OpResult::Read(before.unwrap_or(self.tree.root()).clone())
            }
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
                let (succeeded, results) = self.txn(nested);
                OpResult::Txn { succeeded, results }
            }
        }
    }
}
