//! The leader's state: becoming leader, appending entries, ticks, and stepping down.

use super::events::StepDownReason;
use super::log::size_in_bytes;
use super::progress::Progress;
use super::proposals::AcceptedProposals;
use super::quorum::is_quorum;
use super::reads::ReadRounds;
use super::transfer::Transfer;
use super::{Output, Raft, RoleState};
use crate::base::collections::SmallMap;
use crate::base::model::entry::{Entry, EntryId, LogAppend, Payload, ProposalId};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

/// The state that only a leader needs. It is dropped when the leader steps down, so that no acknowledgement
/// from one term can be counted in another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The index of the first entry of this term. Until that entry is committed, the leader's commit index
    /// may be stale.
    pub(super) first: LogIndex,
    /// Replication progress of the other members.
    pub(super) peers: SmallMap<MemberId, Progress>,
    pub(super) rounds: ReadRounds,
    /// For each member that forwards proposals, how far this leader has accepted them.
    pub(super) accepted: SmallMap<MemberId, AcceptedProposals>,
    pub(super) transfer: Option<Transfer>,
    /// Ticks for which entries have been waiting without any being committed.
    pub(super) ticks_without_commit: u32,
    /// Ticks for which this leader has been unhealthy while a quorum of its peers is healthy.
    pub(super) ticks_replaceable: u32,
    /// True once this leader has told another member to campaign. That member may win at any moment, so the
    /// leader must no longer rely on leases to serve reads in this term.
    pub(super) has_sent_timeout_now: bool,
    heartbeat_elapsed: u32,
}

impl Raft {
    /// Becomes the leader and appends a first entry, because committing it also commits all entries of
    /// earlier terms. The entry is a no-op, except in an empty log, where it records the membership.
    pub(super) fn become_leader(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        self.become_follower(self.hard_state.term, Some(self.id));
        self.election.become_leader();
        let last = self.log.last();
        let peers = self.memberships.current().members().filter(|&member| member != self.id);
        self.state = RoleState::Leader(Box::new(Leader {
            first: last.index.next(),
            peers: peers.map(|peer| (peer, Progress::new(last.index))).collect(),
            rounds: ReadRounds::default(),
            accepted: SmallMap::new(),
            transfer: None,
            ticks_without_commit: 0,
            ticks_replaceable: 0,
            has_sent_timeout_now: false,
            heartbeat_elapsed: 0,
        }));

        let membership = Box::new(self.memberships.current().clone());
        let is_new = last == EntryId::default();
        let first = if is_new { Payload::Membership(membership) } else { Payload::Noop };
        self.append(now, [(None, first)].into_iter(), outputs);
    }

    /// Appends entries to the log and replicates them, in batches that fit into a message and into a record
    /// of the log.
    pub(super) fn append(
        &mut self,
        now: Timestamp,
        payloads: impl Iterator<Item = (Option<ProposalId>, Payload)>,
        outputs: &mut Vec<Output>,
    ) {
        let mut payloads = payloads.peekable();
        while payloads.peek().is_some() {
            // A batch always takes one payload, however large, and then as many more as fit.
            let mut space = self.config.message_bytes;
            let mut is_first = true;
            let batch = std::iter::from_fn(|| {
                let next = payloads.next_if(|(_, payload)| is_first || size_in_bytes(payload) <= space)?;
                space = space.saturating_sub(size_in_bytes(&next.1));
                is_first = false;
                Some(next)
            });
            self.append_batch(now, batch, outputs);
        }
    }

    fn append_batch(
        &mut self,
        now: Timestamp,
        payloads: impl Iterator<Item = (Option<ProposalId>, Payload)>,
        outputs: &mut Vec<Output>,
    ) {
        let time = self.log_time(now);
        let first = self.log.last().index.next();
        let mut entries = Vec::new();
        for (proposal_id, payload) in payloads {
            let id = EntryId { term: self.hard_state.term, index: self.log.last().index.next() };
            let entry = Entry { id, time, proposal_id, payload };
            if let Payload::Membership(membership) = &entry.payload {
                self.memberships.push(id.index, (**membership).clone());
            }
            self.log.push(entry.clone());
            entries.push(entry);
        }

        if self.memberships.index() >= first {
            self.add_new_peers();
        }

        // Send the entries before writing them locally, so that all members write to their disks in parallel.
        self.replicate_to_all(now, outputs);
        self.persist(LogAppend { entries, ..LogAppend::default() }, outputs);
    }

