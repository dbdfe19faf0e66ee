//! A single watch on a stream, which reads the events in its key range.

use std::task::Waker;

use super::events::EventFilter;
use super::scan::{BatchScan, ScanProgress};
use super::session::WatchAdmission;
use crate::http::v3::wire::messages::{FilterType, WatchCreateRequest};
use crate::state::replica::{Cursor, HistoryError};
use crate::state::tree::v3::Revision;

pub(super) struct Watcher {
    pub(super) id: i64,
    pub(super) cursor: Cursor,
    /// Waking this tells the stream that this watch has events to read.
    pub(super) waker: Waker,
    pub(super) admission: WatchAdmission,
    /// First revision that the watch wants.
    pub(super) start: Revision,
    /// Combined size of the start key and the end key of the watched range.
    pub(super) key_bytes: usize,
    pub(super) options: WatcherOptions,
    /// Whether this watch has sent events since the timer for progress reports last fired.
    pub(super) had_events: bool,
}

/// Flags of a [`WatchCreateRequest`].
pub(super) struct WatcherOptions {
    puts: bool,
    deletions: bool,
    prev_kv: bool,
    fragment: bool,
    pub(super) progress_notify: bool,
}

impl WatcherOptions {
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        Self {
            puts: !request.filters.contains(&FilterType::NoPut),
            deletions: !request.filters.contains(&FilterType::NoDelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
        }
    }
}

impl Watcher {
    /// Reads one batch of events up to the revision `until`. Returns the scan that turns them into responses,
    /// or `None` if there are none.
    pub(super) fn read(&mut self, until: Revision) -> Result<Option<BatchScan>, HistoryError> {
        let batch = self.cursor.read(until, &self.waker)?;
        let Some(first_revision) = batch.first_revision() else { return Ok(None) };
        Ok(Some(BatchScan {
            watch_id: self.id,
            revision: self.cursor.position(),
            batch,
            filter: self.filter(first_revision),
            allows_fragments: self.options.fragment,
            progress: ScanProgress::default(),
        }))
    }

    /// Returns the filter for a batch that begins at `first_revision`.
    fn filter(&self, first_revision: Revision) -> EventFilter {
        // Omit a previous value if it belongs to a revision that was compacted before the watch was created.
        // Compactions before the batch are ignored, so that watches of different ages can share its encoding.
        let previous_from = first_revision.max(self.admission.compacted + 1);
        let WatcherOptions { puts, deletions, prev_kv, .. } = self.options;
        EventFilter { puts, deletions, previous_from: prev_kv.then_some(previous_from) }
    }
}
