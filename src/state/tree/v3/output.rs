//! The outputs and errors of v3 commands. Every member must compute the same result for a command, so they
//! contain nothing that is specific to one member.

use std::fmt;

use super::{OPS_MAX, PARTS_MAX, Revision};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Result of a command that has run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// Revision after the command.
    pub revision: Revision,
    /// Whether the comparisons of a transaction held.
    pub succeeded: bool,
    /// Result of each operation of the branch that ran.
    pub results: Vec<OpResult>,
    /// TTL of a lease that was granted or renewed, in seconds. 0 if the lease is unknown.
    pub ttl_s: u64,
}

/// The result of one operation of a transaction. Each `revision` field is the tree's revision after the
/// operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are described with their variants")]
pub enum OpResult {
    /// The root of the tree at this point of the transaction, from which the caller reads the requested keys.
    Read(Node),
    /// `previous` is the file that the put has replaced.
    Put { previous: Option<Node>, revision: Revision },
    /// `deleted` contains the deleted files, sorted by their v3 keys.
    Delete { deleted: Vec<Node>, revision: Revision },
    /// The result of a nested transaction: whether its comparisons held, and the results of the branch that
    /// ran.
    Txn { succeeded: bool, results: Vec<OpResult> },
}

/// The reason why a request of the v3 API was refused. A refused request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The store has not enabled v3.
    NotEnabled,
    /// A key is empty.
    EmptyKey,
    /// The transaction is too large. It contains more than [`OPS_MAX`] comparisons or operations, or more
    /// than 16,384 including nested transactions, or its comparisons examine more than 1,000,000 keys.
    TooManyOps,
    /// The transaction could write the same key twice, which etcd does not allow.
    DuplicateKey,
    /// The key of a put has more than [`PARTS_MAX`] parts.
    TooDeep,
    /// A put asks to keep the current value or lease of a key that does not exist.
    KeyNotFound,
    /// The lease does not exist.
    LeaseNotFound,
    /// The id of a new lease is in use, or 0.
    LeaseExists,
    /// The requested revision has been discarded by a compaction.
    Compacted,
    /// The revision is greater than the current one.
    FutureRevision,
    /// A transaction that writes also asks to read at a past revision. This is refused because members keep
    /// different amounts of history, so their results could differ.
    PastRead,
    /// The path that the request needs is blocked by a node that was written through the Rust API or the v2
    /// API.
    Obstructed {
        /// The key of the node that blocks the path.
        key: Key,
    },
    /// The lease cannot be revoked, because the user may not write one of the keys that are attached to it.
    NotWritable,
    /// The data has changed since the guards (the validators of writes) approved the request. See
    /// [`Command::checks`](super::Command::checks).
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
            Self::LeaseExists => f.write_str("the id of the lease is already in use"),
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
