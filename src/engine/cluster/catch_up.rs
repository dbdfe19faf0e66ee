//! Catching up at startup: before `open` returns, a member applies what the cluster committed while it was
//! down.
//!
//! ```text
//!   start ── linearizable read ──► leader: committed up to 120 ──► this member has applied 120 ──► caught up
//! ```
//! The driver starts a linearizable read, and the member has caught up when that read completes. The read
//! waits for a leader, and is retried with the next leader if the first one fails.

use std::time::Duration;

use super::ClusterEngine;
use super::status::ClusterStatus;
use crate::base::model::entry::EntryId;
use crate::base::options::StoreOption;
use crate::consensus::raft::is_initial_member;
use crate::error::Error;
use crate::lineage::{StopKind, StopReason};

/// Converts the reason why a member stopped into the error that opening the store returns. `peers_option`
/// is the option that lists the other members, if there is one.
pub(super) fn open_error(reason: &StopReason, peers_option: Option<StoreOption>) -> Error {
    match (reason.kind(), peers_option) {
        // A configured peer belongs to another cluster. Report that as `InvalidSetting`, because existing
        // applications match on that variant to detect this case.
        (StopKind::OtherCluster | StopKind::Superseded, Some(option)) => {
            Error::invalid_option(option, format!("leads to another cluster: {reason}"))
        }
        _ => Error::Stopped { why: reason.to_string() },
    }
}

impl ClusterEngine {
    /// Waits until this member has applied everything that its cluster had committed when the store was
    /// opened. The driver finds that out with a linearizable read, which waits for a leader and is retried if
    /// the leader fails.
    ///
    /// Gives up if the member stops, or if it receives nothing from a leader for a whole request timeout.
    /// Giving up is usually not an error, but the data may then be stale. Fails with [`Error::NoDataYet`] if
    /// a newly joined member has received nothing at all, because an empty store is not even a stale copy.
    /// Fails with [`open_error`] if the member's data conflicts with a peer's.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        // Wait until the member has checked that its data belongs to the same cluster and timeline as its
        // peers' data. This needs no timeout, because each request to a peer has its own.
        let _ = self.wait_for(Duration::MAX, |status| !status.is_checking_peers).await;
        self.wait_for_data().await?;

        // If the cluster needs this member as a voter, wait for the promotion. In a rolling deploy, the next
        // old server is stopped as soon as this member is open, which could otherwise cost the cluster its
        // quorum.
        let _ = self
            .wait_for(self.vote_timeout(), |status| !status.is_caught_up || !status.votes.awaits_vote)
            .await;

        let Some(reason) = self.status.get().stopped else { return Ok(()) };
        match reason.kind() {
            // The member has stopped taking part, but its data does not conflict with the cluster's and is
            // stale at worst. So let `open` succeed, and the application read that data.
            StopKind::Removed | StopKind::LostData | StopKind::MustRejoin => Ok(()),
            _ => Err(open_error(&reason, self.peers_option)),
        }
    }

    /// Returns how long a starting standby waits to be promoted if its cluster is short of voters.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.replace_after.unwrap_or_default().saturating_add(self.request_timeout)
    }

    /// Waits for this member to catch up, for as long as it keeps receiving data from a leader.
    async fn wait_for_data(&self) -> Result<(), Error> {
        let is_over = |status: &ClusterStatus| {
            status.is_caught_up || status.stopped.is_some() || status.failure.is_some()
        };
        let mut before = self.status.progress();
        while self.cluster_existed && self.wait_for(self.request_timeout, is_over).await.is_err() {
            let progress = self.status.progress();
            if progress == before {
                self.note_missing_leader();
                return self.check_has_data();
            }
            before = progress;
        }
        Ok(())
    }

    pub(crate) fn note_missing_leader(&self) {
        *self.missed_leader_at.lock() = Some(self.status.applied());
    }

    /// Whether this member runs, and has had no leader since [`ClusterEngine::note_missing_leader`].
    pub(crate) fn still_misses_leader(&self) -> bool {
        let has_applied_nothing = *self.missed_leader_at.lock() == Some(self.status.applied());
        let has_closed = self.ended.try_recv().is_err_and(|error| error.is_disconnected());
        let status = self.status.lock();
        has_applied_nothing && status.leader.is_none() && status.why_stopped().is_none() && !has_closed
    }

    /// Fails if this member joined an existing cluster and has not applied any entry yet.
    fn check_has_data(&self) -> Result<(), Error> {
        if is_initial_member(self.shared.identity().member) || self.status.applied() != EntryId::default() {
            return Ok(());
        }
        Err(Error::NoDataYet { peer_addresses: self.peer_addresses.clone() })
    }
}
