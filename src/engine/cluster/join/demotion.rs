//! A learner asks for a vote by itself, unless somebody has taken that away. The membership does not say why
//! a member is a learner, so a demoted member records it in an empty file.

use crate::consensus::wal::{DEMOTED_FILE, Disk, WalError};
use crate::engine::cluster::local::LocalMember;

/// Detects that this member was demoted.
///
/// A learner requests its own promotion, unless it was demoted. The membership does not say why a member is a
/// learner, so a demoted member records its demotion in an empty file.
#[derive(Default)]
pub(in crate::engine::cluster) struct Demotion {
    was_voter: bool,
}

impl Demotion {
    /// Makes this member stay a learner if it has just been demoted. With the option `voters`, the leader
    /// chooses the voters instead.
    ///
    /// Call this at the start, and after each batch of events before any caller gets a response.
    pub(in crate::engine::cluster) fn check(&mut self, local: &mut LocalMember) {
        let raft = local.replica.raft();
        self.was_voter = self.was_voter || raft.applied_membership().is_voter(raft.id());
        if !self.was_voter || !raft.membership().learners.contains(&raft.id()) {
            return;
        }
        if !local.votes.is_automatic() && local.votes.asks_for_vote(raft) {
            local.votes.stay_learner();
            local.status.update(|status| status.stays_learner = true);
            // If even an empty file cannot be created, the demotion lasts only until the next start.
            let disk = &local.standing.disk;
            let _ = disk.create(DEMOTED_FILE).and_then(|_| disk.sync_directory());
        }
    }
}

/// Whether the member on `disk` has been demoted.
pub(in crate::engine::cluster) fn is_demoted(disk: &dyn Disk) -> Result<bool, WalError> {
    let names = disk.names().map_err(|source| WalError::io("list", disk.path(""), source))?;
    Ok(names.iter().any(|name| name == DEMOTED_FILE))
}
