//! Snapshots allow old entries to be deleted from the log. A member that needs deleted entries catches up by
//! receiving a snapshot from the leader, in chunks.
//!
//! ```text
//!   leader                                   follower
//!   SnapshotOffer {snapshot}          ──►    not beyond its commit index? AppendResponse: no need for it
//!   SendChunk ◄──                     ◄──    SnapshotRequest {offset}      bytes that it has already
//!   SnapshotChunk {offset, bytes}     ──►    StoreChunk ··· ChunkStored, and so on
//!                                            the last: SnapshotStored ─► Install, Persist {mark}
//!   Probe ◄──                         ◄──    AppendResponse {matched: snapshot}, once the mark is durable
//! ```
//! The core decides, and the owner stores the bytes. Each request has an offset, so a transfer continues
//! after a lost message or on a new connection. After a restart it continues only if the owner has kept the
//! received bytes.

use std::sync::Arc;

use super::events::RaftEvent;
use super::follower::HeartbeatAck;
use super::progress::ProgressState;
use super::{Message, Output, Raft, RoleState};
use crate::base::model::entry::{EntryId, LogAppend, Membership};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

/// Snapshot that this member is receiving.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct IncomingSnapshot {
    snapshot: EntryId,
    /// The leader that sends the snapshot, or `None` if that is unknown after a restart. Chunks from two
    /// senders must not be mixed, because their snapshots of the same entry may differ in their bytes.
    from: Option<MemberId>,
    /// Number of bytes that are stored.
    offset: u64,
    stage: ReceiveStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ReceiveStage {
    /// The next chunk was requested.
    Requesting,
    /// A chunk is being written.
    Writing,
    /// All chunks are written, and the owner checks them.
    Checking,
}

impl Raft {
    /// Records in the log that this member has written a snapshot of its own, which covers the entries up to
    /// `snapshot`.
    pub(super) fn snapshot_written(&mut self, snapshot: EntryId, outputs: &mut Vec<Output>) {
        let is_newer = snapshot.index > self.last_snapshot.index && snapshot.index <= self.applied.index;
        if is_newer && self.log.contains(snapshot) && !self.is_stopped {
            self.last_snapshot = snapshot;
            self.persist(LogAppend { snapshot: Some(snapshot), ..LogAppend::default() }, outputs);
            self.record(RaftEvent::SnapshotWritten(snapshot.index));
        }
    }

    /// Returns the index up to which entries may be deleted from the log on disk, because a snapshot covers
    /// them and no follower still needs them.
    ///
    /// If `is_full` is set, the log must not grow, so entries are no longer retained for followers that lag.
    /// The exception is a follower that is receiving a snapshot and still responds, because it will need the
    /// entries after that snapshot.
    #[must_use]
    pub fn releasable(&self, is_full: bool) -> LogIndex {
        let RoleState::Leader(leader) = &self.state else { return self.last_snapshot.index };
        let needed = leader.peers.values().filter_map(|peer| match peer.state {
            _ if peer.ticks_since_response > self.config.retention_ticks => None,
            ProgressState::Snapshot { .. } if is_full && !peer.is_active(&self.config) => None,
            ProgressState::Snapshot { snapshot, .. } => Some(snapshot.index),
            _ if is_full => None,
            _ => Some(peer.matched),
        });
        needed.min().map_or(self.last_snapshot.index, |needed| needed.min(self.last_snapshot.index))
    }

