//! Decides when a small standalone store takes a snapshot before its log is large.
//!
//! A start replays the log after the last snapshot. With the default limit of 64 MiB, that can take a second,
//! although a snapshot of a hundred keys loads in milliseconds.

use super::Replica;
use crate::base::model::ids::Index;

/// A store is small up to this much memory, including its histories. The limit bounds the time that closing takes.
const STATE_BYTES_MAX: u64 = 16 << 20;

/// Fewer entries and changes than this replay in a few milliseconds. A few large values thus cause no snapshot.
const REPLAY_STEPS_MIN: u64 = 2_000;

/// An open store takes no snapshot while its log still grows through the small first segments.
const LOG_BYTES_MIN: u64 = 4 << 20;

/// What a replica remembers between two decisions.
pub(super) struct EarlySnapshots {
    /// Index of the tree in the newest snapshot.
    snapshot_index: Index,
    /// Size of the sealed segments at the last decision.
    sealed_bytes: u64,
}

impl EarlySnapshots {
    /// Starts to count from a snapshot of the tree at `snapshot_index`.
    pub(super) fn after(snapshot_index: Index) -> Self {
        Self { snapshot_index, sealed_bytes: 0 }
    }
}

impl Replica {
    /// Whether a snapshot would be quick to write, and would noticeably shorten the next start.
    pub(crate) fn would_snapshot_speed_up_start(&self) -> bool {
        if !self.config.snapshots_early || !self.has_log() {
            return false;
        }
        if self.failure.is_some() || self.lacks_space() || self.is_waiting_for_term() {
            return false;
        }

        // One transaction can make many changes, and a refused write makes none.
        let entries = self.applied().index.get() - self.last_snapshot().index.get();
        let changes = self.state.tree().index().get() - self.early_snapshots.snapshot_index.get();
        entries.max(changes) >= REPLAY_STEPS_MIN
            && self.state.bytes() <= STATE_BYTES_MAX
            && !self.is_log_removed()
    }

    /// Whether an open store should take an early snapshot now. The snapshot must be smaller than the log that it
    /// replaces.
    pub(super) fn is_early_snapshot_due(&mut self) -> bool {
        // Measuring the state takes several locks, so decide once for each segment instead of each write.
        let sealed_bytes = self.sealed_bytes();
        if self.early_snapshots.sealed_bytes == sealed_bytes {
            return false;
        }
        self.early_snapshots.sealed_bytes = sealed_bytes;

        self.would_snapshot_speed_up_start()
            && self.sealed_bytes_after_snapshot() >= LOG_BYTES_MIN.max(self.state.bytes())
    }
}
