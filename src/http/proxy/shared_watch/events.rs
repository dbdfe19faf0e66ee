//! [`SharedWatch`]: the recent events of a watch at a member, and the response bodies of the clients that share it.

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

/// Maximum number and size of the events that are kept for clients that ask for the next one.
const EVENTS_MAX: usize = 1_000;
const EVENT_BYTES_MAX: usize = 4 << 20;

/// Time without clients after which the watch at the member ends. Clients with long polls are away for a moment
/// after each event.
const LINGER: Duration = Duration::from_secs(5);

/// Time for which an event is kept even if memory is tight, so that the clients that wait can take it.
pub(super) const EVENT_AGE_MIN: Duration = Duration::from_secs(1);

/// A watch at a member, with its recent events.
pub(super) struct SharedWatch {
    /// Headers of the last response of a member.
    head: Mutex<HeaderMap>,
    /// The member's index when the watch began.
    pub(super) index: u64,
    pub(super) events: Mutex<Events>,
    memory: Arc<EventMemory>,
}

pub(super) struct Events {
    /// Oldest first.
    recent: VecDeque<Event>,
    bytes: usize,
    /// Number of events that came before the recent ones.
    dropped: usize,
    /// First index from which on no event is missing.
    complete_from: u64,
    /// Index up to which all events are here.
    pub(super) last_index: u64,
    /// Clients that wait for the next event, by their numbers.
    waiting: BTreeMap<u64, Waker>,
    /// Number of the next client.
    next_client: u64,
    /// Moment before the last request that a member has authorized.
    pub(super) authorized: Instant,
    /// Whether there has been a client since the last check.
    is_used: bool,
    pub(super) has_ended: bool,
}

struct Event {
    index: u64,
    encoded: Bytes,
    arrived: Instant,
}

impl Events {
    /// Drops the oldest events beyond the limits.
    fn trim(&mut self, memory: &EventMemory, now: Instant) {
        while let Some(oldest) = self.recent.front() {
            let is_full =
                self.recent.len() > EVENTS_MAX || self.bytes > EVENT_BYTES_MAX && self.recent.len() > 1;
            let is_dispensable = memory.is_tight() && now - oldest.arrived >= EVENT_AGE_MIN;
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

/// Reason why a watch gets no more events from its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Received {
    Unused,
    Broken,
    /// The next event is too large. Another member would send the same one.
    TooLarge,
    /// Other watches use all memory for events.
    NoSpace,
}

impl SharedWatch {
    /// Creates a watch that a member has authorized after `authorized`.
    pub(super) fn new(head: HeaderMap, since: u64, authorized: Instant, memory: Arc<EventMemory>) -> Self {
        let index = head.get(X_ETCD_INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
        let events = Events {
            recent: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            complete_from: since,
            last_index: since.saturating_sub(1),
            waiting: BTreeMap::new(),
            next_client: 0,
            authorized,
            is_used: true,
            has_ended: false,
        };
        Self { head: Mutex::new(head), index: index.unwrap_or_default(), events: Mutex::new(events), memory }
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

    /// Adds events as they arrive.
    pub(super) async fn receive(self: &Arc<Self>, body: &mut Body) -> Received {
        let mut decoder = EventDecoder::default();
        let (mut _pending, mut overdraft) = (None, None);
        let mut check = tokio::time::interval(LINGER);
        loop {
            let frame = tokio::select! {
                frame = body.frame() => frame,
                _ = check.tick() => {
                    if self.end_if_unused() {
                        return Received::Unused;
                    }
                    self.events.lock().trim(&self.memory, Instant::now());
                    continue;
                }
            };
            let Some(Ok(frame)) = frame else { return Received::Broken };
            if !self.memory.admits(decoder.pending_bytes() + self.events.lock().bytes, &mut overdraft) {
                return Received::NoSpace;
            }
            let on_event = |index, event| {
                self.add(index, event);
                overdraft = None;
            };
            match decoder.decode(&frame.into_data().unwrap_or_default(), on_event) {
                Ok(()) => _pending = Some(self.memory.charge(decoder.pending_bytes())),
                Err(DecodeError::NoEvent) => return Received::Broken,
                Err(DecodeError::TooLarge) => return Received::TooLarge,
            }
        }
    }

    fn add(&self, index: u64, event: Bytes) {
        let mut events = self.events.lock();
        events.last_index = index;
        events.bytes += event.len();
        let arrived = Instant::now();
        events.recent.push_back(Event { index, encoded: self.memory.track(event), arrived });
        events.trim(&self.memory, arrived);
        let waiting = std::mem::take(&mut events.waiting);
        drop(events);
        waiting.into_values().for_each(Waker::wake);
    }

    /// Ends the watch if it has had no client since the last call.
    fn end_if_unused(self: &Arc<Self>) -> bool {
        let mut events = self.events.lock();
        // Each body has a reference, and so has the task that follows the member.
        events.has_ended |= !events.is_used && Arc::strong_count(self) == 1;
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
    /// Number of the next event.
    next: usize,
    is_stream: bool,
    is_finished: bool,
    /// Number of this client among those that wait.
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
        // A waker may run code of its runtime when it is dropped.
        drop(events);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for WatchBody {
    fn drop(&mut self) {
        // A waker keeps the memory of its task, and the next event may be far away.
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
        self.poll_event(context).map(|event| event.map(|event| event.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.is_finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls a body once. `None` if it waits.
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
        let (mut poll_once, mut stream) = (watch.body(5, false).unwrap(), watch.body(7, true).unwrap());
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
    fn old_events_are_dropped_when_memory_is_tight_and_count_until_clients_have_them() {
        let memory = EventMemory::new(1_000);
        let (watch, before) = (watch(1, &memory), Instant::now());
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
}
