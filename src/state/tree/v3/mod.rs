//! Implements etcd's v3 data model on top of the tree: flat keys in byte order, revisions, transactions and
//! leases.
//!
//! Each v3 key and each lease is stored as a file:
//!
//! ```text
//!   /app/port   /app/port
//!   app/port    /~/app/port                          the key does not begin with a slash
//!   /a//b       /a/_%/b                              a part that is not a valid name is escaped
//!   /app        /app/_%value                         a directory occupies the key's path
//!   lease 26    /_spinney/leases/000000000000001a
//! ```
//! The *revision* counts the commands that have changed v3 keys. A node can store [`V3Metadata`]:
//!
//! - The metadata of a file contains the revisions, the version and the lease of its key.
//! - Metadata on a directory marks the directory as *implicit*: a v3 put created it as a parent, and it is
//!   removed when v3 deletes its last key.
//! - The metadata of the root contains the current revision and the revision of the last compaction.
//!
//! Because all state is in the nodes, a clone of the root is a consistent view for v3, too. Snapshots,
//! backups and previews need nothing else, and the functions that read take a root and need no lock.
//!
//! Start with `mapping.rs`, which converts between keys and paths. Then read `apply.rs` for writes, and
//! `range.rs` for reads.
//!
//! Invariants:
//! - No two files map to the same key. Directories, and files at paths that no key maps to, are invisible to
//!   v3.
//! - The revision rises by one for each command or expiry that changes a key, through any API.
//! - Each change of a node is an ordinary [`Effect`](super::Effect) with its own index. An effect carries the
//!   revision if it puts or deletes keys, but not if it only moves a file or removes an empty directory.
//! - If a file is attached to a lease, that lease exists.
//! - A command that fails changes nothing, because everything that can fail is checked before the first
//!   write.

mod apply;
mod command;
mod key_range;
mod leases;
mod mapping;
mod output;
mod range;
mod revisions;
mod write;

pub use apply::{branches, evaluate, preview};
pub use command::{Action, Command, Compare, OPS_MAX, Op, Put, Relation, Target, Txn, Write};
pub use key_range::KeyRange;
pub(super) use leases::Attachments;
pub use leases::{LEASES_DIR, Lease, lease, leases};
#[cfg(any(feature = "client", feature = "ui"))]
pub(crate) use mapping::ESCAPE;
pub(crate) use mapping::OWN_VALUE;
pub use mapping::{PARTS_MAX, get, key_of, other_key, path_of};
pub use output::{CommandOutput, Error, OpResult};
pub use range::range;
pub use revisions::{REVISION_MAX, compacted, revision};

pub use crate::base::model::v3_metadata::{LeaseId, Revision, V3Metadata};
use crate::base::node::Node;

/// Returns the v3 metadata of a file: its revisions, its version and its lease.
#[must_use]
pub fn metadata(file: &Node) -> V3Metadata {
    file.v3_metadata()
}
