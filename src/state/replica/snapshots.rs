//! Snapshots of a replica: writing, sending, receiving and installing them, and releasing the log that they
//! replace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::background::{BackgroundJob, CheckedSnapshot, JobKind, JobOutcome, SnapshotJob};
use super::snapshot_content::SnapshotContent;
use super::state_machine::AppliedState;
use super::{Answer, Output, Outputs, Replica, RevisionLog};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{LogIndex, MemberId, Term};
use crate::consensus::raft::{self, Envelope, Message};
use crate::consensus::wal::{self, Reserve, SnapshotHeader, SnapshotKind, SnapshotReceiver, Wal, WalError};
use crate::state::watch::History;

/// Approximate minimum size of an entry with a command.
const ENTRY_BYTES_MIN: u64 = 64;

/// Maximum size of the record that marks a snapshot, with the hard state.
const MARK_BYTES: usize = 256;

/// Pause before a failed snapshot or log segment is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// State of all snapshot work.
pub(super) struct Snapshots {
    /// Last entry that the newest snapshot covers.
    last_snapshot: EntryId,
    is_taking_snapshot: bool,
    /// Whether the file of the newest snapshot seems damaged. It is then written again from memory.
    is_damaged: bool,
    /// Members that were sent all of a snapshot.
    sent: BTreeSet<(MemberId, EntryId)>,
    is_preparing: bool,
    /// Error of the last attempt to write a snapshot.
    error: Option<String>,
    /// Time before which no new attempt starts, by the monotonic clock.
    retry_at: Duration,
    /// The same for a segment.
    retry_segment_at: Duration,
    /// Current time, by the same clock.
    now: Duration,
    /// Last position whose segments were released.
    released: LogIndex,
    /// Set when the replica is closed: ends a snapshot that is being written.
    is_cancelled: Arc<AtomicBool>,
    receiving: Option<(EntryId, SnapshotReceiver)>,
    /// Whether a received snapshot is being checked. Its file must not be changed then.
    is_checking: bool,
    /// Checked snapshot that the core installs at once or not at all.
    checked: Option<(EntryId, Box<CheckedSnapshot>)>,
}

impl Snapshots {
    pub(super) fn new(last_snapshot: EntryId) -> Self {
        Self {
            last_snapshot,
            is_taking_snapshot: false,
            is_damaged: false,
            sent: BTreeSet::new(),
            is_preparing: false,
            error: None,
            retry_at: Duration::ZERO,
            retry_segment_at: Duration::ZERO,
            now: Duration::ZERO,
            released: LogIndex::default(),
            is_cancelled: Arc::default(),
            receiving: None,
            is_checking: false,
            checked: None,
        }
    }

    pub(super) fn last_snapshot(&self) -> EntryId {
        self.last_snapshot
    }

    pub(super) fn is_taking_snapshot(&self) -> bool {
        self.is_taking_snapshot
    }

    /// Returns the error of the last attempt to write a snapshot.
    pub(super) fn last_error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Whether no job prepares a segment, or writes or checks a snapshot.
    pub(super) fn is_idle(&self) -> bool {
        !(self.is_preparing || self.is_taking_snapshot || self.is_checking)
    }

    /// Notes a reading of the monotonic clock.
    pub(super) fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Lets the next attempt to prepare a segment start without a pause.
    pub(super) fn retry_segment(&mut self) {
        self.retry_segment_at = Duration::ZERO;
    }

    /// Notes that the log has failed before a snapshot was marked in it. Returns the error as text.
    pub(super) fn note_failure(&mut self, error: &WalError) -> String {
        self.error.insert(error.to_string()).clone()
    }
}

impl Replica {
    /// Returns the newest position that a leader has sent, in the log or as that of a snapshot, and the
    /// received bytes of that snapshot.
    #[must_use]
    pub fn received(&self) -> (LogIndex, u64) {
        let last = (self.raft.last().index, 0);
        let receiving = self.snapshots.receiving.as_ref();
        receiving.map_or(last, |(snapshot, received)| last.max((snapshot.index, received.offset())))
    }

    /// Whether a received snapshot is being checked and read.
    #[must_use]
    pub fn is_checking_snapshot(&self) -> bool {
        self.snapshots.is_checking
    }

