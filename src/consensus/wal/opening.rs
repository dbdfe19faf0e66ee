//! Opening record of a segment: the state of the log before it.

use serde::{Deserialize, Serialize};

use super::record;
use super::state::LogState;
use crate::base::model::entry::{EntryId, HardState};
use crate::base::model::ids::LogIndex;

/// Maximum size of an opening record in bytes.
pub(super) const OPENING_BYTES_MAX: usize = record::size_of(72);

/// Content of the opening record. It describes the log so far, so that earlier segments can be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Opening {
    /// End of the previous segment; 0 in the first segment of a log.
    pub(super) previous_end: u32,
    /// Last entry before this segment.
    pub(super) last: EntryId,
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<EntryId>,
    pub(super) committed: LogIndex,
}

impl Opening {
    pub(super) fn new(previous_end: u32, state: &LogState) -> Self {
        let LogState { hard_state, snapshot, committed, .. } = *state;
        Self { previous_end, last: state.last(), hard_state, snapshot, committed }
    }

    /// Whether this segment is the first of its log. It may still follow segments of another log, which this
    /// log replaced.
    pub(super) fn starts_log(&self) -> bool {
        self.previous_end == 0
    }

    /// Returns the state of a log that starts with this segment.
    pub(super) fn state(&self) -> LogState {
        let mut state = LogState::after(self.last, self.hard_state, self.snapshot);
        state.committed = self.committed;
        state
    }
}
