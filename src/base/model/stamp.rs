//! Stamps: what etcd's v3 API knows about a key besides its value.

use serde::{Deserialize, Serialize};

/// Counter of the commands that have changed a key of the v3 API. It starts at 1, and is 0 while v3 is not enabled.
pub type Revision = i64;

/// Id of a lease of the v3 API. 0 stands for no lease.
pub type LeaseId = i64;

/// Revisions, version and lease of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Revision that created the key.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// Number of revisions with a put since the key was created.
    pub version: i64,
    /// Lease whose end deletes the key.
    pub lease: LeaseId,
}

impl Stamp {
    /// Stamp of a file that was written before v3 was enabled.
    pub const INITIAL: Self = Self { create_revision: 1, mod_revision: 1, version: 1, lease: 0 };

    /// Stamp of a missing key, as comparisons see it.
    pub const MISSING: Self = Self { create_revision: 0, mod_revision: 0, version: 0, lease: 0 };

    /// Returns the stamp after a put at `revision`.
    #[must_use]
    pub fn after_put(self, revision: Revision, lease: LeaseId) -> Self {
        let create_revision = if self.version == 0 { revision } else { self.create_revision };
        Self { create_revision, mod_revision: revision, version: self.version.saturating_add(1), lease }
    }
}
