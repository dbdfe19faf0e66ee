//! [`SharedWatch`]: the recent events of a watch at a member, and the response bodies of the clients that
//! share it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::DATE;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::decoder::{DecodeError, EventDecoder};
use super::memory::EventMemory;
use crate::http::transport::response::X_ETCD_INDEX;
use crate::http::transport::waiting::connection_aborted;

/// Maximum number of recent events that a shared watch buffers for clients that have yet to request them.
const EVENTS_MAX: usize = 1_000;

/// Maximum total size of the events that a shared watch buffers. A single event may exceed it.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// How long the watch at the member stays open without clients. It is not closed at once, because a
/// long-polling client is absent for a moment after each event.
const LINGER: Duration = Duration::from_secs(5);

/// Time for which an event is kept even under memory pressure, so that the waiting clients can read it.
pub(super) const EVENT_AGE_MIN: Duration = Duration::from_secs(1);

/// One watch that the proxy keeps open at a member on behalf of many clients, with a buffer of its recent
/// events.
pub(super) struct SharedWatch {
    /// The headers with which a member responded when the watch was last opened or reopened.
    head: Mutex<HeaderMap>,
    pub(super) events: Mutex<EventBuffer>,
    memory: Arc<EventMemory>,
}

/// The recent events of a shared watch, and the clients that are waiting for the next one.
pub(super) struct EventBuffer {
    /// The buffered events, oldest first.
    recent: VecDeque<BufferedEvent>,
    bytes: usize,
    /// Number of events that have been removed from the front of `recent`.
    dropped: usize,
    /// The lowest index at which a new client can start. Events before it were dropped or never received.
    complete_from: u64,
    /// The index up to which all events have been received. A broken watch resumes after it.
    pub(super) last_index: u64,
    /// The highest index that the store is known to have reached. It is lower than `last_index` while the
    /// watch waits for an index in the future.
    pub(super) store_index: u64,
    /// The wakers of the clients that are waiting for the next event, by client number.
    waiting: BTreeMap<u64, Waker>,
    /// The counter from which each new client gets its unique number.
    next_client: u64,
    /// When the proxy sent the latest request for which a member accepted this watch's credentials.
    pub(super) authorized: Instant,
    /// Whether a client has joined since the last call of [`SharedWatch::end_if_unused`].
    is_used: bool,
    pub(super) has_ended: bool,
}

struct BufferedEvent {
    index: u64,
    encoded: Bytes,
    arrived: Instant,
}

impl EventBuffer {
    /// Drops the oldest events while the buffer exceeds its limits. If memory is scarce, also drops all
    /// events older than [`EVENT_AGE_MIN`].
    fn trim(&mut self, memory: &EventMemory, now: Instant) {
        while let Some(oldest) = self.recent.front() {
            let is_full =
                self.recent.len() > EVENTS_MAX || (self.bytes > EVENT_BYTES_MAX && self.recent.len() > 1);
            let is_dispensable = memory.is_under_pressure() && now - oldest.arrived >= EVENT_AGE_MIN;
            if !is_full && !is_dispensable {
                return;
            }
            self.bytes -= oldest.encoded.len();
            self.dropped += 1;
            self.complete_from = oldest.index.saturating_add(1);
            self.recent.pop_front();
        }
    }
}

/// The reason why a shared watch has stopped receiving events from its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchStopReason {
    /// No client uses the watch any more.
    Unused,
    /// The member's response ended, failed, or contained something other than an event.
    Broken,
    /// The next event is too large. Retrying is pointless, because another member would send the same event.
    TooLarge,
    /// Other watches use all memory for events.
    NoSpace,
}

