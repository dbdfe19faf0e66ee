//! Shows a simulation the parts of the replicated state that no other caller reads.

use std::sync::Arc;

use super::Replica;
use super::snapshot_content::{self, LoadLimits};
use crate::base::model::codec;
use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::Membership;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::consensus::wal::{self, Disk};
use crate::state::tree::{Tree, v3};

impl Replica {
    /// Returns the table that detects duplicate proposals.
    #[must_use]
    pub fn applied_proposals(&self) -> &AppliedProposals {
        &self.replicated.applied_proposals
    }

    /// Returns the membership that the next snapshot would store.
    #[must_use]
    pub fn applied_membership(&self) -> &Membership {
        &self.replicated.membership
    }

    /// Returns the history from which watchers catch up, oldest first.
    #[must_use]
    pub fn recent_changes(&self) -> Vec<Arc<Change>> {
        self.state.hub.history()
    }

    /// Returns the index and the v3 revision of each snapshot on `disk` that was written without the histories.
    #[must_use]
    pub fn snapshots_without_history(disk: &Arc<dyn Disk>) -> Vec<(Index, v3::Revision)> {
        let mut found = Vec::new();
        for index in wal::snapshots(disk).unwrap_or_default() {
            if let Ok(snapshot) = wal::open_snapshot(disk, index)
                && let Ok((_, meta, loaded)) = snapshot_content::open(snapshot, LoadLimits::TREE_ONLY)
                && loaded.lacks_edits
            {
                found.push((meta.index, loaded.tree.revision()));
            }
        }
        found
    }
}

impl Tree {
    /// Returns the state of grace periods as a snapshot stores it, or `None` if they are not enabled.
    #[must_use]
    pub fn encoded_grace(&self) -> Option<Vec<u8>> {
        self.grace_image().map(|image| codec::encode(&image.sorted()))
    }
}
