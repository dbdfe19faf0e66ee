//! Space in the log of this member: how long the log may become, and whether it takes a record now.

use super::Replica;
use crate::consensus::wal::{Reserve, Wal, WalError};

/// Maximum size of the log, as a multiple of the size at which a snapshot is taken.
pub const LOG_SIZES_MAX: u64 = 4;

/// Size, as such a multiple, from which the log is dropped even if a member that is receiving a snapshot will
/// need it.
const LOG_SIZES_KEPT: u64 = 3;

/// Fraction of a segment that a full log keeps for votes and terms: one part in so many.
const VOTE_RESERVE_DIVISOR: u32 = 16;

/// Whether the log has space.
pub(super) enum Availability {
    Ready,
    /// Space is being freed.
    NotYet,
    /// There is no space, for this reason.
    None(String),
}

impl Replica {
    pub(super) fn space(&mut self, bytes: usize, reserve: Reserve) -> Availability {
        if reserve == Reserve::Ordinary && self.is_log_full() {
            let bytes = self.log_bytes();
            return self.snapshots.last_error().map_or(Availability::NotYet, |why| {
                Availability::None(format!("the log has {bytes} bytes and cannot shrink: {why}"))
            });
        }
        let Some(wal) = &mut self.wal else { return Availability::Ready };
        let has_space = match self.config.is_standalone {
            true => wal.ensure_space(bytes, reserve).map(|()| true),
            false => wal.try_ensure_space(bytes, reserve),
        };
        match has_space {
            Ok(true) => Availability::Ready,
            Ok(false) => Availability::NotYet,
            // A sync has failed. The append reports it.
            Err(WalError::Poisoned) => Availability::Ready,
            Err(error) => Availability::None(error.to_string()),
        }
    }

    /// Whether there is space for entries from a leader. They may use the reserve, because they may free
    /// space. A log that is too long has no such reserve, because only a snapshot makes it shorter.
    pub(super) fn has_space_to_follow(&mut self, bytes: usize) -> bool {
        !self.is_log_full() && self.has_space_to_free(bytes)
    }

    /// Whether there is space for commands that free some. Some space is left for votes and terms, without
    /// which a member fails.
    pub(super) fn has_space_to_free(&mut self, bytes: usize) -> bool {
        let reserve = self.config.wal.segment_bytes / VOTE_RESERVE_DIVISOR;
        let bytes = (bytes + reserve as usize).min(self.record_bytes_max()).max(bytes);
        matches!(self.space(bytes, Reserve::Freeing), Availability::Ready)
    }

    /// Maximum size of a log record.
    pub(super) fn record_bytes_max(&self) -> usize {
        self.wal.as_ref().map_or(usize::MAX, Wal::payload_bytes_max)
    }

    /// Returns the size of the full segments.
    pub(super) fn sealed_bytes(&self) -> u64 {
        self.wal.as_ref().map_or(0, Wal::sealed_bytes)
    }

    /// Whether the log has its maximum size, and a snapshot would make it shorter.
    pub(super) fn is_log_full(&self) -> bool {
        self.is_log_beyond(LOG_SIZES_MAX)
            && self.replicated.applied.index > self.snapshots.last_snapshot().index
    }

    /// Whether the log is too long to keep entries for a member that is receiving a snapshot. That member
    /// will need another one.
    pub(super) fn is_log_too_long_to_keep(&self) -> bool {
        self.is_log_beyond(LOG_SIZES_KEPT)
    }

    /// Whether the full segments are larger than `sizes` times the size at which a snapshot is taken, plus
    /// the allowed growth.
    pub(super) fn is_log_beyond(&self, sizes: u64) -> bool {
        self.is_beyond(self.sealed_bytes(), sizes)
    }

    /// Whether the entries after the newest snapshot fill so many segments that the next one is due. Segments
    /// before it may stay for members that are behind, and another snapshot would not free them.
    pub(super) fn is_snapshot_due(&self) -> bool {
        let last_snapshot = self.snapshots.last_snapshot().index;
        self.is_beyond(self.wal.as_ref().map_or(0, |wal| wal.sealed_bytes_after(last_snapshot)), 1)
    }

    fn is_beyond(&self, bytes: u64, sizes: u64) -> bool {
        let limit = sizes.saturating_mul(self.config.log_bytes);
        bytes >= limit && bytes >= limit.saturating_add(self.log_growth())
    }

    /// Returns by how many bytes the log may grow because of the size of the tree.
    pub(super) fn log_growth(&self) -> u64 {
        if self.config.log_grows { self.state.tree_bytes() as u64 } else { 0 }
    }
}
