//! Atomically replaces a log by a new one with a different cluster id or member id, in the same directory.
//! [`ClusterRecovery`](crate::ClusterRecovery) needs this, and so does a removed member that joins again.
//!
//! ```text
//!   old log                          new log
//!   0…03.wal   0…04.wal              0…05.wal
//!   │ sealed │ │ active ┊ free │     │ header with the new ids │ opening record that starts a log │
//! ```
//! The first segment of the new log is complete and durable before it gets a segment's name. So one rename
//! replaces the log: after a crash, either the old log or the new one is valid. The next start removes old
//! segments that are left over.

use std::collections::VecDeque;

use super::error::WalError;
use super::log::{Wal, WalConfig, WalParts};
use super::opening::OpeningRecord;
use super::recovery::Recovery;
use super::scan::ScannedLog;
use super::segment::{Identity, name_of};
use super::segment_allocator::SegmentAllocator;
use super::state::LogState;
use crate::base::model::entry::{EntryId, HardState};

impl Identity {
    /// Whether a log with this identity may replace a log with the identity `before`. That is allowed for the
    /// same member in a different cluster, and for a member with a higher id in the same cluster.
    pub(super) fn may_replace(self, before: Self) -> bool {
        if self.cluster == before.cluster {
            self.member > before.member
        } else {
            self.member == before.member
        }
    }
}

impl Recovery {
    /// Replaces this log by an empty log with the given `identity` and `hard_state`. The new log continues
    /// after `snapshot`, the last entry of a snapshot that must already be durable. Its first segment is as large
    /// as the old log's last segment.
    ///
    /// If this is interrupted at any point, either the old log or the new one is complete.
    ///
    /// Fails with [`WalError::NoLog`] if there is no log to replace, and on disk errors.
    ///
    /// # Panics
    ///
    /// If the cluster id stays the same and the member id does not increase. If the cluster id changes, and
    /// either the member id changes too or `snapshot` is not beyond the last entry of the old log.
    pub fn replace_log(
        self,
        config: WalConfig,
        identity: Identity,
        hard_state: HardState,
        snapshot: EntryId,
    ) -> Result<Wal, WalError> {
        let Some(found) = &self.found else {
            return Err(WalError::NoLog { path: self.files.path("") });
        };
        let before = found.active.identity;
        assert!(identity.may_replace(before), "the log belongs to another member of another cluster");
        // Dropping entries is safe only if the member stays in its cluster, where the other members store
        // them.
        assert!(identity.cluster == before.cluster || snapshot > found.state.last(), "entries would be lost");

        // Remove the old log's spares, because the new log needs the next sequence number.
        self.files.sync_directory()?;
        self.remove_later(found)?;

        // Create the first segment of the new log. As soon as it gets its name, the old log is replaced.
        let allocator = SegmentAllocator::new(self.files.clone(), identity, config);
        let mark = if snapshot == EntryId::default() { None } else { Some(snapshot) };
        let state = LogState::after(snapshot, Some(hard_state), mark);
        let sequence = found.end.sequence + 1;
        let (active, end) =
            allocator.create_first(sequence, found.active.bytes, &OpeningRecord::new(0, &state))?;

        // Remove the old segments, oldest first, so that a crash leaves no gap in the sequence numbers.
        self.remove_replaced()?;
        let sealed = found.sealed.iter().map(|(sealed, _)| sealed.sequence);
        for old in sealed.chain([found.end.sequence]) {
            self.files.remove(&name_of(old))?;
        }

        let mut wal = Wal::new(WalParts {
            allocator,
            state,
            sealed: VecDeque::new(),
            active,
            end,
            spares: VecDeque::new(),
            has_end_marker: false,
            pending_repairs: Vec::new(),
        });
        wal.add_end_marker()?;
        Ok(wal)
    }

    /// Removes all segments after the active one, newest first, so that a crash leaves no gap in the sequence
    /// numbers.
    fn remove_later(&self, found: &ScannedLog) -> Result<(), WalError> {
        let later = found.spares.iter().chain(&found.unusable).map(|header| header.sequence);
        for sequence in later.chain(self.segments.truncated.iter().copied()).rev() {
            self.files.remove(&name_of(sequence))?;
        }
        Ok(())
    }

    /// Removes what is left of a log that this one replaced, oldest segment first.
    pub(super) fn remove_replaced(&self) -> Result<(), WalError> {
        for header in &self.segments.replaced {
            self.files.remove(&name_of(header.sequence))?;
        }
        Ok(())
    }
}
