//! Background jobs: slow disk work that the owner runs on other threads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::snapshot_content::{self, LoadedSnapshot, SnapshotContent, SnapshotMeta};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{ClusterId, LogIndex};
use crate::consensus::raft::Envelope;
use crate::consensus::wal::{
    self, Disk, SnapshotHeader, SnapshotKind, SnapshotReceiver, SpareJob, Syncer, WalError,
};
use crate::state::revisions::RevisionEvents;

/// Job that makes all log appends durable, and then sends the messages that wait for that.
pub struct SyncJob {
    pub(super) sequence: u64,
    pub(super) syncer: Syncer,
    /// Messages to send after the sync.
    pub(super) messages: Vec<Envelope>,
}

impl SyncJob {
    /// Syncs the log, then passes the waiting messages to `send`. So they leave without a detour through the
    /// owner. The result is for [`Input::Synced`](super::Input::Synced).
    ///
    /// Fails if the disk refuses. Then no message is sent.
    pub fn run(self, send: impl FnMut(Envelope)) -> Result<u64, WalError> {
        self.syncer.run()?;
        self.messages.into_iter().for_each(send);
        Ok(self.sequence)
    }
}

/// Slow job for a background thread.
pub struct BackgroundJob(pub(super) JobKind);

pub(super) enum JobKind {
    /// Prepare or remove a log segment.
    Spare(SpareJob),
    /// Write a snapshot.
    WriteSnapshot(Box<SnapshotJob>),
    /// Remove the snapshots before this position, except those in `kept`.
    RemoveOld { disk: Arc<dyn Disk>, before: LogIndex, kept: Vec<LogIndex> },
    /// Check a received snapshot, read it, and give it its final name.
    Check { disk: Arc<dyn Disk>, received: SnapshotReceiver, snapshot: EntryId, cluster: ClusterId },
    /// Drop a received snapshot that is not needed.
    Drop(Box<CheckedSnapshot>),
}

/// Job that writes a snapshot.
pub(super) struct SnapshotJob {
    pub(super) disk: Arc<dyn Disk>,
    /// Syncs the log first.
    pub(super) syncer: Option<Syncer>,
    pub(super) header: SnapshotHeader,
    pub(super) content: SnapshotContent,
    pub(super) is_cancelled: Arc<AtomicBool>,
}

impl SnapshotJob {
    /// Returns the last entry that the snapshot covers.
    fn run(self) -> Result<EntryId, WalError> {
        let Self { disk, syncer, header, mut content, is_cancelled } = self;
        syncer.map_or(Ok(()), Syncer::run)?;
        let write = |content: &SnapshotContent| {
            wal::write_snapshot(&disk, &header, |writer| content.write(writer, &is_cancelled))
        };
        let mut written = write(&content);
        if matches!(written, Err(WalError::NoSpace { .. })) {
            // History and edits have the values of deleted keys. With them, no delete would free space on a full disk.
            content.history.clear();
            content.edits = None;
            // The newest revision stays: clients of v3 start their watches there.
            content.revisions =
                content.revisions.last().map(RevisionEvents::without_previous).into_iter().collect();
            written = write(&content);
        }
        written.map(|_| header.last)
    }
}

/// Result of a [`BackgroundJob`].
#[derive(Debug)]
pub struct JobResult(pub(super) JobOutcome);

pub(super) enum JobOutcome {
    Spare(Result<(), WalError>),
    SnapshotWritten(Result<EntryId, WalError>),
    /// Old snapshots or memory were released.
    Done,
    /// The received snapshot is valid and has its final name, or an error.
    Checked(EntryId, Result<Box<CheckedSnapshot>, WalError>),
}

/// Received snapshot that is complete and durable. It counts only when the log has marked it.
pub(super) struct CheckedSnapshot {
    pub(super) header: SnapshotHeader,
    pub(super) meta: SnapshotMeta,
    pub(super) loaded: LoadedSnapshot,
}

impl BackgroundJob {
    /// Returns a short description of the job.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self.0 {
            JobKind::Spare(_) => "prepare a segment",
            JobKind::WriteSnapshot(_) => "save a snapshot",
            JobKind::RemoveOld { .. } => "remove old snapshots",
            JobKind::Check { .. } => "check a snapshot",
            JobKind::Drop(_) => "drop a snapshot",
        }
    }

    /// Runs the job. The result is for [`Input::Done`](super::Input::Done).
    #[must_use]
    pub fn run(self) -> JobResult {
        JobResult(match self.0 {
            JobKind::Spare(job) => JobOutcome::Spare(job.run()),
            JobKind::WriteSnapshot(job) => JobOutcome::SnapshotWritten(job.run()),
            JobKind::RemoveOld { disk, before, kept } => {
                // Files that remain are removed at the next snapshot, or when the disk is opened again.
                let snapshots = wal::snapshots(&disk).unwrap_or_default().into_iter();
                for old in snapshots.filter(|index| *index < before && !kept.contains(index)) {
                    let _ = wal::remove_snapshot(&disk, old);
                }
                JobOutcome::Done
            }
            JobKind::Check { disk, received, snapshot, cluster } => {
                let checked = check(received, snapshot, cluster).and_then(|content| {
                    wal::install_snapshot(&disk, snapshot.index)?;
                    Ok(Box::new(content))
                });
                JobOutcome::Checked(snapshot, checked)
            }
            JobKind::Drop(snapshot) => {
                drop(snapshot);
                JobOutcome::Done
            }
        })
    }
}

/// Checks that the received snapshot is complete, covers `snapshot`, and belongs to this cluster. Returns its
/// content.
fn check(
    received: SnapshotReceiver,
    snapshot: EntryId,
    cluster: ClusterId,
) -> Result<CheckedSnapshot, WalError> {
    let reader = received.finish()?;
    let (header, meta, loaded) = snapshot_content::open(reader)?;
    let is_it = header.kind == SnapshotKind::Snapshot && header.last == snapshot;
    if !is_it || header.identity.cluster != cluster {
        return Err(WalError::io(
            "read",
            "snapshot".into(),
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the received snapshot is not the one that was offered",
            ),
        ));
    }
    Ok(CheckedSnapshot { header, meta, loaded })
}

impl std::fmt::Debug for JobOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Spare(result) => f.debug_tuple("Spare").field(result).finish(),
            Self::SnapshotWritten(result) => f.debug_tuple("SnapshotWritten").field(result).finish(),
            Self::Done => f.write_str("Done"),
            Self::Checked(snapshot, result) => {
                f.debug_tuple("Checked").field(snapshot).field(&result.as_ref().err()).finish()
            }
        }
    }
}
