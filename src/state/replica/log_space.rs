//! Size limits of this member's log, and checks of whether a new record fits.

use super::Replica;
use crate::consensus::wal::{Wal, WalError, WriteClass};

/// Maximum size of the log, as a multiple of the size at which a snapshot is taken.
pub const LOG_SIZES_MAX: u64 = 4;

/// When the log reaches this multiple of the size at which a snapshot is taken, old entries are dropped even
/// if a member that is receiving a snapshot will need them.
const LOG_SIZES_KEPT: u64 = 3;

/// A full log keeps a sixteenth of its active segment free, so that it can still record Raft's votes and terms.
const VOTE_RESERVE_DIVISOR: u32 = 16;

/// Whether the log has space for a record.
pub(super) enum Availability {
    /// The record can be appended now.
    Ready,
    /// The record has to wait until a snapshot or a new segment provides space.
    NotYet,
    /// There is no space, and none is to be expected. The text explains why.
    Full(String),
}

impl Replica {
    /// Checks whether a record of `bytes` bytes fits into the log. `reserve` says whether it may use the
    /// space that is set aside for deletes.
    pub(super) fn space(&mut self, bytes: usize, reserve: WriteClass) -> Availability {
        if reserve == WriteClass::Ordinary && self.is_log_full() {
            let bytes = self.log_bytes();
            return match self.snapshots.last_error() {
                Some(why) => {
                    Availability::Full(format!("the log has {bytes} bytes and cannot shrink: {why}"))
                }
                None => Availability::NotYet,
            };
        }

        // A standalone store can wait for a new segment. In a cluster, waiting would delay heartbeats.
        let Some(wal) = &mut self.wal else { return Availability::Ready };
        let has_space = if self.config.is_standalone {
            wal.ensure_space(bytes, reserve).map(|()| true)
        } else {
            wal.try_ensure_space(bytes, reserve)
        };
        match has_space {
            Ok(true) => Availability::Ready,
            Ok(false) => Availability::NotYet,
            // An earlier sync has failed. Let the write through, so that its append reports that failure.
            Err(WalError::Poisoned) => Availability::Ready,
            Err(error) => Availability::Full(error.to_string()),
        }
    }

    /// Whether this follower can store `bytes` bytes of the leader's entries.
    ///
    /// They may use the disk space that is reserved for deletes, because they may contain deletes. But they
    /// may not exceed the log's maximum size, because only a snapshot makes the log shorter.
    pub(super) fn has_space_to_follow(&mut self, bytes: usize) -> bool {
        !self.is_log_full() && self.has_space_to_free(bytes)
    }

    /// Whether the log can store `bytes` bytes of commands that free space, such as deletes. Even these must
    /// leave room for Raft's votes and terms, because a member fails if it cannot record them.
    pub(super) fn has_space_to_free(&mut self, bytes: usize) -> bool {
        matches!(self.space(self.with_vote_reserve(bytes), WriteClass::Freeing), Availability::Ready)
    }

    pub(super) fn with_vote_reserve(&self, bytes: usize) -> usize {
        let reserve = self.wal.as_ref().map_or(0, Wal::active_bytes) / VOTE_RESERVE_DIVISOR;
        (bytes + reserve as usize).min(self.record_bytes_max()).max(bytes)
    }

    /// Maximum size of a log record.
    pub(super) fn record_bytes_max(&self) -> usize {
        self.wal.as_ref().map_or(usize::MAX, Wal::payload_bytes_max)
    }

    /// Returns the total size in bytes of the log segments that are full.
    pub(super) fn sealed_bytes(&self) -> u64 {
        self.wal.as_ref().map_or(0, Wal::sealed_bytes)
    }

    /// Whether the log has reached its maximum size, and a new snapshot would make it shorter.
    pub(super) fn is_log_full(&self) -> bool {
        self.is_log_beyond(LOG_SIZES_MAX)
            && self.replicated.applied.index > self.snapshots.last_snapshot().index
    }

    /// Whether the log is so long that old entries must be dropped even if a member that is receiving a
    /// snapshot needs them. That member will then need a second snapshot.
    pub(super) fn is_log_too_long_to_keep(&self) -> bool {
        self.is_log_beyond(LOG_SIZES_KEPT)
    }

    /// Whether the full log segments take at least `sizes * config.log_bytes` bytes, plus
    /// [`Replica::log_growth`].
    pub(super) fn is_log_beyond(&self, sizes: u64) -> bool {
        self.is_beyond(self.sealed_bytes(), sizes)
    }

    /// Whether the log has grown enough since the newest snapshot to take another one. Older segments are not
    /// counted, because they are kept for lagging members and a new snapshot would not free them.
    pub(super) fn is_snapshot_due(&self) -> bool {
        self.is_log_beyond(1) && self.is_beyond(self.sealed_bytes_after_snapshot(), 1)
    }

    /// Returns the size of the sealed segments that a new snapshot would free.
    pub(super) fn sealed_bytes_after_snapshot(&self) -> u64 {
        let last_snapshot = self.snapshots.last_snapshot().index;
        self.wal.as_ref().map_or(0, |wal| wal.sealed_bytes_after(last_snapshot))
    }

    fn is_beyond(&self, bytes: u64, sizes: u64) -> bool {
        // Count whole segments. After the small ones of a new log, the last would otherwise overshoot the limit.
        let bytes = bytes.next_multiple_of(self.config.wal.segment_bytes.into());
        let limit = sizes.saturating_mul(self.config.log_bytes);
        bytes >= limit && bytes >= limit.saturating_add(self.log_growth())
    }

    /// Returns the number of bytes that are added to the log's size limits: the size of the tree if
    /// `config.log_grows` is set, and otherwise 0.
    pub(super) fn log_growth(&self) -> u64 {
        if self.config.log_grows { self.state.tree_bytes() as u64 } else { 0 }
    }
}
