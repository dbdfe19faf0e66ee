//! Divides a batch of events into the responses for one watch.
//!
//! A revision can contain millions of events. A watch that filters them out, or receives them in fragments,
//! has to examine each event. It does so in steps, because its thread also serves other connections.

use std::ops::Range;

use super::events::{EventFilter, QueuedResponse, ResponseEvents, response};
use crate::http::v3::wire::messages::WatchResponse;
use crate::state::replica::{BATCH_BYTES_MAX, EventBatch};
use crate::state::tree::v3::Revision;

/// Maximum number of events of one revision in a step. Unit tests have few keys, so they use tiny steps.
const STEP_EVENTS_MAX: usize = if cfg!(test) { 2 } else { 8_192 };

/// A batch that a watch has read, but has not yet turned into responses.
pub(super) struct BatchScan {
    pub(super) watch_id: i64,
    /// The revision for the headers of the responses.
    pub(super) revision: Revision,
    pub(super) batch: EventBatch,
    pub(super) filter: EventFilter,
    /// Whether a revision that exceeds the batch size is split across several responses.
    pub(super) allows_fragments: bool,
    pub(super) progress: ScanProgress,
}

/// How far a scan has come. The default is the beginning of the batch.
#[derive(Default)]
pub(super) struct ScanProgress {
    /// The position of the event at which the next step begins.
    next: usize,
    /// The position of the event at which the current response begins.
    start: usize,
    /// The size of the events in the current response so far.
    bytes: usize,
}

impl BatchScan {
    /// Examines the next events, and appends the responses that are complete. Returns the scan if it needs
    /// another step.
    pub(super) fn step(mut self, responses: &mut Vec<QueuedResponse>) -> Option<Self> {
        if !self.measure_events(responses) {
            return Some(self);
        }

        let ScanProgress { start, bytes, .. } = self.progress;
        if bytes > 0 {
            let positions = start..EventBatch::ALL.end;
            let events = ResponseEvents { batch: self.batch, filter: self.filter, positions, bytes };
            let fields = response(self.watch_id, self.revision);
            responses.push(QueuedResponse { fields, events: Some(events) });
        }
        None
    }

    /// Adds up the sizes of the next events, and appends each fragment that is full. Returns true once only
    /// the last response remains.
    fn measure_events(&mut self, responses: &mut Vec<QueuedResponse>) -> bool {
        // A batch exceeds the batch size only if it is a single revision, so steps and fragments are always
        // ranges of positions within that revision.
        let events = self.batch.events_at(self.progress.next..EventBatch::ALL.end);
        for (count, (_, position, event)) in events.enumerate() {
            if count == STEP_EVENTS_MAX && self.batch.is_single_revision() {
                self.progress.next = position;
                return false;
            }
            if !self.filter.accepts(event) {
                continue;
            }

            let ScanProgress { start, bytes, .. } = self.progress;
            if self.allows_fragments && bytes > 0 && bytes + event.bytes() > BATCH_BYTES_MAX {
                responses.push(self.fragment(start..position, bytes));
                self.progress.start = position;
                self.progress.bytes = 0;
            }
            self.progress.bytes += event.bytes();

            // Without fragments, it is enough to know that the response is large.
            if !self.allows_fragments && self.progress.bytes > BATCH_BYTES_MAX {
                break;
            }
        }
        true
    }

    fn fragment(&self, positions: Range<usize>, bytes: usize) -> QueuedResponse {
        let events = ResponseEvents { batch: self.batch.clone(), filter: self.filter, positions, bytes };
        let fields = WatchResponse { fragment: true, ..response(self.watch_id, self.revision) };
        QueuedResponse { fields, events: Some(events) }
    }
}