    /// Reason why the last snapshot failed.
    #[must_use]
    pub fn snapshot_error(&self) -> Option<&str> {
        self.snapshots.last_error()
    }

    /// Prepares log segments, and writes a snapshot if the log has grown enough.
    pub(super) fn maintain_log(&mut self, outputs: &mut dyn Outputs) {
        if self.failure.is_some() {
            return;
        }
        self.measure_space_without_ticks();
        // On a full disk, a new segment could take the space that the snapshot needs. So they take turns.
        let lacks_space = self.lacks_space();
        let Snapshots { is_preparing, is_taking_snapshot, .. } = self.snapshots;
        if !(is_preparing || lacks_space && is_taking_snapshot)
            && self.snapshots.now >= self.snapshots.retry_segment_at
            && let Some(job) = self.wal.as_mut().and_then(Wal::spare_wanted)
        {
            self.snapshots.is_preparing = true;
            outputs.push(Output::Run(BackgroundJob(JobKind::Spare(job))));
        }
        let applied = self.replicated.applied;
        let entries = applied.index.get() - self.snapshots.last_snapshot.index.get();
        // On a disk smaller than the log may grow, what the log has is all that can be given back.
        let is_due = self.is_snapshot_due()
            || lacks_space && self.sealed_bytes() > 0
            || self.snapshots.error.is_some()
            || entries >= self.config.log_entries && entries >= self.log_growth() / ENTRY_BYTES_MIN;
        if (is_due && entries > 0 || self.snapshots.is_damaged)
            && !(self.snapshots.is_taking_snapshot || lacks_space && self.snapshots.is_preparing)
            && self.snapshots.now >= self.snapshots.retry_at
        {
            self.write_snapshot(outputs);
        }
    }

    fn write_snapshot(&mut self, outputs: &mut dyn Outputs) {
        let content = self.replicated.capture(&self.state);
        let header = self.header(SnapshotKind::Snapshot, &content);
        let Some(wal) = &mut self.wal else { return };
        self.snapshots.is_taking_snapshot = true;
        // If the end of the log were lost, there would be a gap between the log and the snapshot.
        let syncer = self.config.defers_syncs.then(|| wal.syncer());
        let (disk, is_cancelled) = (Arc::clone(wal.disk()), Arc::clone(&self.snapshots.is_cancelled));
        let job = SnapshotJob { disk, syncer, header, content, is_cancelled };
        outputs.push(Output::Run(BackgroundJob(JobKind::WriteSnapshot(Box::new(job)))));
    }

