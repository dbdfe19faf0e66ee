//! Syncs the log, and tracks up to which position it is durable.

use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{Files, SyncRegion};
use super::error::WalError;
use super::segment::{Position, name_of};

/// Position up to which the log is durable. Shared by the log and its [`Syncer`]s.
#[derive(Debug)]
pub(super) struct Durable(Mutex<Progress>);

#[derive(Debug)]
struct Progress {
    upto: Position,
    /// A sync failed. The operating system may drop data that it could not write, and report success for the
    /// next sync. So no later sync can be trusted.
    poisoned: bool,
}

impl Durable {
    pub(super) fn new(upto: Position) -> Self {
        Self(Mutex::new(Progress { upto, poisoned: false }))
    }

    /// Returns the watermark: everything before it is durable.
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

/// Segment with data that is not synced.
#[derive(Clone)]
pub(super) struct Unsynced {
    pub(super) sequence: u64,
    pub(super) region: Arc<dyn SyncRegion>,
}

/// Makes everything durable that was appended before this value was created. It can run on any thread.
pub struct Syncer {
    pub(super) files: Files,
    /// Segments to sync, in the order of the log.
    pub(super) segments: Vec<Unsynced>,
    /// End of the log when this value was created.
    pub(super) upto: Position,
    pub(super) durable: Arc<Durable>,
}

impl Syncer {
    /// Syncs the segments and updates the log's watermark.
    ///
    /// Returns the errors of the disk, and [`WalError::Poisoned`] after an earlier failure. The log is
    /// poisoned then.
    pub fn run(self) -> Result<(), WalError> {
        self.durable.watermark()?;
        sync_all(&self.files, self.segments.iter(), self.upto, &self.durable)
    }
}

/// Syncs `segments`, which contain everything before `upto` that is not durable yet.
pub(super) fn sync_all<'a>(
    files: &Files,
    segments: impl Iterator<Item = &'a Unsynced>,
    upto: Position,
    durable: &Durable,
) -> Result<(), WalError> {
    for segment in segments {
        segment.region.sync().map_err(|source| {
            durable.poison();
            WalError::Io { action: "sync", path: files.path(&name_of(segment.sequence)), source }
        })?;
    }
    durable.advance(upto)
}
