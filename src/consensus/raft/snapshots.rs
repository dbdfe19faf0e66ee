//! Snapshots: they shorten the log, and bring up members whose log ends before the leader's begins.
//!
//! ```text
//!   leader                                   follower
//!   SnapshotOffer {snapshot}          ──►    not beyond its commit index? AppendAnswer: no need for it
//!   SendChunk ◄──                     ◄──    SnapshotRequest {offset}      bytes that it has already
//!   SnapshotChunk {offset, bytes}     ──►    StoreChunk ··· ChunkStored, and so on
//!                                            the last: SnapshotStored ─► Install, Persist {mark}
//!   Probe ◄──                         ◄──    AppendAnswer {matched: snapshot}, once the mark is durable
//! ```
//! The core decides, and the owner stores the bytes. Each request has an offset, so a transfer continues
//! after a lost message or on a new connection. After a restart it continues only if the owner has kept the
//! received bytes.

use std::sync::Arc;

use super::follower::HeartbeatReply;
use super::progress::Mode;
use super::{Message, Output, Raft, State};
use crate::base::model::entry::{EntryId, LogAppend, Membership};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

/// Snapshot that this member is receiving.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Receiving {
    snapshot: EntryId,
    /// Leader that sends the snapshot. `None` after a restart. Snapshots of the same entry from two members
    /// may differ in their bytes.
    from: Option<MemberId>,
    /// Number of bytes that are stored.
    offset: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// The next part was requested.
    Requesting,
    /// A part is being written.
    Writing,
    /// All parts are written, and the owner checks them.
    Checking,
}

impl Raft {
    /// Marks a snapshot that this member has written itself. It covers the entries up to `snapshot`.
    pub(super) fn snapshot_written(&mut self, snapshot: EntryId, outputs: &mut Vec<Output>) {
        let is_newer = snapshot.index > self.last_snapshot.index && snapshot.index <= self.applied.index;
        if is_newer && self.log.has(snapshot) && !self.is_stopped {
            self.last_snapshot = snapshot;
            self.persist(LogAppend { snapshot: Some(snapshot), ..LogAppend::default() }, outputs);
        }
    }

    /// Returns the last position that the owner may drop from its log: a snapshot covers it, and no member
    /// needs it.
    ///
    /// If `is_full`, the log must not grow, so members that need entries do not count. Transfers of snapshots
    /// still do, because their receivers need the entries that follow. Those of members that do not answer do
    /// not.
    #[must_use]
    pub fn releasable(&self, is_full: bool) -> LogIndex {
        let State::Leader(leader) = &self.state else { return self.last_snapshot.index };
        let needed = leader.peers.values().filter_map(|peer| match peer.mode {
            _ if peer.ticks_since_reply > self.config.retention_ticks => None,
            Mode::Snapshot { .. } if is_full && !peer.is_active(&self.config) => None,
            Mode::Snapshot { snapshot, .. } => Some(snapshot.index),
            _ if is_full => None,
            _ => Some(peer.matched),
        });
        needed.min().map_or(self.last_snapshot.index, |needed| needed.min(self.last_snapshot.index))
    }

