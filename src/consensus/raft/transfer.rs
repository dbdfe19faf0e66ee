//! Leadership transfer: on request, when the leader is removed, and when its disk is full or stalls.
//!
//! During a transfer, the leader stops accepting proposals, waits until the successor has stored the whole
//! log, and tells it to campaign at once. If the successor does not win within an election timeout, the
//! leader resumes its work.
//!
//! A leader whose log is full hands over only if the other members include a quorum with free space, so that
//! the next leader can commit new data. Otherwise it keeps leading, because the deletes that would free space
//! need a leader. A former leader does not take the leadership back when it has space again.

use super::leader::Leader;
use super::progress::Progress;
use super::quorum::is_quorum;
use super::{LeaderError, LogSpace, Message, Output, Raft, RoleState};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::MemberId;

/// A leader whose log is full waits this many election timeouts between attempts to hand over, so that it can
/// accept proposals in between.
const TIMEOUTS_BETWEEN_TRANSFERS: u32 = 4;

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
        // A successor whose log is full would only hand the leadership back.
        let is_full = |member| self.space_of(member) == LogSpace::Full;
        let would_hand_back = to.is_some_and(is_full) && !is_full(self.id);
        let to = to.or_else(|| self.best_successor()).ok_or(LeaderError::NoSuchMember)?;
        let is_voter = self.memberships.current().voters.contains(&to);
        let RoleState::Leader(leader) = &mut self.state else { return Err(LeaderError::NoLeader) };

        if to == self.id {
            return Err(LeaderError::Pointless);
        }
        if !is_voter || !leader.peers.contains_key(&to) {
            return Err(LeaderError::NoSuchMember);
        }
        if leader.transfer.is_some() || would_hand_back {
            return Err(LeaderError::NotNow);
        }

        leader.transfer = Some(Transfer { to, elapsed: 0 });
        self.continue_transfer(to, outputs);
        Ok(to)
    }

    /// Chooses the next leader among the voters that have answered recently. Free log space matters most, and
    /// the longest acknowledged log breaks ties.
    fn best_successor(&self) -> Option<MemberId> {
        let RoleState::Leader(leader) = &self.state else { return None };
        let voters = &self.memberships.current().voters;
        let is_candidate = |(member, _): &(&MemberId, _)| voters.contains(member);
        let candidates = leader.peers.iter().filter(is_candidate);
        let active = candidates.filter(|(_, peer)| peer.is_active(&self.config));
        let rank = |(member, peer): &(&MemberId, &Progress)| (self.space_of(**member), peer.matched);
        active.max_by_key(rank).map(|(member, _)| *member)
    }

    /// Chooses a successor for a leader whose log is full: a voter that has free space and stores all
    /// committed entries. Returns `None` unless the other reachable members with free space form a quorum.
    fn successor_with_space(&self) -> Option<MemberId> {
        let RoleState::Leader(leader) = &self.state else { return None };
        let successor = self.best_successor().filter(|member| self.space_of(*member) == LogSpace::Enough)?;
        let has_space = |member| {
            member != self.id && self.is_reached(leader, member) && self.space_of(member) == LogSpace::Enough
        };
        let is_prepared = leader.peers.get(&successor).is_some_and(|peer| peer.matched >= self.committed);
        if is_prepared && is_quorum(self.memberships.current(), has_space) { Some(successor) } else { None }
    }

    /// Whether `member` is this leader, or has answered it lately.
    fn is_reached(&self, leader: &Leader, member: MemberId) -> bool {
        member == self.id || leader.peers.get(&member).is_some_and(|peer| peer.is_active(&self.config))
    }

    pub(super) fn set_space(&mut self, member: MemberId, space: LogSpace) {
        if space == LogSpace::Enough {
            self.spaces.remove(&member);
        } else {
            self.spaces.insert(member, space);
        }
    }

    /// Space in the log of `member`, as far as this member knows.
    #[must_use]
    pub fn space_of(&self, member: MemberId) -> LogSpace {
        self.spaces.get(&member).copied().unwrap_or_default()
    }

    /// Whether this leader is transferring leadership, or would do so if its log were full.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        leader.transfer.is_some() || (leader.transfer_pause == 0 && self.successor_with_space().is_some())
    }

    /// Whether this leader cannot commit new data because the logs of its followers are full. It can reach a
    /// quorum, but not a quorum of members with free space.
    #[must_use]
    pub fn lacks_space_quorum(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        if self.spaces.is_empty() {
            return false;
        }
        let is_reached = |member| self.is_reached(leader, member);
        let has_space = |member| member == self.id || self.space_of(member) != LogSpace::Full;
        let membership = self.memberships.current();
        !is_quorum(membership, |member| is_reached(member) && has_space(member))
            && is_quorum(membership, is_reached)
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
        self.check_disk_stall(outputs);
        self.check_space(outputs);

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

    /// Starts a transfer if the leader's disk has stalled. Steps down if that fails.
    fn check_disk_stall(&mut self, outputs: &mut Vec<Output>) {
        let timeout = self.config.election_ticks_max;
        let age = self.writes.age();
        if age <= timeout || self.memberships.current().is_alone(self.id) {
            return;
        }

        let RoleState::Leader(leader) = &self.state else { return };
        if leader.transfer.is_some() {
            return;
        }

        if age > timeout.saturating_mul(2) || self.start_transfer(None, outputs).is_err() {
            self.step_down();
        }
    }

    /// Transfers leadership if the log of this leader is full and enough other members have space.
    fn check_space(&mut self, outputs: &mut Vec<Output>) {
        let pause = self.config.election_ticks_max.saturating_mul(TIMEOUTS_BETWEEN_TRANSFERS);
        let RoleState::Leader(leader) = &mut self.state else { return };
        leader.transfer_pause = leader.transfer_pause.saturating_sub(1);
        if leader.transfer.is_some() || leader.transfer_pause > 0 || self.space_of(self.id) != LogSpace::Full
        {
            return;
        }

        if let Some(successor) = self.successor_with_space()
            && self.start_transfer(Some(successor), outputs).is_ok()
            && let RoleState::Leader(leader) = &mut self.state
        {
            leader.transfer_pause = pause;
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
        self.step_down();
    }

    /// Campaigns on request of the leader.
    pub(super) fn campaign_after_transfer(&mut self, last: EntryId, outputs: &mut Vec<Output>) {
        // The request may be late: this log may lack entries, or this member may no longer be a voter.
        let is_prepared = self.log.last() >= last.max(self.hard_state.min_log_position.last)
            && self.memberships.current().voters.contains(&self.id);
        if is_prepared {
            self.start_election(true, outputs);
        }
    }
}
