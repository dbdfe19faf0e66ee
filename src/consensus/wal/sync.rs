//! Fsyncs the log, and tracks up to which position it is durable.

use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{Files, SyncRegion};
use super::error::WalError;
use super::segment::{Position, name_of};

/// Position up to which the log is durable. Shared by the log and its [`Syncer`]s.
#[derive(Debug)]
pub(super) struct DurablePosition(Mutex<SyncProgress>);

#[derive(Debug)]
struct SyncProgress {
    upto: Position,
    /// True once an fsync has failed. No later fsync can be trusted, because the operating system may drop
    /// the data that it could not write, and then report success for the next fsync.
    poisoned: bool,
}

impl DurablePosition {
    pub(super) fn new(upto: Position) -> Self {
        Self(Mutex::new(SyncProgress { upto, poisoned: false }))
    }

    /// Returns the position up to which the log is durable, or [`WalError::Poisoned`] if an fsync has failed.
    pub(super) fn watermark(&self) -> Result<Position, WalError> {
        let progress = self.0.lock();
        if progress.poisoned { Err(WalError::Poisoned) } else { Ok(progress.upto) }
    }

    fn advance(&self, upto: Position) -> Result<(), WalError> {
        let mut progress = self.0.lock();
        if progress.poisoned {
            return Err(WalError::Poisoned);
        }
        progress.upto = progress.upto.max(upto);
        Ok(())
    }

    fn poison(&self) {
        self.0.lock().poisoned = true;
    }
}

/// A handle for fsyncing a segment that may contain records that are not durable yet.
#[derive(Clone)]
pub(super) struct UnsyncedSegment {
    pub(super) sequence: u64,
    pub(super) region: Arc<dyn SyncRegion>,
}

/// A pending fsync of the log that can run on any thread. It makes all records durable that were appended
/// before the `Syncer` was created.
pub struct Syncer {
    pub(super) files: Files,
    /// Segments to fsync, in the order of the log.
    pub(super) segments: Vec<UnsyncedSegment>,
    /// End of the log when this value was created.
    pub(super) upto: Position,
    pub(super) durable: Arc<DurablePosition>,
}

impl Syncer {
    /// Fsyncs `region`, the file `name` on which the new records depend. A failure poisons the log, too.
    pub(crate) fn sync_first(&self, name: &str, region: &dyn SyncRegion) -> Result<(), WalError> {
        region.sync().map_err(|source| {
            self.durable.poison();
            WalError::Io { action: "sync", path: self.files.path(name), source }
        })
    }

    /// Fsyncs the segments, and then advances the position up to which the log is known to be durable.
    ///
    /// A disk error poisons the log: all later appends and fsyncs fail with [`WalError::Poisoned`].
    pub fn run(self) -> Result<(), WalError> {
        // Fail at once if an earlier fsync has poisoned the log.
        self.durable.watermark()?;
        sync_all(&self.files, self.segments.iter(), self.upto, &self.durable)
    }
}

/// Fsyncs `segments`, and records in `durable` that the log is durable up to `upto`. The caller must pass
/// every segment that contains unsynced data before `upto`.
pub(super) fn sync_all<'a>(
    files: &Files,
    segments: impl Iterator<Item = &'a UnsyncedSegment>,
    upto: Position,
    durable: &DurablePosition,
) -> Result<(), WalError> {
    for segment in segments {
        if let Err(source) = segment.region.sync() {
            durable.poison();
            let path = files.path(&name_of(segment.sequence));
            return Err(WalError::Io { action: "sync", path, source });
        }
    }
    durable.advance(upto)
}
