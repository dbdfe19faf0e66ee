//! Replaces a log by a new one with another identity, in the same directory.
//! [`ClusterRecovery`](crate::ClusterRecovery) uses this, and so does a removed member that joins anew.
//!
//! ```text
//!   0…03.wal   0…04.wal                        0…05.wal
//!   │ sealed │ │ active ┊ …      the other's   │ header │ opening record: begins a log │      of the new identity
//! ```
//! The first segment of the new log is complete and durable before it gets a segment's name. So one rename
//! replaces the log: after a crash, either the old log or the new one is valid. The next start removes old
//! segments that are left over.

use std::collections::VecDeque;

use super::error::WalError;
use super::log::{Parts, Wal, WalConfig};
use super::opening::Opening;
use super::recovery::Recovery;
use super::scan::Found;
use super::segment::{Identity, name_of};
use super::segment_pool::SegmentAllocator;
use super::state::LogState;
use crate::base::model::entry::{EntryId, HardState};

impl Identity {
    /// Whether this is the same member in another cluster, or a later member of the same cluster.
    pub(super) fn may_replace(self, before: Self) -> bool {
        if self.cluster == before.cluster {
            self.member > before.member
        } else {
            self.member == before.member
        }
    }
}

impl Recovery {
    /// Replaces this log by a log of `identity` with this hard state. The new log follows `snapshot`, which
    /// must be durable. Its segments have the size of the old log's last segment.
    ///
    /// If this is interrupted at any point, either the old log or the new one is complete.
    ///
    /// Returns [`WalError::NoLog`] if there is no log to replace, and errors of the disk.
    ///
    /// # Panics
    ///
    /// If `identity` is another member of another cluster, or an earlier one of the same. If it is of another cluster,
    /// and the snapshot does not cover the log.
    pub fn replace_log(
        self,
        salt_seed: u64,
        identity: Identity,
        hard_state: HardState,
        snapshot: EntryId,
    ) -> Result<Wal, WalError> {
        let Some(found) = &self.found else {
            return Err(WalError::NoLog { path: self.files.path("") });
        };
        let before = found.active.identity;
        assert!(identity.may_replace(before), "the log belongs to another member of another cluster");
        // Within a cluster, the other members have the entries that are lost here.
        assert!(identity.cluster == before.cluster || snapshot > found.state.last(), "entries would be lost");
        self.files.sync_directory()?;
        self.remove_later(found)?;
        let config = WalConfig { segment_bytes: found.active.bytes, salt_seed };
        let allocator = SegmentAllocator::new(self.files.clone(), identity, config);
        let mark = Some(snapshot).filter(|snapshot| *snapshot != EntryId::default());
        let state = LogState::after(snapshot, Some(hard_state), mark);
        let sequence = found.end.sequence + 1;
        let (active, end) = allocator.create_first(sequence, &Opening::new(0, &state))?;
        self.remove_replaced()?;
        let sealed = found.sealed.iter().map(|(sealed, _)| sealed.sequence);
        for old in sealed.chain([found.end.sequence]) {
            self.files.remove(&name_of(old))?;
        }
        let (sealed, spares) = (VecDeque::new(), VecDeque::new());
        let mut wal = Wal::new(Parts {
            allocator,
            state,
            sealed,
            active,
            end,
            spares,
            has_end_marker: false,
            unrepaired: Vec::new(),
        });
        wal.add_end_marker()?;
        Ok(wal)
    }

    /// Removes all segments after the active one. It starts with the last one, so that no gap appears.
    fn remove_later(&self, found: &Found) -> Result<(), WalError> {
        let later = found.spares.iter().chain(&found.unfit).map(|header| header.sequence);
        let mut later = later.chain(self.segments.truncated.iter().copied()).rev();
        later.try_for_each(|sequence| self.files.remove(&name_of(sequence)))
    }

    /// Removes what is left of a log that this one replaced, oldest segment first.
    pub(super) fn remove_replaced(&self) -> Result<(), WalError> {
        let mut replaced = self.segments.replaced.iter().map(|header| name_of(header.sequence));
        replaced.try_for_each(|name| self.files.remove(&name))
    }
}
