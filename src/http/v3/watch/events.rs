//! The responses of a watch stream before they are encoded. They refer to the events in the history instead
//! of copying them, so a response costs its watcher little memory, however many events it contains.

use std::ops::Range;

use crate::base::node::Node;
use crate::http::v3::kv::key_value;
use crate::http::v3::wire::messages::{Event, EventType, KeyValue, ResponseHeader, WatchResponse};
use crate::state::replica::{BatchId, EventBatch, KeyEvent};
use crate::state::tree::v3::Revision;

/// A response that is waiting to be sent.
pub(super) struct QueuedResponse {
    /// All fields except for the events.
    pub(super) fields: WatchResponse,
    pub(super) events: Option<ResponseEvents>,
}

impl QueuedResponse {
    /// Builds the complete message, which copies the keys and the small values.
    pub(super) fn into_message(self) -> WatchResponse {
        let Some(events) = self.events else { return self.fields };
        let events = events.messages().collect();
        WatchResponse { events, ..self.fields }
    }
}

impl From<WatchResponse> for QueuedResponse {
    fn from(fields: WatchResponse) -> Self {
        Self { fields, events: None }
    }
}

/// Builds a response without events or flags. Sent as it is, it tells the client that the watch has reached
/// `revision`.
pub(super) fn response(watch_id: i64, revision: Revision) -> WatchResponse {
    let header = ResponseHeader { revision, ..ResponseHeader::default() };
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

/// The options of a watch that determine which events it receives, and what they contain.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct EventFilter {
    pub(super) puts: bool,
    pub(super) deletions: bool,
    /// The first revision whose events include the previous value, or `None` if none do.
    pub(super) previous_from: Option<Revision>,
}

impl EventFilter {
    pub(super) fn accepts(self, event: &KeyEvent) -> bool {
        if event.file.is_some() { self.puts } else { self.deletions }
    }

    fn previous(self, revision: Revision, event: &KeyEvent) -> Option<&Node> {
        if revision >= self.previous_from? { event.previous.as_ref() } else { None }
    }
}

/// The events of one response. There is at least one.
#[derive(Clone)]
pub(super) struct ResponseEvents {
    pub(super) batch: EventBatch,
    pub(super) filter: EventFilter,
    /// The part of the batch that the response contains. This is all of it, unless it is sent in fragments.
    pub(super) positions: Range<usize>,
    /// The approximate size of the events. Counting stops once it exceeds the maximum size of a batch.
    pub(super) bytes: usize,
}

/// Identifies a list of events: responses with equal ids contain equal events.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct ResponseEventsId(BatchId, EventFilter, Range<usize>);

impl ResponseEvents {
    pub(super) fn id(&self) -> ResponseEventsId {
        ResponseEventsId(self.batch.id(), self.filter, self.positions.clone())
    }

    /// Converts the events to messages, one at a time.
    pub(super) fn messages(&self) -> impl Iterator<Item = Event> + Send {
        let events = self.batch.events_at(self.positions.clone());
        let accepted = events.filter(|(_, _, event)| self.filter.accepts(event));
        accepted.map(|(revision, _, event)| self.message(revision, event))
    }

    fn message(&self, revision: Revision, event: &KeyEvent) -> Event {
        let prev_kv = self.filter.previous(revision, event).map(key_value);
        match &event.file {
            Some(file) => Event { kind: EventType::Put, kv: key_value(file), prev_kv },
            None => {
                let key = event.key().into_owned().into();
                let kv = KeyValue { key, mod_revision: revision, ..KeyValue::default() };
                Event { kind: EventType::Delete, kv, prev_kv }
            }
        }
    }
}
