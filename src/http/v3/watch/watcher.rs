//! A single watch on a stream, which turns the events in its key range into responses.

use std::task::Waker;

use super::session::Admitted;
use crate::http::v3::kv::key_value;
use crate::http::v3::wire::messages::{
    Event, EventType, FilterType, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use crate::state::replica::{BATCH_BYTES_MAX, Cursor, HistoryError, KeyEvent};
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
        responses: &mut Vec<WatchResponse>,
    ) -> Result<(), HistoryError> {
        let events = self.cursor.read(until, &self.waker)?;
        let WatcherOptions { puts, deletions, fragment, .. } = self.options;

        let mut next = response(self.id, self.cursor.position());
        let mut bytes = 0;
        for (revision, event) in &events {
            let is_wanted = if event.file.is_some() { puts } else { deletions };
            if !is_wanted {
                continue;
            }
            if fragment && bytes > 0 && bytes + event.bytes() > BATCH_BYTES_MAX {
                let events = std::mem::take(&mut next.events);
                responses.push(WatchResponse { events, fragment: true, ..next.clone() });
                bytes = 0;
            }
            bytes += event.bytes();
            next.events.push(self.event(*revision, event));
        }

        if !next.events.is_empty() {
            self.had_events = true;
            responses.push(next);
        }
        Ok(())
    }

    fn event(&self, revision: Revision, event: &KeyEvent) -> Event {
        // Omit the previous value if it belongs to a revision that was compacted before the watch was
        // created.
        let shows_previous = self.options.prev_kv && revision > self.admitted.compacted;
        let prev_kv = if shows_previous { event.previous.as_ref().map(key_value) } else { None };
        match &event.file {
            Some(file) => Event { kind: EventType::Put, kv: key_value(file), prev_kv },
            None => {
                let kv = KeyValue {
                    key: event.key().into_owned().into(),
                    mod_revision: revision,
                    ..KeyValue::default()
                };
                Event { kind: EventType::Delete, kv, prev_kv }
            }
        }
    }
}

/// Builds a response without events or flags. Sent as it is, it tells the client that the watch has reached
/// `revision`.
pub(super) fn response(watch_id: i64, revision: Revision) -> WatchResponse {
    let header = ResponseHeader { revision, ..ResponseHeader::default() };
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}