impl SharedWatch {
    /// Creates a watch whose events start at the index `since`. `head` contains the headers of the member's
    /// response, and `authorized` is the time at which the proxy sent the request that the member accepted.
    pub(super) fn new(head: HeaderMap, since: u64, authorized: Instant, memory: Arc<EventMemory>) -> Self {
        let index = head.get(X_ETCD_INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
        let events = EventBuffer {
            recent: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            complete_from: since,
            last_index: since.saturating_sub(1),
            store_index: index.unwrap_or_default(),
            waiting: BTreeMap::new(),
            next_client: 0,
            authorized,
            is_used: true,
            has_ended: false,
        };
        Self { head: Mutex::new(head), events: Mutex::new(events), memory }
    }

    /// Returns the headers for the response to a client.
    pub(super) fn head(&self) -> HeaderMap {
        let mut head = self.head.lock().clone();
        // Each response gets its own date.
        head.remove(DATE);
        head
    }

    pub(super) fn set_head(&self, head: HeaderMap) {
        *self.head.lock() = head;
    }

    /// Returns a response body with the events from the index `since` on. `None` if some of them may be
    /// missing, or if the watch has ended.
    pub(super) fn body(self: &Arc<Self>, since: u64, is_stream: bool) -> Option<WatchBody> {
        let mut events = self.events.lock();
        if events.has_ended || since < events.complete_from {
            return None;
        }

        events.is_used = true;
        events.next_client += 1;
        let number = events.next_client;
        let next = events.dropped + events.recent.partition_point(|event| event.index < since);
        let watch = Arc::clone(self);
        Some(WatchBody { watch, since, next, is_stream, is_finished: false, number })
    }

    /// Reads events from a member's response `body` into the buffer as they arrive. Returns the reason why it
    /// stopped.
    pub(super) async fn receive(self: &Arc<Self>, body: &mut Body) -> WatchStopReason {
        let mut decoder = EventDecoder::default();
        // Counts the bytes of a partly received event as used memory, for as long as it is held.
        let mut _pending = None;
        let mut overdraft = None;
        let mut check = tokio::time::interval(LINGER);
        loop {
            let frame = tokio::select! {
                frame = body.frame() => frame,
                _ = check.tick() => {
                    if self.end_if_unused() {
                        return WatchStopReason::Unused;
                    }
                    self.events.lock().trim(&self.memory, Instant::now());
                    continue;
                }
            };
            let Some(Ok(frame)) = frame else { return WatchStopReason::Broken };

            if !self.memory.admits(decoder.pending_bytes() + self.events.lock().bytes, &mut overdraft) {
                return WatchStopReason::NoSpace;
            }
            let on_event = |index, event| {
                self.add(index, event);
                overdraft = None;
            };
            match decoder.decode(&frame.into_data().unwrap_or_default(), on_event) {
                Ok(()) => _pending = Some(self.memory.charge(decoder.pending_bytes())),
                Err(DecodeError::NoEvent) => return WatchStopReason::Broken,
                Err(DecodeError::TooLarge) => return WatchStopReason::TooLarge,
            }
        }
    }

    /// Buffers an event, and wakes the waiting clients.
    fn add(&self, index: u64, event: Bytes) {
        let mut events = self.events.lock();
        events.last_index = index;
        events.store_index = events.store_index.max(index);
        events.bytes += event.len();
        let arrived = Instant::now();
        events.recent.push_back(BufferedEvent { index, encoded: self.memory.track(event), arrived });
        events.trim(&self.memory, arrived);

        let waiting = std::mem::take(&mut events.waiting);
        drop(events);
        waiting.into_values().for_each(Waker::wake);
    }

    /// Ends the watch if no client is using it, and none has joined since the last call. Returns whether the
    /// watch has ended.
    fn end_if_unused(self: &Arc<Self>) -> bool {
        let mut events = self.events.lock();
        // Each client's body holds a reference. If only one reference is left, it belongs to the task that
        // reads from the member.
        if !events.is_used && Arc::strong_count(self) == 1 {
            events.has_ended = true;
        }
        events.is_used = false;
        events.has_ended
    }

    pub(super) fn end(&self) {
        let mut events = self.events.lock();
        events.has_ended = true;
        let waiting = std::mem::take(&mut events.waiting);
        drop(events);
        waiting.into_values().for_each(Waker::wake);
    }
}

/// Response body of a client that shares a watch.
pub(super) struct WatchBody {
    watch: Arc<SharedWatch>,
    /// Index of the first change to send.
    since: u64,
    /// Position of the next event to send, counted over all events that the shared watch has received,
    /// including dropped ones.
    next: usize,
    /// Whether the client wants a stream of events. Otherwise the response ends after the first event.
    is_stream: bool,
    is_finished: bool,
    /// The key under which this client stores its waker in [`EventBuffer::waiting`].
    number: u64,
}

impl WatchBody {
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if self.is_finished {
            return Poll::Ready(None);
        }

        let mut events = self.watch.events.lock();
        loop {
            let Some(position) = self.next.checked_sub(events.dropped) else {
                // This client is so slow that its next event is gone.
                return Poll::Ready(Some(Err(connection_aborted())));
            };
            let Some(event) = events.recent.get(position) else { break };
            self.next += 1;
            if event.index >= self.since {
                self.is_finished = !self.is_stream;
                return Poll::Ready(Some(Ok(event.encoded.clone())));
            }
        }

