//! Applies commands of the v3 API to the tree.
//!
//! A transaction runs in two phases. [`TxnPlan`] only reads: it evaluates the comparisons to choose the
//! branches, and checks that the chosen operations can run. [`RunningTxn`] then runs these operations.

use std::cmp::Ordering;

use super::{
    Action, Command, CommandOutput, Compare, Error, Op, OpResult, Relation, Revision, Target, Txn,
    V3Metadata, compacted, range, revision, write,
};
use crate::base::model::event;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::state::tree::{Effect, Tree};

/// The maximum number of keys that all comparisons of a transaction may examine together. Without a limit, a
/// request of a few KiB could block every member from applying its log for minutes.
const COMPARED_KEYS_MAX: usize = 1_000_000;

/// Runs `txn` on a copy of the tree with the given `root`, `index` and `time`, and returns the resulting root
/// and the command's output. Calls `on_effect` for each change. The store itself is not changed.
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
) -> Result<(Node, CommandOutput), Error> {
    let mut scratch = Tree::scratch(root, index, time);
    let mut effects = Vec::new();
    let output = scratch.run_v3(Action::Txn(txn).into(), &mut effects)?;
    effects.into_iter().for_each(on_effect);
    Ok((scratch.root().clone(), output))
}

impl Tree {
    /// Applies a command of the v3 API as [`Tree::apply_to_nodes`] does, and returns its output.
    ///
    /// # Errors
    ///
    /// [`Error`] if the tree refuses the command. `effects` still contains the expired nodes.
    pub fn apply_v3(
        &mut self,
        time: Timestamp,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandOutput, Error> {
        while self.expire_due(time, usize::MAX, effects) {}
        self.run_v3(command, effects)
    }

    /// Runs a v3 command without expiring nodes first. The caller must already have called
    /// [`Tree::expire_due`] until it returned false.
    pub(crate) fn run_v3(
        &mut self,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandOutput, Error> {
        if self.revision() == 0 && command.action != Action::Enable {
            return Err(Error::NotEnabled);
        }
        if command.checks.iter().any(|check| self.check(check).is_err()) {
            return Err(Error::Stale);
        }

        let mut output = CommandOutput::default();
        match command.action {
            Action::Enable => self.enable_v3(),
            Action::Txn(txn) => {
                let (succeeded, results) = self.run_txn(txn, command.branches, effects)?;
                output.succeeded = succeeded;
                output.results = results;
            }
            Action::Grant { id, ttl_s } => {
                self.grant(id, ttl_s, effects)?;
                output.ttl_s = ttl_s;
            }
            Action::Renew { id } => output.ttl_s = self.renew(id, effects).unwrap_or(0),
            Action::Revoke { id, writable } => self.revoke(id, writable.as_deref(), effects)?,
            Action::Compact { revision } => self.compact(revision)?,
        }
        Ok(CommandOutput { revision: self.revision(), ..output })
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
                self.tree.delete_keys(
                    &deleted,
                    Some(&keys),
                    event::Action::Delete,
                    self.revision,
                    self.effects,
                );
                OpResult::Delete { deleted, revision: self.tree.revision() }
            }
            Op::Txn(nested) => {
                let (succeeded, results) = self.run_txn(nested);
                OpResult::Txn { succeeded, results }
            }
        }
    }
}

/// Runs a read-only transaction on the tree below `root`. The result of each read is `root` itself, even if
/// the read asks for an earlier revision.
///
/// # Errors
///
/// [`Error::NotEnabled`], [`Error::TooManyOps`], and [`Error::Compacted`] or [`Error::FutureRevision`] for a
/// read.
///
/// # Panics
///
/// If the transaction takes a branch that writes.
pub fn evaluate(root: &Node, txn: &Txn) -> Result<CommandOutput, Error> {
    if revision(root) == 0 {
        return Err(Error::NotEnabled);
    }
    let (succeeded, results) = run_reads(root, txn, &mut 0)?;
    Ok(CommandOutput { revision: revision(root), succeeded, results, ttl_s: 0 })
}

/// Runs a read-only transaction, and returns whether its comparisons held, and the result of each operation.
/// Adds the number of keys that the comparisons examine to `compared`.
fn run_reads(root: &Node, txn: &Txn, compared: &mut usize) -> Result<(bool, Vec<OpResult>), Error> {
    let succeeded = comparisons_hold(root, txn, compared)?;
    let mut results = Vec::new();
    for op in txn.branch(succeeded) {
        results.push(match op {
            Op::Read { revision } => {
                check_revision(root, *revision)?;
                OpResult::Read(root.clone())
            }
            Op::Txn(nested) => {
                let (succeeded, results) = run_reads(root, nested, compared)?;
                OpResult::Txn { succeeded, results }
            }
            Op::Put(_) | Op::Delete(_) => panic!("a transaction that writes goes through the log"),
        });
    }
    Ok((succeeded, results))
}