    pub(super) fn tick_leader(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        let RoleState::Leader(leader) = &mut self.state else { return };
        let last = self.log.last().index;
        for progress in leader.peers.values_mut() {
            progress.tick(last, &self.config);
        }

        // Give up on a removed member that does not respond. It will learn of its removal when it requests
        // votes.
        leader.peers.retain(|_, peer| {
            !peer.is_removed || peer.ticks_since_response <= self.config.election_ticks_max
        });

        leader.heartbeat_elapsed += 1;
        let is_heartbeat_due = leader.heartbeat_elapsed >= self.config.heartbeat_ticks;
        if is_heartbeat_due {
            leader.heartbeat_elapsed = 0;
        }

        self.tick_health();
        if !self.has_active_quorum() {
            return self.step_down_and_truncate(StepDownReason::NoQuorum, outputs);
        }
        if self.is_replacement_overdue() {
            return self.step_down_and_truncate(StepDownReason::Unhealthy, outputs);
        }
        if self.can_unblock_log() {
            if !self.has_committed_in_term() {
                self.election.blocked_at = Some(self.committed);
            }
            return self.step_down_and_truncate(StepDownReason::FollowersFull, outputs);
        }

        self.tick_transfer(outputs);
        if is_heartbeat_due {
            self.send_heartbeats(now, outputs);
        }
    }

    /// Whether a quorum, counting this member, has responded within an election timeout (etcd's CheckQuorum).
    fn has_active_quorum(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        is_quorum(self.memberships.current(), |member| self.is_reached(leader, member))
    }

    /// Whether this member leads and can reach a majority of `voters`. A member that has not responded since
    /// its connection broke counts as unreachable, even if it was heard a moment ago.
    pub(super) fn has_reachable_majority(&self, voters: impl ExactSizeIterator<Item = MemberId>) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        let count = voters.len();
        let reached = voters.filter(|member| {
            let is_reached = |peer: &Progress| peer.is_active(&self.config) && !peer.is_probing();
            *member == self.id || leader.peers.get(member).is_some_and(is_reached)
        });
        reached.count() * 2 > count
    }

    /// Steps down because no quorum responds or this leader is stalled, and truncates the entries of this
    /// term that no other member is known to have.
    ///
    /// Otherwise these entries would be committed as soon as the quorum is back, long after their callers
    /// were told that they had failed. Callers that still wait lose nothing, because their proposals go to
    /// the next leader.
    ///
    /// This is safe: only this member could have counted its own copies, and it has not committed them. It
    /// never leads in this term again. If a follower has the entries after all, the next leader commits or
    /// overwrites them. Entries of earlier terms stay, because an earlier leader may have committed them with
    /// the copy here.
    fn step_down_and_truncate(&mut self, reason: StepDownReason, outputs: &mut Vec<Output>) {
        let RoleState::Leader(leader) = &self.state else { return };
        let known = leader.peers.values().map(|peer| peer.matched).max().unwrap_or_default();
        let from = known.max(self.committed).next().max(leader.first);
        self.step_down(reason);
        if from <= self.log.last().index {
            self.truncate(from);
            self.persist(LogAppend { truncate_from: Some(from), ..LogAppend::default() }, outputs);
        }
    }

    /// Becomes a follower in the same term.
    pub(super) fn step_down(&mut self, reason: StepDownReason) {
        self.record_step_down(reason);
        self.become_follower(self.hard_state.term, None);
    }

    /// Cleans up when this member stops being the leader. Its own pending reads and proposals are queued for
    /// the next leader.
    pub(super) fn stop_leading(&mut self) {
        if let RoleState::Leader(leader) = &mut self.state {
            let rounds = std::mem::take(&mut leader.rounds);
            self.reads.requeue(rounds);
            self.leader = None;
            self.proposals.reset_sent();
        }
    }
}
