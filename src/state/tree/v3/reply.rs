//! Results of the command of the v3 API. They contain only data that all members compute alike.

use std::fmt;

use super::{OPS_MAX, PARTS_MAX, Revision};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Result of a command that has run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// Revision after the command.
    pub revision: Revision,
    /// Whether the comparisons of a transaction held.
    pub succeeded: bool,
    /// Result of each operation of the branch that ran.
    pub results: Vec<OpResult>,
    /// TTL of a lease that was granted or renewed, in seconds. 0 if the lease is unknown.
    pub ttl_s: u64,
}

/// Result of an operation. Each `revision` is that of the tree after the operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are described with their variants")]
pub enum OpResult {
    /// Root of the tree at this point of the transaction.
    Read(Node),
    /// `previous` is the file that the put has replaced.
    Put { previous: Option<Node>, revision: Revision },
    /// `deleted` has the files in the order of their keys.
    Delete { deleted: Vec<Node>, revision: Revision },
    /// See the fields of [`Reply`].
    Txn { succeeded: bool, results: Vec<OpResult> },
}

/// Reason why a request of the v3 API is refused. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The store has not enabled v3.
    NotEnabled,
    /// A key is empty.
    EmptyKey,
    /// A transaction has more than [`OPS_MAX`] comparisons or operations, or 16,384 with all nested ones. Or its
    /// comparisons look at more than 1,000,000 keys.
    TooManyOps,
    /// A transaction can write a key twice.
    DuplicateKey,
    /// The key of a put has more than [`PARTS_MAX`] parts.
    TooDeep,
    /// A put keeps the value or the lease of a key that is missing.
    KeyNotFound,
    /// The lease does not exist.
    LeaseNotFound,
    /// The id of a new lease is in use, or 0.
    LeaseExists,
    /// The revision is compacted.
    Compacted,
    /// The revision is greater than the current one.
    FutureRevision,
    /// A transaction that writes reads at an earlier revision. The members have different histories.
    PastRead,
    /// A node that the library or v2 has written is in the way.
    Obstructed {
        /// Key of that node.
        key: Key,
    },
    /// The lease has a key that the user may not write.
    NotWritable,
    /// What the guards have checked has changed: see [`Command::checks`](super::Command::checks).
    Stale,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotEnabled => f.write_str("the v3 API is not enabled in this store"),
            Self::EmptyKey => f.write_str("a key is empty"),
            Self::TooManyOps => {
                write!(f, "the transaction has over {OPS_MAX} operations, or compares too many keys")
            }
            Self::DuplicateKey => f.write_str("the transaction writes a key twice"),
            Self::TooDeep => write!(f, "a key has more than {PARTS_MAX} parts"),
            Self::KeyNotFound => f.write_str("the key does not exist"),
            Self::LeaseNotFound => f.write_str("the lease does not exist"),
            Self::LeaseExists => f.write_str("the id of the lease is in use"),
            Self::Compacted => f.write_str("the revision is compacted"),
            Self::FutureRevision => f.write_str("the revision is greater than the current one"),
            Self::PastRead => f.write_str("a transaction that writes cannot read at an earlier revision"),
            Self::Obstructed { key } => {
                write!(f, "the node {key} is in the way: delete it with `spinney rm`")
            }
            Self::NotWritable => f.write_str("the lease has a key that the user may not write"),
            Self::Stale => f.write_str("a guarded directory has changed since it was checked"),
        }
    }
}

impl std::error::Error for Error {}
