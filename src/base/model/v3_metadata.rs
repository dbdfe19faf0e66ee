//! [`V3Metadata`]: the metadata that etcd's v3 API keeps for each key.

use serde::{Deserialize, Serialize};

/// Counter of the commands that have changed a key of the v3 API. It starts at 1, and is 0 while v3 is not
/// enabled.
pub type Revision = i64;

/// Id of a lease of the v3 API. 0 stands for no lease.
pub type LeaseId = i64;

/// The metadata of a key in etcd's v3 API: its revisions, version and lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct V3Metadata {
    /// Revision that created the key.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// The number of revisions in which the key was written, including the one that created it.
    pub version: i64,
    /// The lease that the key is attached to, or 0. The key is deleted when the lease expires or is revoked.
    pub lease: LeaseId,
}

impl V3Metadata {
    /// The metadata of a file that was written before v3 was enabled.
    pub const INITIAL: Self = Self { create_revision: 1, mod_revision: 1, version: 1, lease: 0 };

    /// The values that the comparisons of a transaction use for a key that does not exist.
    pub const MISSING: Self = Self { create_revision: 0, mod_revision: 0, version: 0, lease: 0 };

    /// Returns the metadata after a put at `revision`.
    #[must_use]
    pub fn after_put(self, revision: Revision, lease: LeaseId) -> Self {
        let create_revision = if self.version == 0 { revision } else { self.create_revision };
        Self { create_revision, mod_revision: revision, version: self.version.saturating_add(1), lease }
    }
}
