//! What a transaction decides before its first write: the branches that it takes, and whether it can run.

use std::cmp::Ordering;

use super::{Compare, Error, Op, OpResult, Relation, Reply, Revision, Stamp, Target, Txn};
use super::{compacted, range, revision, write};
use crate::base::node::Node;

/// Maximum number of keys that the comparisons of a transaction may look at, in all. A request of a few KiB could
/// otherwise keep each member from applying its log for minutes.
const COMPARED_KEYS_MAX: usize = 1_000_000;

/// Runs a transaction without writes on a view. Each read gets `root`, even if it asks for an earlier revision.
///
/// # Errors
///
/// [`Error::NotEnabled`], [`Error::TooManyOps`], and [`Error::Compacted`] or [`Error::FutureRevision`] for a read.
///
/// # Panics
///
/// If the transaction takes a branch that writes.
pub fn evaluate(root: &Node, txn: &Txn) -> Result<Reply, Error> {
    fn read(root: &Node, txn: &Txn, compared: &mut usize) -> Result<(bool, Vec<OpResult>), Error> {
        let succeeded = holds(root, txn, compared)?;
        let result = |op: &Op| match op {
            Op::Read { revision } => check_revision(root, *revision).map(|()| OpResult::Read(root.clone())),
            Op::Txn(nested) => {
                read(root, nested, compared).map(|(succeeded, results)| OpResult::Txn { succeeded, results })
            }
            Op::Put(_) | Op::Delete(_) => panic!("a transaction that writes goes through the log"),
        };
        Ok((succeeded, txn.branch(succeeded).iter().map(result).collect::<Result<_, _>>()?))
    }
    if revision(root) == 0 {
        return Err(Error::NotEnabled);
    }
    let (succeeded, results) = read(root, txn, &mut 0)?;
    Ok(Reply { revision: revision(root), succeeded, results, ttl_s: 0 })
}

/// Returns whether the comparisons hold, for `txn` and each nested transaction that would run, in order. The
/// result is empty if they look at too many keys.
#[must_use]
pub fn branches(root: &Node, txn: &Txn) -> Vec<bool> {
    Plan::of(root, txn).unwrap_or_default().branches
}

/// Course of a transaction.
#[derive(Default)]
pub(super) struct Plan<'a> {
    /// See [`branches`].
    pub(super) branches: Vec<bool>,
    /// Operations that run, in order, with nested transactions replaced by theirs.
    ops: Vec<&'a Op>,
    /// Number of keys that the comparisons have looked at.
    compared: usize,
}

impl<'a> Plan<'a> {
    pub(super) fn of(root: &Node, txn: &'a Txn) -> Result<Self, Error> {
        let mut plan = Self::default();
        plan.add(root, txn).map(|()| plan)
    }

    fn add(&mut self, root: &Node, txn: &'a Txn) -> Result<(), Error> {
        let succeeded = holds(root, txn, &mut self.compared)?;
        self.branches.push(succeeded);
        for op in txn.branch(succeeded) {
            match op {
                Op::Txn(nested) => self.add(root, nested)?,
                op => self.ops.push(op),
            }
        }
        Ok(())
    }

    /// Checks that all operations can run. As in etcd, the error of a put comes before that of a read.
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

    /// Whether a read names its revision, and so sees no write of the transaction.
    pub(super) fn reads_earlier_state(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Read { revision: 1.. }))
    }
}

fn check_revision(root: &Node, wanted: Revision) -> Result<(), Error> {
    match wanted {
        ..=0 => Ok(()),
        _ if wanted > revision(root) => Err(Error::FutureRevision),
        _ if wanted < compacted(root) => Err(Error::Compacted),
        _ => Ok(()),
    }
}

/// Whether all comparisons of `txn` itself hold. Adds the keys that they look at to `compared`.
fn holds(root: &Node, txn: &Txn, compared: &mut usize) -> Result<bool, Error> {
    let all_hold = txn.compares.iter().all(|compare| {
        let mut files = range(root, &compare.range).take_while(|_| {
            *compared += 1;
            *compared <= COMPARED_KEYS_MAX
        });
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
