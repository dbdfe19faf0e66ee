//! The writes of the v3 API, in the form in which the Raft log stores and replicates them.
//!
//! [`Txn::validate`] checks a transaction before it enters the log. These checks do not depend on the tree's
//! content, and refuse the same requests as etcd.

use std::cell::Cell;
use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize};

use super::{Error, KeyRange, LeaseId, Revision, mapping};
use crate::base::model::codec;
use crate::base::model::edit::Author;
use crate::base::model::key::Key;
use crate::state::tree::{Check, Value};

/// The maximum number of comparisons in a transaction, and of operations in each branch. This is etcd's
/// default.
///
/// The limit for a nested transaction is its parent's limit minus the length of the parent's longest list, so
/// the depth of nesting is limited, too.
pub const OPS_MAX: usize = 128;

/// The maximum number of comparisons and operations in a transaction and all its nested ones together.
/// [`OPS_MAX`] alone would allow millions through nesting, and the search for duplicate keys takes quadratic
/// time.
const TOTAL_OPS_MAX: usize = OPS_MAX * OPS_MAX;

/// A client's v3 request, together with the author and the conditions that the receiving member attaches to
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The request.
    pub action: Action,
    /// Who made the request. It is recorded in the edit log.
    pub author: Option<Author>,
    /// Conditions that ensure that the nodes have not changed since the client's permissions were checked,
    /// and since the guards (the validators of writes) approved the request. If one fails, the command is
    /// refused as stale.
    pub checks: Vec<Check>,
    /// The [`branches`](super::branches) that the transaction took when the guards (the validators of writes)
    /// approved it. If it would now take other branches, the command is refused as stale.
    pub branches: Option<Vec<bool>>,
}

impl From<Action> for Command {
    fn from(action: Action) -> Self {
        Self { action, author: None, checks: Vec::new(), branches: None }
    }
}

/// Request that changes the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Enables the v3 API, starting at revision 1. Does nothing if it is already enabled. The tree's index
    /// stays the same.
    Enable,
    /// Runs a transaction. A put or a deletion is a transaction with one operation.
    Txn(Txn),
    /// Creates a lease.
    Grant {
        /// The id of the lease, which must not be 0. If the client did not choose an id, the receiving member
        /// has chosen one.
        id: LeaseId,
        /// Time to live in seconds.
        ttl_s: u64,
    },
    /// Restarts the TTL of a lease. If the lease does not exist, the output reports a TTL of 0 rather than an
    /// error.
    Renew {
        /// Id of the lease.
        id: LeaseId,
    },
    /// Ends a lease, and deletes its keys in one revision.
    Revoke {
        /// Id of the lease.
        id: LeaseId,
        /// The keys that the user may write, or `None` for all keys. The request fails if any other key is
        /// attached to the lease. This is checked when the command is applied, because keys can be attached
        /// until then.
        writable: Option<Vec<KeyRange>>,
    },
    /// Makes the revisions before `revision` unavailable. The tree's index stays the same.
    Compact {
        /// The oldest revision that remains available.
        revision: Revision,
    },
}

impl Action {
    /// Whether the action only deletes data, so that it can be accepted even when the disk is full.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.writes().all(|write| matches!(write, Write::Delete(_))),
            Self::Revoke { .. } | Self::Compact { .. } => true,
            Self::Enable | Self::Grant { .. } | Self::Renew { .. } => false,
        }
    }
}

/// etcd's transaction: comparisons that choose one of two branches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons that choose the branch. Even in a nested transaction, they see the state from before
    /// the outermost transaction began.
    pub compares: Vec<Compare>,
    /// Operations that run if all comparisons hold.
    pub success: Vec<Op>,
    /// Operations that run otherwise.
    pub failure: Vec<Op>,
}

/// Comparison that must hold for each key in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to compare. If no key exists in the range, the version, the revisions and the lease count as
    /// zero, and any comparison of the value fails.
    pub range: KeyRange,
    /// The operator, with the key's field on its left and the operand of `target` on its right.
    pub relation: Relation,
    /// Which field of the key to compare, and the operand to compare it with.
    pub target: Target,
}

/// Operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names say all")]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// Selects the field of a key that a comparison looks at, and contains the operand to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// Compares the key's version, which counts the puts since it was created.
    Version(i64),
    /// Compares the revision that created the key.
    Create(Revision),
    /// Compares the revision that last modified the key.
    Mod(Revision),
    /// Compares the key's value, in byte order.
    Value(Value),
    /// Compares the id of the lease that the key is attached to.
    Lease(LeaseId),
}

/// An operation of a transaction. It sees the writes of the operations before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Captures the tree's root at this point of the transaction. The caller reads the keys from that root
    /// later, without holding the tree's lock.
    Read {
        /// Revision that the caller wants; 0 or less for the current state.
        revision: Revision,
    },
    /// Writes a key.
    Put(Put),
    /// Deletes the keys in a range.
    Delete(KeyRange),
    /// Runs a nested transaction.
    Txn(#[serde(deserialize_with = "nested")] Txn),
}

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    #[serde(with = "codec::bytes")]
    pub key: Vec<u8>,
    /// The new value. If this is `None`, the key must exist, and keeps its current value.
    pub value: Option<Value>,
    /// The lease to attach the key to, or 0 for no lease. Either one removes a TTL that the key had. If this
    /// is `None`, the key must exist, and keeps its current lease and TTL.
    pub lease: Option<LeaseId>,
}