    /// Returns the snapshots that are being sent. The owner keeps their files, even if there are newer ones.
    pub fn snapshots_under_way(&self) -> impl Iterator<Item = EntryId> + '_ {
        let leader = if let State::Leader(leader) = &self.state { Some(leader) } else { None };
        leader.into_iter().flat_map(|leader| leader.peers.values()).filter_map(|peer| match peer.mode {
            Mode::Snapshot { snapshot, .. } => Some(snapshot),
            _ => None,
        })
    }

    /// Handles a request for the next part of a snapshot.
    pub(super) fn send_chunk(
        &mut self,
        from: MemberId,
        wanted: EntryId,
        offset: u64,
        outputs: &mut Vec<Output>,
    ) {
        let term = self.hard_state.term;
        let State::Leader(leader) = &mut self.state else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        progress.ticks_since_reply = 0;
        if let Mode::Snapshot { snapshot, idle } = &mut progress.mode
            && *snapshot == wanted
        {
            *idle = 0;
            let (snapshot, bytes) = (*snapshot, self.config.chunk_bytes);
            outputs.push(Output::SendChunk { member: from, term, snapshot, offset, bytes });
        }
    }

    /// Offers a newer snapshot, because the owner cannot read the current one. The same snapshot is not
    /// offered again at once, or requests and failures would follow each other without a pause.
    pub(super) fn chunk_failed(&mut self, member: MemberId, outputs: &mut Vec<Output>) {
        let (sender, newest) = (self.message_sender(), self.last_snapshot);
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(progress) = leader.peers.get_mut(&member)
            && matches!(progress.mode, Mode::Snapshot { snapshot, .. } if snapshot != newest)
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
            // An old snapshot would undo committed entries. The leader may not know yet that this member has
            // them.
            self.receiving = None;
            return self.answer_matched(leader, self.committed, false, HeartbeatReply::default(), outputs);
        }
        let known = self
            .receiving
            .take_if(|known| known.snapshot == snapshot && known.from.is_none_or(|from| from == leader));
        let new = Receiving { snapshot, from: None, offset: 0, step: Step::Requesting };
        let receiving = Receiving { from: Some(leader), ..known.unwrap_or(new) };
        self.receiving = Some(receiving);
        self.request_chunk(outputs);
    }

    fn request_chunk(&self, outputs: &mut Vec<Output>) {
        if let (Some(receiving), Some(leader)) = (&self.receiving, self.leader)
            && receiving.step == Step::Requesting
            && receiving.from == Some(leader)
        {
            let Receiving { snapshot, offset, .. } = *receiving;
            self.message_sender().send(leader, Message::SnapshotRequest { snapshot, offset }, outputs);
        }
    }

    /// Handles a part of a snapshot.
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
        if !is_next || receiving.step != Step::Requesting || receiving.from != self.leader {
            return;
        }
        receiving.step = if is_last { Step::Checking } else { Step::Writing };
        outputs.push(Output::StoreChunk { snapshot, offset, bytes, is_last });
    }

    /// Notes that the owner has stored the snapshot up to `offset`, and requests the next part.
    pub(super) fn chunk_stored(&mut self, snapshot: EntryId, offset: u64, outputs: &mut Vec<Output>) {
        if self.is_stopped {
            return;
        }
        match &mut self.receiving {
            Some(receiving) if receiving.snapshot == snapshot => {
                receiving.offset = offset;
                if offset == 0 {
                    // There was no space, or the snapshot was damaged. It starts again at the leader's next
                    // offer, not at once, or it would be sent again and again at full speed.
                    receiving.step = Step::Requesting;
                } else if receiving.step != Step::Checking {
                    receiving.step = Step::Requesting;
                    self.request_chunk(outputs);
                }
            }
            None if snapshot.index > self.committed => {
                self.receiving = Some(Receiving { snapshot, from: None, offset, step: Step::Requesting });
            }
            _ => {}
        }
    }

    /// Installs a snapshot that is complete and durable, unless the log has passed it meanwhile.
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
        // Committed entries stay. A leader never replaces its log.
        if snapshot.index <= self.committed || !matches!(self.state, State::Follower) {
            return;
        }
        outputs.push(Output::Install { snapshot });
        let truncate_from = self.install_snapshot(snapshot, membership, time);
        self.committed = snapshot.index;
        self.applied = snapshot;
        self.memberships.forget_before(snapshot.index);
        self.persist(LogAppend { truncate_from, snapshot: Some(snapshot), ..LogAppend::default() }, outputs);
        self.last_snapshot = snapshot;
        self.proposals.note_applied_upto(applied_sequence);
        self.reads.applied(snapshot.index, outputs);
        if let Some(leader) = self.leader {
            self.answer_matched(leader, snapshot.index, true, HeartbeatReply::default(), outputs);
        }
    }

    /// Replaces the start of the log by a snapshot. If the log has the snapshot's last entry, the entries
    /// after it stay. Otherwise the whole log is dropped, and the first position to truncate is returned.
    fn install_snapshot(
        &mut self,
        snapshot: EntryId,
        membership: Membership,
        time: Timestamp,
    ) -> Option<LogIndex> {
        let first_uncovered = self.last_snapshot.index.next();
        if self.log.has(snapshot) {
            self.log.release(snapshot.index);
            self.memberships.install(snapshot.index, membership);
            return None;
        }
        let had_entries = self.log.last().index >= first_uncovered;
        self.log.reset(snapshot, time);
        self.memberships = super::MembershipHistory::new([(snapshot.index, membership)].into());
        had_entries.then_some(first_uncovered)
    }
}
