//! The command of the v3 API. The Raft log replicates it.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize};

use super::{KeyRange, LeaseId, OPS_MAX, Revision, mapping};
use crate::base::model::codec;
use crate::base::model::edit::Author;
use crate::base::model::key::Key;
use crate::state::tree::{Check, Value};

/// Request of the v3 API, with what a member adds to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The request.
    pub action: Action,
    /// Author, for the edit log.
    pub author: Option<Author>,
    /// Conditions of guards on the nodes.
    pub checks: Vec<Check>,
    /// The [`branches`](super::branches) that guards have checked. The transaction must take the same.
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
    /// Starts the revision at 1, unless it is started. Takes no index.
    Enable,
    /// Runs a transaction. A put or a deletion is a transaction with one operation.
    Txn(Txn),
    /// Creates a lease.
    Grant {
        /// Id of the lease, not 0. If the client has left it open, the member has chosen it.
        id: LeaseId,
        /// Time to live in seconds.
        ttl_s: u64,
    },
    /// Gives a lease its full TTL again. An unknown lease is no error.
    Renew {
        /// Id of the lease.
        id: LeaseId,
    },
    /// Ends a lease, and deletes its keys in one revision.
    Revoke {
        /// Id of the lease.
        id: LeaseId,
        /// Keys that the user may write; `None` for all. Only the tree knows the keys of the lease without a race.
        writable: Option<Vec<KeyRange>>,
    },
    /// Gives up the revisions before this one. Takes no index.
    Compact {
        /// Oldest revision that stays.
        revision: Revision,
    },
}

impl Action {
    /// Whether the action can only free space.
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
    /// Comparisons with the state before the outermost transaction.
    pub compares: Vec<Compare>,
    /// Operations that run if all comparisons hold.
    pub success: Vec<Op>,
    /// Operations that run otherwise.
    pub failure: Vec<Op>,
}

/// Comparison that must hold for each key in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// Keys to compare. If there are none, the numbers compare as zero, and each comparison of values fails.
    pub range: KeyRange,
    /// Required relation of the key's field to the target.
    pub relation: Relation,
    /// Field, and what it is compared with.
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

/// Field of a key, with the operand of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The version.
    Version(i64),
    /// The create revision.
    Create(Revision),
    /// The mod revision.
    Mod(Revision),
    /// The value, in byte order.
    Value(Value),
    /// The id of the lease.
    Lease(LeaseId),
}

/// Operation of a transaction. It sees the writes before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Takes a view. The caller reads its range from that, outside the lock of the tree.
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
    /// New value. `None` keeps that of the key, which must exist.
    pub value: Option<Value>,
    /// New lease, or 0 for none. It removes a TTL. `None` keeps lease and TTL of the key, which must exist.
    pub lease: Option<LeaseId>,
}

/// Operation that writes, borrowed.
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
        let (mut ops, mut nested) = (self.success.iter().chain(&self.failure), Vec::<&Self>::new());
        std::iter::from_fn(move || {
            loop {
                match ops.next() {
                    Some(Op::Put(put)) => return Some(Write::Put(put)),
                    Some(Op::Delete(range)) => return Some(Write::Delete(range)),
                    Some(Op::Txn(txn)) => nested.push(txn),
                    Some(Op::Read { .. }) => {}
                    None => ops = nested.pop().map(|txn| txn.success.iter().chain(&txn.failure))?,
                }
            }
        })
    }

    /// Whether any branch can change the node at `path` or what is below it, also by moving a file.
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
