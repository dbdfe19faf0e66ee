//! The read-only part of a v3 transaction: evaluates the comparisons to choose the branches, and checks that
//! the chosen operations can run.

use std::cmp::Ordering;

use super::{Compare, Error, Op, OpResult, Relation, Reply, Revision, Stamp, Target, Txn};
use super::{compacted, range, revision, write};
use crate::base::node::Node;

/// The maximum number of keys that all comparisons of a transaction may examine together. Without a limit, a
/// request of a few KiB could block every member from applying its log for minutes.
const COMPARED_KEYS_MAX: usize = 1_000_000;

/// Runs a read-only transaction on the tree below `root`. The result of each read is `root` itself, even if
/// the read asks for an earlier revision.
///
/// # Errors
///
/// [`Error::NotEnabled`], [`Error::TooManyOps`], and [`Error::Compacted`] or [`Error::FutureRevision`] for a read.
///
/// # Panics
///
/// If the transaction takes a branch that writes.
pub fn evaluate(root: &Node, txn: &Txn) -> Result<Reply, Error> {
    if revision(root) == 0 {
        return Err(Error::NotEnabled);
    }
    let (succeeded, results) = run_reads(root, txn, &mut 0)?;
    Ok(Reply { revision: revision(root), succeeded, results, ttl_s: 0 })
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
pub(super) struct TxnPlan<'a> {
    /// Whether the comparisons hold, for the transaction and each nested one that will run, in execution
    /// order.
    pub(super) branches: Vec<bool>,
    /// The operations that will run, in order. Nested transactions are flattened into this list.
    ops: Vec<&'a Op>,
    /// Number of keys that the comparisons have looked at.
    compared: usize,
}

impl<'a> TxnPlan<'a> {
    pub(super) fn of(root: &Node, txn: &'a Txn) -> Result<Self, Error> {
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
    pub(super) fn check(&self, root: &Node) -> Result<(), Error> {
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
    pub(super) fn reads_earlier_state(&self) -> bool {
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
        let stamp = file.map_or(Stamp::MISSING, Node::stamp);
        let order = match &self.target {
            Target::Version(version) => Some(stamp.version.cmp(version)),
            Target::Create(revision) => Some(stamp.create_revision.cmp(revision)),
            Target::Mod(revision) => Some(stamp.mod_revision.cmp(revision)),
            Target::Lease(lease) => Some(stamp.lease.cmp(lease)),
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
