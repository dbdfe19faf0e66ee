//! One watch of a stream: its options, and the responses for its events.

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
    /// Marks this watch as ready.
    pub(super) waker: Waker,
    pub(super) admitted: Admitted,
    /// First revision that the watch wants.
    pub(super) start: Revision,
    /// Size of the bounds of its range.
    pub(super) key_bytes: usize,
    pub(super) options: Options,
    /// Whether it has had events since the last interval of notifications ended.
    pub(super) had_events: bool,
}

/// Flags of a [`WatchCreateRequest`].
pub(super) struct Options {
    puts: bool,
    deletions: bool,
    prev_kv: bool,
    fragment: bool,
    pub(super) progress_notify: bool,
}

impl Options {
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        let &WatchCreateRequest { prev_kv, fragment, progress_notify, ref filters, .. } = request;
        let [puts, deletions] =
            [FilterType::NoPut, FilterType::NoDelete].map(|filter| !filters.contains(&filter));
        Self { puts, deletions, prev_kv, fragment, progress_notify }
    }
}

impl Watcher {
    /// Reads one batch of revisions up to `until`, and adds a response if it has events. A revision that exceeds the
    /// size of a batch is split if the client has allowed that.
    pub(super) fn read(
        &mut self,
        until: Revision,
        responses: &mut Vec<WatchResponse>,
    ) -> Result<(), HistoryError> {
        let events = self.cursor.read(until, &self.waker)?;
        let Options { puts, deletions, fragment, .. } = self.options;
        let (mut next, mut bytes) = (response(self.id, self.cursor.position()), 0);
        for (revision, event) in
            events.iter().filter(|(_, event)| if event.file.is_some() { puts } else { deletions })
        {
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
        // A compaction ends the access to the values before it.
        let shows_previous = self.options.prev_kv && revision > self.admitted.compacted;
        let prev_kv = event.previous.as_ref().filter(|_| shows_previous).map(key_value);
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

/// Returns a response without events or flags, which tells that the watch has reached `revision`.
pub(super) fn response(watch_id: i64, revision: Revision) -> WatchResponse {
    let header = ResponseHeader { revision, ..ResponseHeader::default() };
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}
