//! Catch-up at start: a member that was away applies what the others have committed meanwhile, before the
//! store is opened.
//!
//! ```text
//!   start ── linearizable read ──► leader: committed up to 120 ──► this member has applied 120 ──► caught up
//! ```
//! The driver starts the read, which waits for a leader. If that leader is lost, it goes to the next one.

use std::time::Duration;

use super::ClusterEngine;
use super::status::ClusterStatus;
use crate::base::model::entry::EntryId;
use crate::consensus::raft::is_initial_member;
use crate::error::Error;
use crate::lineage::{StopKind, StopReason};

/// Comes before the stop reason in an [`Error::InvalidSetting`], whose text begins with the name of the setting.
pub(crate) const OTHER_CLUSTER_PREFIX: &str = "leads to another cluster: ";

/// Returns the error of `open` for a member that has stopped.
pub(super) fn open_error(reason: &StopReason, peers_setting: Option<&'static str>) -> Error {
    match (reason.kind(), peers_setting) {
        // Programs match on this variant to find out that a peer runs in another cluster.
        (StopKind::OtherCluster | StopKind::Superseded, Some(setting)) => {
            Error::InvalidSetting { setting, reason: format!("{OTHER_CLUSTER_PREFIX}{reason}") }
        }
        _ => Error::Stopped { why: reason.to_string() },
    }
}

impl ClusterEngine {
    /// Waits until this member has applied all that its cluster had committed when it was opened. Gives up if
    /// the member is stopped, or receives nothing from a leader for the timeout of a request. Then the data
    /// may be old.
    ///
    /// Fails with [`Error::NoDataYet`] if a new member has received nothing, because its empty store is no copy of the
    /// cluster's, and with [`open_error`] if its data conflicts with a peer's.
    pub(crate) fn catch_up(&self) -> Result<(), Error> {
        // Each question to a peer has a timeout of its own.
        let _ = self.wait_for(Duration::MAX, |status| !status.is_checking_peers);
        self.wait_for_data()?;
        // A rolling replacement stops the next member when this one is open.
        let _ =
            self.wait_for(self.vote_timeout(), |status| !status.is_caught_up || !status.votes.awaits_vote);
        let Some(reason) = self.status.get().stopped else { return Ok(()) };
        match reason.kind() {
            // The data is old at worst, so the program may still read it.
            StopKind::Removed | StopKind::LostData | StopKind::MustRejoin => Ok(()),
            _ => Err(open_error(&reason, self.peers_setting)),
        }
    }

    /// Maximum time for which a standby that starts waits for a vote that its cluster lacks.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.replace_after.unwrap_or_default().saturating_add(self.request_timeout)
    }

    fn wait_for_data(&self) -> Result<(), Error> {
        let is_over = |status: &ClusterStatus| {
            status.is_caught_up || status.stopped.is_some() || status.failure.is_some()
        };
        let mut before = self.status.progress();
        while self.cluster_existed && self.wait_for(self.request_timeout, is_over).is_err() {
            let progress = self.status.progress();
            if progress == before {
                return self.check_has_data();
            }
            before = progress;
        }
        Ok(())
    }

    fn check_has_data(&self) -> Result<(), Error> {
        if is_initial_member(self.shared.identity().member) || self.status.applied() != EntryId::default() {
            return Ok(());
        }
        Err(Error::NoDataYet { peer_addresses: self.peer_addresses.clone() })
    }
}
