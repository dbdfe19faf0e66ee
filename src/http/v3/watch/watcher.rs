//! A single watch on a stream, which turns the events in its key range into responses.

use std::task::Waker;

use super::events::{EventFilter, QueuedResponse, ResponseEvents};
use super::session::Admitted;
use crate::http::v3::wire::messages::{FilterType, ResponseHeader, WatchCreateRequest, WatchResponse};
use crate::state::replica::{BATCH_BYTES_MAX, Cursor, EventBatch, HistoryError};
use crate::state::tree::v3::Revision;

pub(super) struct Watcher {
    pub(super) id: i64,
    pub(super) cursor: Cursor,
    /// Waking this tells the stream that this watch has events to read.
    pub(super) waker: Waker,
    pub(super) admitted: Admitted,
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
    /// Reads one batch of events up to the revision `until`, and appends a response if any pass the watch's
    /// filters. If the client has set `fragment`, a revision that exceeds the batch size is split across
    /// several responses.
    pub(super) fn read(
        &mut self,
        until: Revision,
        responses: &mut Vec<QueuedResponse>,
    ) -> Result<(), HistoryError> {
        let batch = self.cursor.read(until, &self.waker)?;
        let Some(first_revision) = batch.first_revision() else { return Ok(()) };
        let filter = self.filter(first_revision);
        let fields = response(self.id, self.cursor.position());

        // A batch exceeds the batch size only if it is a single revision, so a fragment is always a range of
        // positions within that revision.
        let mut rest = EventBatch::ALL;
        let mut bytes = 0;
        for (_, position, event) in batch.events_at(EventBatch::ALL) {
            if !filter.accepts(event) {
                continue;
            }
            if self.options.fragment && bytes > 0 && bytes + event.bytes() > BATCH_BYTES_MAX {
                let events =
                    ResponseEvents { batch: batch.clone(), filter, positions: rest.start..position, bytes };
                let fields = WatchResponse { fragment: true, ..fields.clone() };
                responses.push(QueuedResponse { fields, events: Some(events) });
                rest.start = position;
                bytes = 0;
            }
            bytes += event.bytes();

            // Without fragments, it is enough to know that the response is large.
            if !self.options.fragment && bytes > BATCH_BYTES_MAX {
                break;
            }
        }

        if bytes > 0 {
            self.had_events = true;
            let events = ResponseEvents { batch, filter, positions: rest, bytes };
            responses.push(QueuedResponse { fields, events: Some(events) });
        }
        Ok(())
    }

    /// Returns the filter for a batch that begins at `first_revision`.
    fn filter(&self, first_revision: Revision) -> EventFilter {
        // Omit a previous value if it belongs to a revision that was compacted before the watch was created.
        // Compactions before the batch are ignored, so that watches of different ages can share its encoding.
        let previous_from = first_revision.max(self.admitted.compacted + 1);
        let WatcherOptions { puts, deletions, prev_kv, .. } = self.options;
        EventFilter { puts, deletions, previous_from: prev_kv.then_some(previous_from) }
    }
}

/// Builds a response without events or flags. Sent as it is, it tells the client that the watch has reached
/// `revision`.
pub(super) fn response(watch_id: i64, revision: Revision) -> WatchResponse {
    let header = ResponseHeader { revision, ..ResponseHeader::default() };
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}