/// Returns which branch `txn` and each nested transaction that it reaches would take, in execution order:
/// true for success, false for failure. The result is empty if the comparisons examine too many keys.
#[must_use]
pub fn branches(root: &Node, txn: &Txn) -> Vec<bool> {
    TxnPlan::of(root, txn).unwrap_or_default().branches
}

/// The branches that a transaction will take and the operations that it will run, worked out before its first
/// write.
#[derive(Default)]
struct TxnPlan<'a> {
    /// Whether the comparisons hold, for the transaction and each nested one that will run, in execution
    /// order.
    branches: Vec<bool>,
    /// The operations that will run, in order. Nested transactions are flattened into this list.
    ops: Vec<&'a Op>,
    /// Number of keys that the comparisons have looked at.
    compared: usize,
}

impl<'a> TxnPlan<'a> {
    fn of(root: &Node, txn: &'a Txn) -> Result<Self, Error> {
        let mut plan = Self::default();
        plan.add(root, txn)?;
        Ok(plan)
    }

    fn add(&mut self, root: &Node, txn: &'a Txn) -> Result<(), Error> {
        let succeeded = comparisons_hold(root, txn, &mut self.compared)?;
        self.branches.push(succeeded);
        for op in txn.branch(succeeded) {
            match op {
                Op::Txn(nested) => self.add(root, nested)?,
                op => self.ops.push(op),
            }
        }
        Ok(())
    }

    /// Checks that all planned operations can run. If both a put and a read would fail, the put's error is
    /// reported, as in etcd.
    fn check(&self, root: &Node) -> Result<(), Error> {
        for op in &self.ops {
            if let Op::Put(put) = op {
                write::check_put(root, put)?;
            }
        }

        for op in &self.ops {
            if let Op::Read { revision: wanted } = **op {
                check_revision(root, wanted)?;
                if (1..revision(root)).contains(&wanted) {
                    return Err(Error::PastRead);
                }
            }
        }
        Ok(())
    }

    /// Whether any read asks for a specific revision. Such a read must not see the transaction's own writes.
    fn reads_earlier_state(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Read { revision: 1.. }))
    }
}

/// Checks that the revision `wanted` is neither in the future nor compacted. Zero or less means the current
/// revision.
fn check_revision(root: &Node, wanted: Revision) -> Result<(), Error> {
    match wanted {
        ..=0 => Ok(()),
        _ if wanted > revision(root) => Err(Error::FutureRevision),
        _ if wanted < compacted(root) => Err(Error::Compacted),
        _ => Ok(()),
    }
}

/// Returns whether all comparisons of `txn` hold, ignoring nested transactions. Adds the number of examined
/// keys to `compared`, and fails if that exceeds [`COMPARED_KEYS_MAX`].
fn comparisons_hold(root: &Node, txn: &Txn, compared: &mut usize) -> Result<bool, Error> {
    let all_hold = txn.compares.iter().all(|compare| {
        let mut files = range(root, &compare.range).take_while(|_| {
            *compared += 1;
            *compared <= COMPARED_KEYS_MAX
        });

        // If the range is empty, the first file is `None`, and the comparison is made against a missing key.
        compare.holds_for(files.next()) && files.all(|file| compare.holds_for(Some(file)))
    });
    if *compared <= COMPARED_KEYS_MAX { Ok(all_hold) } else { Err(Error::TooManyOps) }
}

impl Compare {
    fn holds_for(&self, file: Option<&Node>) -> bool {
        let metadata = file.map_or(V3Metadata::MISSING, Node::v3_metadata);
        let order = match &self.target {
            Target::Version(version) => Some(metadata.version.cmp(version)),
            Target::Create(revision) => Some(metadata.create_revision.cmp(revision)),
            Target::Mod(revision) => Some(metadata.mod_revision.cmp(revision)),
            Target::Lease(lease) => Some(metadata.lease.cmp(lease)),
            Target::Value(value) => file.map(|file| file.value().cmp(&value.0)),
        };
        order.is_some_and(match self.relation {
            Relation::Equal => Ordering::is_eq,
            Relation::Greater => Ordering::is_gt,
            Relation::Less => Ordering::is_lt,
            Relation::NotEqual => Ordering::is_ne,
        })
    }
}
