//! Leadership transfer: on request, and when the leader is removed.
//!
//! During a transfer, the leader stops accepting proposals, waits until the successor has stored the whole
//! log, and tells it to campaign at once. If the successor does not win within an election timeout, the
//! leader resumes its work.

use super::events::{RaftEvent, StepDownReason};
use super::leader::Leader;
use super::progress::Progress;
use super::{LeaderError, Message, Output, Raft, RoleState};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::MemberId;

/// Transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    to: MemberId,
    elapsed: u32,
}

impl Raft {
    /// Starts to transfer the leadership to `to`, or to the best suited voter if `to` is `None`. Returns the
    /// successor.
    pub(super) fn start_transfer(
        &mut self,
        to: Option<MemberId>,
        outputs: &mut Vec<Output>,
    ) -> Result<MemberId, LeaderError> {
        // A successor whose disk is full or stalls would be replaced at once.
        let would_be_replaced = to.is_some_and(|to| !self.is_healthy(to)) && self.is_healthy(self.id);
        let to = to.or_else(|| self.best_successor()).ok_or(LeaderError::NoSuchMember)?;
        let is_voter = self.memberships.current().voters.contains(&to);
        let RoleState::Leader(leader) = &mut self.state else { return Err(LeaderError::NoLeader) };

        if to == self.id {
            return Err(LeaderError::Pointless);
        }
        if !is_voter || !leader.peers.contains_key(&to) {
            return Err(LeaderError::NoSuchMember);
        }
        if leader.transfer.is_some() || would_be_replaced {
            return Err(LeaderError::NotNow);
        }

        leader.transfer = Some(Transfer { to, elapsed: 0 });
        self.record(RaftEvent::TransferStarted { to });
        self.continue_transfer(to, outputs);
        Ok(to)
    }

    /// Chooses the next leader among the voters that have responded recently. A working disk matters most,
    /// and the longest acknowledged log breaks ties.
    fn best_successor(&self) -> Option<MemberId> {
        let RoleState::Leader(leader) = &self.state else { return None };
        let voters = &self.memberships.current().voters;
        let is_candidate = |(member, _): &(&MemberId, _)| voters.contains(member);
        let candidates = leader.peers.iter().filter(is_candidate);
        let active = candidates.filter(|(_, peer)| peer.is_active(&self.config));
        let rank = |(member, peer): &(&MemberId, &Progress)| {
            (self.is_healthy(**member), self.space_of(**member), peer.matched)
        };
        active.max_by_key(rank).map(|(member, _)| *member)
    }

    /// Tells `member` to campaign, if the leadership is being transferred to it and it has acknowledged the
    /// whole log.
    pub(super) fn continue_transfer(&mut self, member: MemberId, outputs: &mut Vec<Output>) {
        let sender = self.message_sender();
        let last = self.log.last();
        let RoleState::Leader(leader) = &mut self.state else { return };
        let is_successor = leader.transfer.as_ref().is_some_and(|transfer| transfer.to == member);
        if is_successor && leader.peers.get(&member).is_some_and(|peer| peer.matched == last.index) {
            // From now on the successor may win at any moment. The leader must therefore not rely on leases
            // for the rest of this term, even if the transfer seems to fail.
            leader.has_sent_timeout_now = true;
            sender.send(member, Message::TimeoutNow { last }, outputs);
        }
    }

    pub(super) fn tick_transfer(&mut self, outputs: &mut Vec<Output>) {
        let timeout = self.config.election_ticks_max;
        let heartbeat = self.config.heartbeat_ticks;
        let RoleState::Leader(leader) = &mut self.state else { return };
        let Leader { transfer, .. } = &mut **leader;
        let Some(Transfer { to, elapsed }) = transfer else { return };
        *elapsed += 1;
        let to = *to;
        if *elapsed > timeout {
            *transfer = None;
        } else if elapsed.is_multiple_of(heartbeat) {
            // Tell the successor again to campaign, in case the previous message was lost.
            self.continue_transfer(to, outputs);
        }
    }

    /// Steps down because this leader is no longer a voter. If the best successor stores the whole log, it is
    /// told to campaign at once.
    pub(super) fn step_down_after_removal(&mut self, outputs: &mut Vec<Output>) {
        let successor = self.best_successor();
        let last = self.log.last();
        if let (Some(successor), RoleState::Leader(leader)) = (successor, &self.state)
            && leader.peers.get(&successor).is_some_and(|peer| peer.matched == last.index)
        {
            self.message_sender().send(successor, Message::TimeoutNow { last }, outputs);
        }
        self.step_down(StepDownReason::NoLongerVoter);
    }

    /// Campaigns on request of the leader.
    pub(super) fn campaign_after_transfer(&mut self, last: EntryId, outputs: &mut Vec<Output>) {
        // The request may be late: this log may lack entries, or this member may no longer be a voter.
        let is_prepared = self.log.last() >= last.max(self.hard_state.min_log_position.last)
            && self.memberships.current().voters.contains(&self.id);
        if is_prepared {
            let supporters = self.other_voters().into_iter().collect();
            self.start_election(true, supporters, outputs);
        }
    }
}
