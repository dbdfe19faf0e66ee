//! Before the leader changes the voters, it checks that a quorum of the new voters is responsive right now.
//!
//! A membership takes effect as soon as it is appended. Suppose that one of three voters has just frozen, and
//! an operator removes another voter. The frozen voter is then needed for every commit and election,
//! including those that could revert the change. A voter's last response proves nothing, however recent it
//! is.
//!
//! So the leader holds the request back and sends a round of heartbeats. It appends the change when a quorum
//! of the new voters has acknowledged that round, and refuses the change if that takes longer than an
//! election timeout.

use std::collections::BTreeSet;

use super::leader_requests::Requester;
use super::{Change, LeaderError, LeaderResponse, Output, Raft, RoleState};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

/// Maximum number of membership changes that may wait at a time. Several are allowed, so that a request that
/// keeps failing does not block the one that would repair the cluster.
const WAITING_CHANGES_MAX: usize = 8;

/// A requested change that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct WaitingChange {
    requester: Requester,
    changes: Vec<Change>,
    expected: Option<LogIndex>,
    /// First round of heartbeats that was sent after the request arrived.
    round: u64,
    /// Commit index when the request arrived. A voter must have stored the log up to here, because a member
    /// with a stalled disk still responds to heartbeats.
    committed: LogIndex,
    ticks: u32,
}

impl WaitingChange {
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
    }
}

impl Raft {
    /// Whether this leader holds back a change until the new voters have responded.
    #[must_use]
    pub fn is_checking_voters(&self) -> bool {
        !self.requests.waiting_changes.is_empty()
    }

    /// Handles a request for a membership change on the leader. Returns `None` if the change has to wait for
    /// the new voters to respond, in which case a later step responds to the request.
    pub(super) fn request_change(
        &mut self,
        now: Timestamp,
        requester: Requester,
        changes: Vec<Change>,
        expected: Option<LogIndex>,
        outputs: &mut Vec<Output>,
    ) -> Option<Result<LeaderResponse, LeaderError>> {
        let RoleState::Leader(leader) = &self.state else { return Some(Err(LeaderError::NoLeader)) };
        let round = leader.rounds.newest() + 1;
        let change =
            WaitingChange { requester, changes, expected, round, committed: self.committed, ticks: 0 };
        if let Some(result) = self.try_change(now, &change, outputs) {
            return Some(result);
        }

        let waiting = &mut self.requests.waiting_changes;
        if waiting.len() >= WAITING_CHANGES_MAX || waiting.iter().any(|other| other.changes == change.changes)
        {
            return Some(Err(LeaderError::NotNow));
        }

        waiting.push(change);
        self.send_extra_round(now, outputs);
        None
    }

    /// Appends or refuses the waiting changes that can be decided. This runs at the end of each step, so no
    /// change outlasts the leadership in which it was requested.
    pub(super) fn continue_waiting_changes(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        for change in std::mem::take(&mut self.requests.waiting_changes) {
            let result = match self.state {
                RoleState::Leader(_) => self.try_change(now, &change, outputs),
                // Nothing was appended, so the requester may try again with the next leader.
                _ => Some(Err(LeaderError::NotNow)),
            };
            match result {
                Some(result) => self.respond_to_request(change.requester, result, outputs),
                None => self.requests.waiting_changes.push(change),
            }
        }
    }

    /// Appends or refuses a membership change. Returns `None` if it must keep waiting for the new voters to
    /// respond.
    fn try_change(
        &mut self,
        now: Timestamp,
        change: &WaitingChange,
        outputs: &mut Vec<Output>,
    ) -> Option<Result<LeaderResponse, LeaderError>> {
        // Validated each time, because another change or a transfer may have begun in the meantime.
        let (new, added) = match self.validate_change(&change.changes, change.expected) {
            Ok(valid) => valid,
            Err(error) => return Some(Err(error)),
        };

        let keeps_voters = new.voters == self.memberships.current().voters;
        if keeps_voters || self.has_majority_responded(&new.voters, change) {
            return Some(Ok(self.append_change(now, &new, added, outputs)));
        }
        if change.ticks >= self.config.election_ticks_min {
            return Some(Err(LeaderError::WouldLoseQuorum));
        }
        None
    }

    /// Whether a majority of `voters` has responded since `change` was requested.
    fn has_majority_responded(&self, voters: &BTreeSet<MemberId>, change: &WaitingChange) -> bool {
        let has_responded = |voter: &&MemberId| match self.progress_of(**voter) {
            Some(progress) => progress.round >= change.round && progress.matched >= change.committed,
            None => **voter == self.id,
        };
        voters.iter().filter(has_responded).count() * 2 > voters.len()
    }
}
