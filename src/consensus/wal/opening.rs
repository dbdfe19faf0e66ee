//! The opening record, which is the first record of every segment and summarizes the log up to that point.

use serde::{Deserialize, Serialize};

use super::record;
use super::state::LogState;
use crate::base::model::entry::{EntryId, HardState};
use crate::base::model::ids::LogIndex;

/// Maximum size of an opening record in bytes.
pub(super) const OPENING_BYTES_MAX: usize = record::size_of(72);

/// Content of the first record of a segment. It summarizes the state of the log up to this segment, so that
/// earlier segments can be removed without losing that state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpeningRecord {
    /// Offset at which the records of the previous segment end, or 0 in the first segment of a log.
    pub(super) previous_end: u32,
    /// Last entry before this segment.
    pub(super) last: EntryId,
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<EntryId>,
    pub(super) committed: LogIndex,
}

impl OpeningRecord {
    pub(super) fn new(previous_end: u32, state: &LogState) -> Self {
        let LogState { hard_state, snapshot, committed, .. } = *state;
        Self { previous_end, last: state.last(), hard_state, snapshot, committed }
    }

    /// Whether the log was created with this segment. The directory may still contain segments with lower
    /// numbers, left over from another log that this log replaced.
    pub(super) fn starts_log(&self) -> bool {
        self.previous_end == 0
    }

    /// Returns the state from which recovery starts if this segment is the oldest one on disk.
    pub(super) fn state(&self) -> LogState {
        let mut state = LogState::after(self.last, self.hard_state, self.snapshot);
        state.committed = self.committed;
        state
    }
}