    /// Returns the snapshots that are being sent. The owner keeps their files, even if there are newer ones.
    pub fn snapshots_in_flight(&self) -> impl Iterator<Item = EntryId> + '_ {
        let leader = if let RoleState::Leader(leader) = &self.state { Some(leader) } else { None };
        leader.into_iter().flat_map(|leader| leader.peers.values()).filter_map(|peer| match peer.state {
            ProgressState::Snapshot { snapshot, .. } => Some(snapshot),
            _ => None,
        })
    }

    /// Whether the current leader is sending this member a snapshot that it still needs.
    pub(super) fn is_receiving_snapshot(&self) -> bool {
        self.receiving.as_ref().is_some_and(|receiving| {
            receiving.from == self.leader && receiving.snapshot.index > self.committed
        })
    }

    /// Handles a request for the next chunk of a snapshot.
    pub(super) fn send_chunk(
        &mut self,
        from: MemberId,
        wanted: EntryId,
        offset: u64,
        outputs: &mut Vec<Output>,
    ) {
        let term = self.hard_state.term;
        let RoleState::Leader(leader) = &mut self.state else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        progress.ticks_since_response = 0;
        if let ProgressState::Snapshot { snapshot, idle } = &mut progress.state
            && *snapshot == wanted
        {
            *idle = 0;
            let snapshot = *snapshot;
            let bytes = self.config.chunk_bytes;
            outputs.push(Output::SendChunk { member: from, term, snapshot, offset, bytes });
            if offset == 0 {
                self.record(RaftEvent::SendingSnapshot { to: from, index: snapshot.index });
            }
        }
    }

    /// Handles a failure to read the snapshot that is being sent to `member`, by offering a newer snapshot if
    /// there is one. The same snapshot is not offered again at once, because requests and failures would then
    /// form a busy loop.
    pub(super) fn chunk_failed(&mut self, member: MemberId, outputs: &mut Vec<Output>) {
        let sender = self.message_sender();
        let newest = self.last_snapshot;
        let RoleState::Leader(leader) = &mut self.state else { return };
        if let Some(progress) = leader.peers.get_mut(&member)
            && matches!(progress.state, ProgressState::Snapshot { snapshot, .. } if snapshot != newest)
        {
            progress.begin_snapshot(newest);
            sender.send(member, Message::SnapshotOffer { snapshot: newest }, outputs);
        }
    }

    /// Handles the leader's offer of a snapshot.
    pub(super) fn handle_snapshot_offer(
        &mut self,
        leader: MemberId,
        snapshot: EntryId,
        outputs: &mut Vec<Output>,
    ) {
        if snapshot.index <= self.committed {
            // Installing this snapshot would undo committed entries. Tell the leader how far the local log
            // reaches instead, because it may not know that yet.
            self.receiving = None;
            return self.acknowledge_append(leader, self.committed, false, HeartbeatAck::default(), outputs);
        }

        // Resume a partial transfer of the same snapshot, unless its chunks came from another leader.
        let known = self
            .receiving
            .take_if(|known| known.snapshot == snapshot && known.from.is_none_or(|from| from == leader));
        let new = IncomingSnapshot { snapshot, from: None, offset: 0, stage: ReceiveStage::Requesting };
        let receiving = IncomingSnapshot { from: Some(leader), ..known.unwrap_or(new) };
        self.receiving = Some(receiving);
        self.request_chunk(outputs);
    }

    fn request_chunk(&self, outputs: &mut Vec<Output>) {
        if let (Some(receiving), Some(leader)) = (&self.receiving, self.leader)
            && receiving.stage == ReceiveStage::Requesting
            && receiving.from == Some(leader)
        {
            let IncomingSnapshot { snapshot, offset, .. } = *receiving;
            self.message_sender().send(leader, Message::SnapshotRequest { snapshot, offset }, outputs);
        }
    }

    /// Handles a chunk of a snapshot.
    pub(super) fn handle_chunk(
        &mut self,
        snapshot: EntryId,
        offset: u64,
        bytes: Arc<[u8]>,
        is_last: bool,
        outputs: &mut Vec<Output>,
    ) {
        let Some(receiving) = &mut self.receiving else { return };
        let is_next = receiving.snapshot == snapshot && receiving.offset == offset;
        if !is_next || receiving.stage != ReceiveStage::Requesting || receiving.from != self.leader {
            return;
        }
        receiving.stage = if is_last { ReceiveStage::Checking } else { ReceiveStage::Writing };
        outputs.push(Output::StoreChunk { snapshot, offset, bytes, is_last });
    }

    /// Notes that the owner has stored the snapshot up to `offset`, and requests the next chunk.
    pub(super) fn chunk_stored(&mut self, snapshot: EntryId, offset: u64, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            return;
        }

        match &mut self.receiving {
            Some(receiving) if receiving.snapshot == snapshot => {
                receiving.offset = offset;
                if offset == 0 {
                    // The disk was full, or the snapshot was corrupt. Wait for the leader's next offer,
                    // because retrying at once would transfer the snapshot over and over at full speed.
                    receiving.stage = ReceiveStage::Requesting;
                } else if receiving.stage != ReceiveStage::Checking {
                    receiving.stage = ReceiveStage::Requesting;
                    self.request_chunk(outputs);
                }
            }
            None if snapshot.index > self.committed => {
                self.receiving =
                    Some(IncomingSnapshot { snapshot, from: None, offset, stage: ReceiveStage::Requesting });
            }
            _ => {}
        }
    }

    /// Installs a received snapshot that is complete and durable, unless the commit index has reached it in
    /// the meantime.
    pub(super) fn snapshot_stored(
        &mut self,
        snapshot: EntryId,
        membership: Membership,
        time: Timestamp,
        applied_sequence: u64,
        outputs: &mut Vec<Output>,
    ) {
        let is_awaited = self.receiving.as_ref().is_some_and(|receiving| receiving.snapshot == snapshot);
        if self.is_stopped || !is_awaited {
            return;
        }

        self.receiving = None;

        // A snapshot must not undo committed entries, and only a follower may replace its log.
        if snapshot.index <= self.committed || !matches!(self.state, RoleState::Follower) {
            return;
        }

        outputs.push(Output::Install { snapshot });
        self.record(RaftEvent::SnapshotInstalled(snapshot.index));
        let truncate_from = self.install_snapshot(snapshot, membership, time);
        self.committed = snapshot.index;
        self.applied = snapshot;
        self.memberships.forget_before(snapshot.index);

        self.persist(LogAppend { truncate_from, snapshot: Some(snapshot), ..LogAppend::default() }, outputs);
        self.last_snapshot = snapshot;
        self.proposals.note_applied_upto(applied_sequence);
        self.reads.applied(snapshot.index, outputs);
        if let Some(leader) = self.leader {
            self.acknowledge_append(leader, snapshot.index, true, HeartbeatAck::default(), outputs);
        }
    }

    /// Replaces the start of the log with a received snapshot. If the log contains the snapshot's last entry,
    /// the later entries are kept. Otherwise the whole log is discarded. Returns the index from which the log
    /// on disk must be truncated, or `None` if there is nothing to truncate.
    fn install_snapshot(
        &mut self,
        snapshot: EntryId,
        membership: Membership,
        time: Timestamp,
    ) -> Option<LogIndex> {
        let first_uncovered = self.last_snapshot.index.next();
        if self.log.contains(snapshot) {
            self.log.release(snapshot.index);
            self.memberships.install(snapshot.index, membership);
            return None;
        }
        let had_entries = self.log.last().index >= first_uncovered;
        self.log.reset(snapshot, time);
        self.memberships = super::MembershipHistory::new([(snapshot.index, membership)].into());
        if had_entries { Some(first_uncovered) } else { None }
    }
}