/// A borrowed put or delete of a transaction.
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    /// See [`Op::Put`].
    Put(&'a Put),
    /// See [`Op::Delete`].
    Delete(&'a KeyRange),
}

impl Txn {
    /// Iterates over the puts and deletions of both branches, nested ones included, in no particular order.
    pub fn writes(&self) -> impl Iterator<Item = Write<'_>> + Clone {
        let mut ops = self.success.iter().chain(&self.failure);
        let mut nested: Vec<&Self> = Vec::new();
        std::iter::from_fn(move || {
            loop {
                match ops.next() {
                    Some(Op::Put(put)) => return Some(Write::Put(put)),
                    Some(Op::Delete(range)) => return Some(Write::Delete(range)),
                    Some(Op::Txn(txn)) => nested.push(txn),
                    Some(Op::Read { .. }) => {}
                    None => {
                        let txn = nested.pop()?;
                        ops = txn.success.iter().chain(&txn.failure);
                    }
                }
            }
        })
    }

    /// Whether any branch of the transaction can change the node at `path` or anything below it. This
    /// includes moving a file, as a put of `/a/b` does with an existing file `/a`.
    #[must_use]
    pub fn may_change(&self, path: &Key) -> bool {
        let ranges = mapping::keys_near(path);
        self.writes().any(|write| match write {
            Write::Put(put) => ranges.iter().any(|range| range.contains(&put.key)),
            Write::Delete(deleted) => ranges.iter().any(|range| range.overlaps(deleted)),
        })
    }

    pub(super) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }

    /// Checks that the transaction is not too large, that its keys are valid, and that it writes no key
    /// twice.
    ///
    /// # Errors
    ///
    /// [`Error::TooManyOps`], [`Error::EmptyKey`], [`Error::TooDeep`] and [`Error::DuplicateKey`].
    pub fn validate(&self) -> Result<(), Error> {
        self.validate_with_limit(OPS_MAX)
    }

    /// Like [`Self::validate`], with `ops_max` in place of [`OPS_MAX`]. No version checks this limit when it
    /// applies a command, so members with different limits still reach the same state.
    pub(crate) fn validate_with_limit(&self, ops_max: usize) -> Result<(), Error> {
        self.check_size_and_keys(ops_max, &mut 0)?;

        // Look for duplicate keys only if there are at least two writes. Most transactions contain just one.
        if self.writes().nth(1).is_some() {
            WrittenKeys::by(&self.success)?;
            WrittenKeys::by(&self.failure)?;
        }
        Ok(())
    }

    fn check_size_and_keys(&self, ops_max: usize, total: &mut usize) -> Result<(), Error> {
        let longest = self.compares.len().max(self.success.len()).max(self.failure.len());
        *total += self.compares.len() + self.success.len() + self.failure.len();
        if longest > ops_max || *total > TOTAL_OPS_MAX {
            return Err(Error::TooManyOps);
        }

        if self.compares.iter().any(|compare| compare.range.key.is_empty()) {
            return Err(Error::EmptyKey);
        }
        for op in self.success.iter().chain(&self.failure) {
            match op {
                Op::Put(put) => mapping::check_key(&put.key)?,
                Op::Delete(range) if range.key.is_empty() => return Err(Error::EmptyKey),
                Op::Delete(_) | Op::Read { .. } => {}
                Op::Txn(nested) => nested.check_size_and_keys(ops_max - longest, total)?,
            }
        }
        Ok(())
    }
}

/// Decodes a nested transaction. The depth is limited, so that no input can overflow the stack.
fn nested<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Txn, D::Error> {
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth >= OPS_MAX {
        return Err(serde::de::Error::custom(format_args!("more than {OPS_MAX} transactions are nested")));
    }
    DEPTH.set(depth + 1);
    let txn = Txn::deserialize(deserializer);
    DEPTH.set(depth);
    txn
}

/// The keys that one branch of a transaction can put or delete.
#[derive(Default)]
struct WrittenKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> WrittenKeys<'a> {
    /// Collects the writes of `ops`. Fails if a key is put twice, or is both put and deleted.
    ///
    /// Like etcd, this misses two conflicts: a put within a deleted range that is unbounded, and a nested put
    /// whose key a later nested transaction deletes.
    fn by(ops: &'a [Op]) -> Result<Self, Error> {
        let mut written = Self::default();
        for op in ops {
            if let Op::Delete(range) = op
                && !range.is_open()
            {
                written.deletes.push(range);
            }
        }

        for op in ops {
            if let Op::Txn(nested) = op {
                // Only one of the branches runs, so both may write the same key.
                let success = Self::by(&nested.success)?;
                let failure = Self::by(&nested.failure)?;
                for key in success.puts.union(&failure.puts) {
                    written.put(key)?;
                }
                written.deletes.extend(success.deletes.into_iter().chain(failure.deletes));
            }
        }

        for op in ops {
            if let Op::Put(put) = op {
                written.put(&put.key)?;
            }
        }
        Ok(written)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        let is_first = self.puts.insert(key) && !self.deletes.iter().any(|range| range.contains(key));
        if is_first { Ok(()) } else { Err(Error::DuplicateKey) }
    }
}
