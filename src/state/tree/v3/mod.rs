//! etcd's v3 API on the nodes of the tree: flat keys in byte order, revisions, transactions and leases.
//!
//! ```text
//!   v3 key     file                        stamp of a node
//!   /app/port  /app/port                   a file            revisions, version and lease of its key
//!   app/port   /~/app/port                 a directory       the mark that a v3 put has created it
//!   /a//b      /a/_%/b                     the root          the revision, and that of the last compaction
//!   /app       /app/_%value
//!   lease 26   /_spinney/leases/000000000000001a
//! ```
//! All state is in the nodes. So a root is a view for v3, too, and snapshots, backups and previews need nothing else.
//! The functions that read take a root, and need no lock.
//!
//! Invariants:
//! - No two files have the same key. A file at any other path is invisible to v3, and so is each directory.
//! - The revision rises by one for each command or expiry that changes a key, through any API.
//! - Each change of a node is an ordinary [`Effect`](super::Effect) with its own index. Those that put or delete keys
//!   have the revision; the move of a file and the removal of an empty directory do not.
//! - The lease in the stamp of a file exists.
//! - A command that fails changes nothing: all that can fail is checked before the first write.

mod apply;
mod command;
mod evaluate;
mod key_range;
mod leases;
mod mapping;
mod range;
mod reply;
mod revisions;
mod validate;
mod write;

pub use apply::preview;
pub use command::{Action, Command, Compare, Op, Put, Relation, Target, Txn, Write};
pub use evaluate::{branches, evaluate};
pub use key_range::KeyRange;
pub(super) use leases::Attachments;
pub use leases::{LEASES, Lease, lease, leases};
#[cfg(feature = "client")]
pub(crate) use mapping::ESCAPE;
pub(crate) use mapping::OWN_VALUE;
pub use mapping::{PARTS_MAX, get, key_of, other_key, path_of};
pub use range::range;
pub use reply::{Error, OpResult, Reply};
pub use revisions::{REVISION_MAX, compacted, revision};
pub use validate::OPS_MAX;

pub use crate::base::model::stamp::{LeaseId, Revision, Stamp};
use crate::base::node::Node;

/// Returns the stamp of a file.
#[must_use]
pub fn stamp(file: &Node) -> Stamp {
    file.stamp()
}