        if events.has_ended {
            return Poll::Ready(Some(Err(connection_aborted())));
        }
        let replaced = events.waiting.insert(self.number, context.waker().clone());
        // Release the lock first, because dropping a waker may run code of its runtime.
        drop(events);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for WatchBody {
    fn drop(&mut self) {
        // Remove this client's waker now. It keeps the memory of its task alive, and the next event, which
        // would clear it, may be a long time away.
        let waker = self.watch.events.lock().waiting.remove(&self.number);
        drop(waker);
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.poll_event(context).map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.is_finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls a body once. Returns `None` if it is pending, and `Some(None)` if it has ended.
    fn poll(body: &mut WatchBody) -> Option<Option<Result<Bytes, io::ErrorKind>>> {
        match body.poll_event(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => None,
            Poll::Ready(event) => Some(event.map(|event| event.map_err(|error| error.kind()))),
        }
    }

    fn watch(since: u64, memory: &Arc<EventMemory>) -> Arc<SharedWatch> {
        Arc::new(SharedWatch::new(HeaderMap::new(), since, Instant::now(), Arc::clone(memory)))
    }

    fn event(index: u64) -> Bytes {
        format!("{{\"action\":\"set\",\"node\":{{\"key\":\"/a\",\"modifiedIndex\":{index}}}}}\n").into()
    }

    #[test]
    fn each_client_gets_the_events_from_its_own_index_on() {
        let watch = watch(5, &EventMemory::new(usize::MAX));
        assert!(watch.body(4, false).is_none(), "an event may be missing");
        let mut poll_once = watch.body(5, false).unwrap();
        let mut stream = watch.body(7, true).unwrap();
        assert_eq!((poll(&mut poll_once), poll(&mut stream)), (None, None));
        [5, 6, 8, 8].into_iter().for_each(|index| watch.add(index, event(index)));
        assert_eq!(poll(&mut poll_once), Some(Some(Ok(event(5)))));
        assert_eq!(poll(&mut poll_once), Some(None));
        // etcd sends the removal of a watched key twice, and so do the members.
        assert_eq!(poll(&mut stream), Some(Some(Ok(event(8)))));
        assert_eq!(poll(&mut stream), Some(Some(Ok(event(8)))));
        assert_eq!(poll(&mut stream), None);
        assert_eq!(poll(&mut watch.body(6, false).unwrap()), Some(Some(Ok(event(6)))));
        watch.end();
        assert_eq!(poll(&mut stream), Some(Some(Err(io::ErrorKind::ConnectionAborted))));
        assert!(watch.body(9, false).is_none());
    }

    #[test]
    fn a_client_that_disconnects_leaves_no_waker() {
        let watch = watch(1, &EventMemory::new(usize::MAX));
        let mut clients = [watch.body(1, true).unwrap(), watch.body(1, true).unwrap()];
        for _ in 0..2 {
            clients.iter_mut().for_each(|client| assert_eq!(poll(client), None));
        }
        assert_eq!(watch.events.lock().waiting.len(), 2);
        drop(clients);
        assert!(watch.events.lock().waiting.is_empty());
    }

    #[test]
    fn old_events_are_dropped_under_memory_pressure_and_count_until_clients_have_them() {
        let memory = EventMemory::new(1_000);
        let watch = watch(1, &memory);
        let before = Instant::now();
        watch.add(1, event(1));
        let trim = |now| watch.events.lock().trim(&memory, now);
        let later = Instant::now() + EVENT_AGE_MIN;
        trim(later);
        let others = memory.charge(500);
        trim(before);
        let sent = poll(&mut watch.body(1, false).unwrap());
        trim(later);
        assert!(watch.body(1, false).is_none() && watch.body(2, false).is_some());
        drop(others);
        assert_eq!(memory.used(), event(1).len());
        drop(sent);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_client_that_is_too_slow_is_disconnected() {
        let watch = watch(1, &EventMemory::new(usize::MAX));
        let mut slow = watch.body(1, true).unwrap();
        (1..=EVENTS_MAX as u64 + 1).for_each(|index| watch.add(index, event(index)));
        assert_eq!(poll(&mut slow), Some(Some(Err(io::ErrorKind::ConnectionAborted))));
        assert!(watch.body(1, true).is_none());
        assert_eq!(poll(&mut watch.body(2, true).unwrap()), Some(Some(Ok(event(2)))));
    }

    #[test]
    fn a_watch_for_a_future_index_reports_only_indexes_that_the_store_has_reached() {
        let head = HeaderMap::from_iter([(X_ETCD_INDEX, 7.into())]);
        let watch = SharedWatch::new(head, 100, Instant::now(), EventMemory::new(usize::MAX));
        assert_eq!(watch.events.lock().store_index, 7);

        watch.add(102, event(102));
        assert_eq!(watch.events.lock().store_index, 102);
    }
}