    /// Ends a snapshot that is being written, because the replica is about to be closed.
    pub(crate) fn cancel_snapshot(&self) {
        self.snapshots.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Writes a snapshot now, unless one is being written. [`Output::SnapshotWritten`] reports the result.
    pub fn snapshot_now(&mut self, outputs: &mut dyn Outputs) {
        if !self.snapshots.is_taking_snapshot {
            self.write_snapshot(outputs);
        }
    }

    pub(super) fn header(&self, kind: SnapshotKind, content: &SnapshotContent) -> SnapshotHeader {
        content.header(kind, self.identity, self.replicated.applied, self.replicated.membership.clone())
    }

    /// Handles the result of a background job.
    pub(super) fn done(&mut self, ended: JobOutcome, outputs: &mut dyn Outputs) -> Option<raft::Input> {
        let retry_at = self.snapshots.now + RETRY_PAUSE;
        match ended {
            JobOutcome::Spare(result) => {
                self.snapshots.is_preparing = false;
                // The log remembers the error.
                if result.is_err() {
                    self.snapshots.retry_segment_at = retry_at;
                }
                None
            }
            JobOutcome::SnapshotWritten(result) => {
                let result =
                    result.and_then(|last_snapshot| self.check_space_for_mark().map(|()| last_snapshot));
                self.snapshots.is_taking_snapshot = false;
                self.snapshots.error = result.as_ref().err().map(ToString::to_string);
                if self.lacks_space() && !self.config.is_standalone {
                    // Each delete may call for another one.
                    self.snapshots.retry_at = retry_at;
                }
                if result.is_ok() {
                    self.snapshots.is_damaged = false;
                    self.snapshots.sent.clear();
                }
                match result {
                    // A newer snapshot may have come from a leader meanwhile.
                    Ok(last_snapshot) if last_snapshot.index > self.snapshots.last_snapshot.index => {
                        self.snapshots.last_snapshot = last_snapshot;
                        Some(raft::Input::SnapshotWritten(last_snapshot))
                    }
                    Ok(_) => {
                        outputs.push(Output::SnapshotWritten(Ok(())));
                        None
                    }
                    Err(error) => {
                        self.snapshots.retry_at = retry_at;
                        outputs.push(Output::SnapshotWritten(Err(error.to_string())));
                        // The sync of the log before the snapshot may have failed.
                        let is_log_failure = self.config.defers_syncs
                            && self.wal.as_ref().is_some_and(Wal::is_poisoned)
                            && !matches!(error, WalError::Poisoned);
                        if is_log_failure { self.fail(error, outputs) } else { None }
                    }
                }
            }
            JobOutcome::Done => None,
            JobOutcome::Checked(snapshot, Ok(checked)) => {
                self.snapshots.is_checking = false;
                let (membership, time) = (checked.header.membership.clone(), checked.meta.time);
                let applied_sequence =
                    checked.loaded.applied_proposals.applied(self.identity.member, self.raft.boot());
                self.snapshots.checked = Some((snapshot, checked));
                Some(raft::Input::SnapshotStored { snapshot, membership, time, applied_sequence })
            }
            JobOutcome::Checked(snapshot, Err(_)) => {
                self.snapshots.is_checking = false;
                Some(raft::Input::ChunkStored { snapshot, offset: 0 })
            }
        }
    }

    /// Checks that a snapshot can be marked in the log.
    fn check_space_for_mark(&mut self) -> Result<(), WalError> {
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.try_ensure_space(MARK_BYTES, Reserve::Freeing).map(drop)
    }

    /// Drops a received snapshot that the core did not install, because its log was ahead. This happens on a
    /// background thread, because a large tree takes long to drop. The file is removed when the next snapshot
    /// is marked.
    pub(super) fn discard_unused_snapshot(&mut self, outputs: &mut dyn Outputs) {
        outputs.extend(
            self.snapshots
                .checked
                .take()
                .map(|(_, checked)| Output::Run(BackgroundJob(JobKind::Drop(checked)))),
        );
    }

    /// Removes older snapshots, because the mark of `last_snapshot` is durable. Those that are being sent stay.
    pub(super) fn marked(&mut self, last_snapshot: EntryId, outputs: &mut dyn Outputs) {
        outputs.push(Output::SnapshotWritten(Ok(())));
        let kept = self.raft.snapshots_under_way().map(|snapshot| snapshot.index).collect();
        let (disk, before) = (Arc::clone(self.disk()), last_snapshot.index);
        outputs.push(Output::Run(BackgroundJob(JobKind::RemoveOld { disk, before, kept })));
    }

    /// Drops the start of the log that the core does not need. Returns the last dropped position.
    pub(super) fn release(&mut self) -> Option<LogIndex> {
        if self.sealed_bytes() == 0 {
            return None;
        }
        // Members that are behind may keep the log up to twice its limit. After that they need a snapshot.
        let is_full = self.is_log_beyond(2);
        let needed = self.raft.releasable(is_full);
        // The entries after a snapshot in transfer stay for its receiver, but only up to a limit.
        let last_snapshot = self.snapshots.last_snapshot.index;
        let upto = if self.is_log_too_long_to_keep() { last_snapshot } else { needed.min(last_snapshot) };
        let wal = self.wal.as_mut()?;
        let before = wal.first_index();
        // Each call waits for a sync of what the log has by then.
        if upto != self.snapshots.released {
            self.snapshots.released = upto;
            wal.release(upto);
        }
        wal.release_segments();
        let first = wal.first_index();
        if first > before {
            // The released segments can be recycled.
            self.snapshots.retry_segment();
        }
        (first > before).then(|| first.previous())
    }

    /// Sends a part of a snapshot. The receiver checks the whole file. If the file cannot be read, or its
    /// receiver starts again, it counts as damaged.
    pub(super) fn send_chunk(
        &mut self,
        member: MemberId,
        term: Term,
        snapshot: EntryId,
        (offset, bytes): (u64, u64),
        outputs: &mut dyn Outputs,
    ) -> Option<raft::Input> {
        let was_refused = offset == 0 && self.snapshots.sent.contains(&(member, snapshot));
        let part = wal::read_snapshot_part(self.disk(), snapshot.index, offset, bytes);
        match part.ok().filter(|_| !was_refused) {
            Some((part, is_last)) => {
                if is_last {
                    self.snapshots.sent.insert((member, snapshot));
                }
                let message = Message::SnapshotChunk { snapshot, offset, bytes: part.into(), is_last };
                outputs.push(Output::Send(Envelope {
                    from: self.identity.member,
                    to: member,
                    term,
                    message,
                }));
                None
            }
            None => {
                self.snapshots.is_damaged |= snapshot == self.snapshots.last_snapshot;
                Some(raft::Input::ChunkFailed { member })
            }
        }
    }

    /// Writes a received part of a snapshot.
    pub(super) fn store_chunk(
        &mut self,
        snapshot: EntryId,
        offset: u64,
        bytes: &[u8],
        is_last: bool,
        outputs: &mut dyn Outputs,
    ) -> Option<raft::Input> {
        if self.snapshots.is_checking {
            // Another leader's snapshot of the same entry would overwrite the file that is being checked.
            return Some(raft::Input::ChunkStored { snapshot, offset: 0 });
        }
        let mut received = match self.snapshots.receiving.take() {
            Some((of, received)) if of == snapshot && received.offset() == offset => received,
            _ if offset == 0 => match SnapshotReceiver::create(self.disk(), snapshot.index) {
                Ok(received) => received,
                Err(_) => return Some(raft::Input::ChunkStored { snapshot, offset: 0 }),
            },
            // The transfer of this part was given up, so it starts again.
            _ => return Some(raft::Input::ChunkStored { snapshot, offset: 0 }),
        };
        if received.write(bytes).is_err() {
            // For example, the disk is full. The leader offers the snapshot again.
            return Some(raft::Input::ChunkStored { snapshot, offset: 0 });
        }
        let offset = received.offset();
        if is_last {
            self.snapshots.is_checking = true;
            let (disk, cluster) = (Arc::clone(self.disk()), self.identity.cluster);
            outputs.push(Output::Run(BackgroundJob(JobKind::Check { disk, received, snapshot, cluster })));
        } else {
            self.snapshots.receiving = Some((snapshot, received));
        }
        Some(raft::Input::ChunkStored { snapshot, offset })
    }

    /// Replaces the state by the checked snapshot.
    pub(super) fn install(&mut self, snapshot: EntryId, outputs: &mut dyn Outputs) {
        let checked = self.snapshots.checked.take().filter(|(of, _)| *of == snapshot);
        let (_, checked) = checked.expect("the core installs only a snapshot that is stored");
        (self.snapshots.last_snapshot, self.snapshots.error) = (snapshot, None);
        let CheckedSnapshot { header, meta, mut loaded } = *checked;
        let applied = self.replicated.applied;
        if applied != EntryId::default()
            && !loaded.terms.is_empty()
            && loaded.terms.term_start_at(applied.index).is_none()
        {
            // The cluster has forgotten the term that this member was in, so nothing proves that the changes in the
            // snapshot continue what the watchers have seen. Without those changes, the watchers get a `Resync`.
            loaded.history.clear();
            loaded.revisions.clear();
        }
        let history = History::restore(self.config.history, meta.index, loaded.history);
        let revisions = RevisionLog::restore(self.config.history, loaded.tree.revision(), loaded.revisions);
        let replicated =
            AppliedState::new(loaded.applied_proposals, header.membership, snapshot, meta.time, loaded.terms);
        let edits = loaded.edits.with_limits(self.config.edits);
        self.replicated.replace(&self.state, replicated, loaded.tree, history, edits);
        self.state.revisions().replace(revisions);
        for token in self.proposals.take_skipped(&self.replicated.applied_proposals) {
            outputs.push(Output::Answer { token, answer: Answer::Unknown });
        }
        outputs.push(Output::Installed(snapshot));
    }
}
