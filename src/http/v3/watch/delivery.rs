//! Encodes and sends the responses of watches, without letting memory grow with the number of watchers.
//!
//! ```text
//!   the events are …            they are encoded                 a slow client holds
//!   small                       by each stream                   the response
//!   large                       once, for all equal watches      a share of one reserved buffer
//!   too large for the buffers   by each stream, as it is read    one chunk
//! ```
//! No stream ever waits for memory or for another stream, so a slow client delays only itself. Its stream
//! also keeps one batch of events alive, even after the history has dropped that batch.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::events::{QueuedResponse, ResponseEvents, ResponseEventsId};
use crate::http::transport::memory::{GuardedBytes, MemoryBudget, SMALL_BYTES_MAX};
use crate::http::v3::wire::messages::WatchResponse;
use crate::http::v3::wire::{ChunkEncoder, Encoding, Envelope, Responses, Status};

/// The tag and the JSON name of the field `events` of a [`WatchResponse`].
const EVENTS_TAG: u32 = 11;
const EVENTS_NAME: &str = "events";

/// Maximum time for which a list that no stream uses is kept, in case further streams are about to send it.
const UNUSED_TIME_MAX: Duration = Duration::from_millis(250);

/// The large lists of events that the watch streams of a server are sending, or have just sent.
#[derive(Clone, Default)]
pub(crate) struct SharedEvents(Arc<Mutex<HashMap<(ResponseEventsId, Envelope), SharedEntry>>>);

/// Filled on behalf of the first stream that needs it. Each stream holds a clone while it sends the events.
type SharedEntry = Arc<OnceCell<EncodedEvents>>;

#[derive(Clone)]
struct EncodedEvents {
    /// The size of the list, without any envelope.
    length: usize,
    /// The list within the shared envelope, or `None` if no memory could be reserved for it.
    buffer: Option<Bytes>,
}

impl SharedEvents {
    /// Sends `response` to the client of `responses`.
    pub(super) async fn send(
        &self,
        responses: &Responses<WatchResponse>,
        response: QueuedResponse,
    ) -> Result<(), Status> {
        match response {
            QueuedResponse { fields, events: Some(events) } if events.bytes > SMALL_BYTES_MAX => {
                // Box this future, so that it does not enlarge the future of every idle stream.
                Box::pin(self.send_large(responses, fields, events)).await?;
            }
            small => responses.send(&small.into_message()).await,
        }
        Ok(())
    }

    async fn send_large(
        &self,
        responses: &Responses<WatchResponse>,
        fields: WatchResponse,
        events: ResponseEvents,
    ) -> Result<(), Status> {
        // A JSON message should be a single HTTP chunk, so its envelope has to be in the shared buffer. With
        // gRPC only the list is shared, which also works for watches with different ids.
        let encoding = responses.encoding();
        let shared_envelope = match encoding {
            Encoding::Json => Envelope::of_json_list(&fields, EVENTS_NAME),
            Encoding::Grpc => Envelope::default(),
        };

        responses.wait_for_space().await;
        let entry = self.entry(events.id(), shared_envelope.clone());
        let EncodedEvents { length, buffer } = if let Some(encoded) = entry.get() {
            encoded.clone()
        } else {
            let work = encode(events.clone(), encoding, shared_envelope.clone(), responses.memory().clone());
            fill_entry(Arc::clone(&entry), work).await?
        };

        let envelope = match encoding {
            Encoding::Grpc => Envelope::of_grpc_list(&fields, length),
            Encoding::Json if buffer.is_some() => Envelope::default(),
            Encoding::Json => shared_envelope,
        };
        if let Some(data) = buffer {
            responses
                .send_buffer(&envelope.head, Bytes::from_owner(GuardedBytes { data, _guard: entry }))
                .await;
        } else {
            responses.send_chunks(envelope, encoder(&events, encoding)).await;
        }
        Ok(())
    }

    /// Returns the entry for a list of events. Before a new entry is created, the entries that no stream uses
    /// any longer are removed, which releases their memory.
    fn entry(&self, events: ResponseEventsId, envelope: Envelope) -> SharedEntry {
        let key = (events, envelope);
        let mut entries = self.0.lock();
        if let Some(entry) = entries.get(&key) {
            return Arc::clone(entry);
        }

        if entries.is_empty() {
            tokio::spawn(self.clone().sweep_until_empty());
        }
        entries.retain(|_, entry| is_in_use(entry));
        Arc::clone(entries.entry(key).or_default())
    }

    /// Periodically removes the unused entries. Otherwise the last entries would keep their reservations
    /// until the next large event.
    async fn sweep_until_empty(self) {
        loop {
            tokio::time::sleep(UNUSED_TIME_MAX).await;
            let mut entries = self.0.lock();
            entries.retain(|_, entry| is_in_use(entry));
            if entries.is_empty() {
                return;
            }
        }
    }
}

/// Whether anything other than [`SharedEvents`] itself refers to `entry`.
fn is_in_use(entry: &SharedEntry) -> bool {
    Arc::strong_count(entry) > 1
}

/// Returns the content of `entry`, which `work` produces unless another stream does so first.
///
/// The work runs in a task of its own. A stream is polled only while its client reads, so it could otherwise
/// stall the streams that wait for the same entry.
async fn fill_entry(
    entry: SharedEntry,
    work: impl Future<Output = EncodedEvents> + Send + 'static,
) -> Result<EncodedEvents, Status> {
    // Dropping the set aborts the task, so that clients that reconnect cannot pile up work. If another stream
    // is waiting for the entry, its task then takes over.
    let mut task = JoinSet::new();
    task.spawn(async move { entry.get_or_init(|| work).await.clone() });
    task.join_next().await.and_then(Result::ok).ok_or(Status::STOPPED)
}

/// Measures `events`, and encodes them into one buffer if there is memory for it.
async fn encode(
    events: ResponseEvents,
    encoding: Encoding,
    envelope: Envelope,
    memory: MemoryBudget,
) -> EncodedEvents {
    let mut rest = encoder(&events, encoding);
    let mut first_chunk = Vec::new();
    rest.write_chunk(&mut first_chunk);
    let length = first_chunk.len() + rest.measure().await;

    let Ok(reservation) = memory.reserve_for_stream(envelope.bytes() + length) else {
        return EncodedEvents { length, buffer: None };
    };

    // Most lists fit into one chunk, and then need no second pass.
    let data = if length == first_chunk.len() {
        [envelope.head, first_chunk, envelope.tail].concat().into()
    } else {
        encoder(&events, encoding).join(&envelope, length).await
    };
    EncodedEvents { length, buffer: Some(Bytes::from_owner(GuardedBytes { data, _guard: reservation })) }
}

fn encoder(events: &ResponseEvents, encoding: Encoding) -> ChunkEncoder<'_> {
    ChunkEncoder::of_list(encoding, EVENTS_TAG, events.messages())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_encoding_ends_with_its_stream_and_another_stream_takes_over() {
        let entry = SharedEntry::default();
        let (begin, has_begun) = tokio::sync::oneshot::channel();
        let endless = async move {
            begin.send(()).unwrap();
            std::future::pending().await
        };
        tokio::select! {
            _ = fill_entry(Arc::clone(&entry), endless) => panic!("this work never completes"),
            result = has_begun => result.unwrap(),
        }

        let second = fill_entry(entry, async { EncodedEvents { length: 7, buffer: None } });
        let encoded = tokio::time::timeout(Duration::from_secs(60), second).await;
        assert_eq!(encoded.expect("the first task was aborted").unwrap().length, 7);
    }
}
