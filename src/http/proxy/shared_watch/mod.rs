//! Lets the proxy's clients share watches: one watch at a member serves all clients that wait for the same
//! key. Start reading at [`SharedWatches::respond`].
//!
//! ```text
//!   client ─► WatchBody ─┐
//!   client ─► WatchBody ─┼─► SharedWatch: recent events ◄── follow ◄── one streaming watch ── member
//!   client ─► WatchBody ─┘
//! ```
//! Each client gets each event once, in order, from its own index on. If the member fails, the watch
//! continues at another member, and the clients do not notice.
//!
//! A client without a `waitIndex` expects only changes that happen after its request. But an event that is
//! still on its way from the member may be older than the request, so the proxy first queries a member for
//! its current index.
//!
//! Clients share a watch only if they have the same *subject*: the same key, `recursive` flag and
//! [`VARY_HEADERS`]. So each client gets the response that a member would have sent to it.
//!
//! A member authorizes a watch when it begins. Clients that join later have the same credentials, but the
//! user may have lost its permissions meanwhile. So the proxy has a member authorize the watch again, at most
//! once in [`AUTHORIZATION_MAX_AGE`].

pub(super) mod decoder;
mod memory;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, DATE, HOST, ORIGIN, VIA};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::client_response;
use super::members::Members;
use crate::compat::form::Parameters;
use crate::http::transport::connection::X_SPINNEY_USER;
use crate::http::transport::hosts::HOST_CHECKED;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_INDEX};
use crate::http::transport::waiting::{HoldsSharedMemory, WaitsForEvents, connection_aborted};
use decoder::{DecodeError, EventDecoder};
use memory::EventMemory;

/// After a member has authorized a watch, other clients with the same credentials may join it for this long
/// without a new check.
const AUTHORIZATION_MAX_AGE: Duration = Duration::from_secs(1);

/// Backoff between attempts to reopen a broken watch.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum number of attempts to reopen a broken watch.
const RETRIES_MAX: usize = 100;

/// Maximum size of a member's response to `/spinney/v1/status`, in bytes.
const STATUS_BYTES_MAX: usize = 1 << 20;

/// The request headers that affect a member's response: they determine the user, whether CORS lets a web page
/// read the response, and whether the host is allowed. Clients can share a watch only if these headers are
/// equal.
const VARY_HEADERS: [HeaderName; 5] = [AUTHORIZATION, X_SPINNEY_USER, ORIGIN, HOST, HOST_CHECKED];

/// Properties on which clients have to agree to share a watch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct WatchSubject {
    /// Path of the key, as in the request.
    path: String,
    is_recursive: bool,
    /// The [`VARY_HEADERS`] of the clients. Marked as sensitive, so that `Debug` hides them.
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// Request of a client that can share a watch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchRequest {
    subject: WatchSubject,
    is_stream: bool,
    /// Index of the first change to send. `None` begins with the next change.
    since: Option<u64>,
    /// Whether the client is another proxy.
    is_from_proxy: bool,
}

impl WatchRequest {
    /// Parses a request without a body as a watch that can be shared. Returns `None` if it is not a watch or
    /// has unusual parameters, in which case the caller forwards it to a member.
    pub(super) fn parse(parts: &Parts) -> Option<Self> {
        let path = parts.uri.path();
        if parts.method != Method::GET || !path.starts_with("/v2/keys") {
            return None;
        }

        let parameters = Parameters::parse(b"", parts.uri.query()?.as_bytes()).ok()?;
        let flag = |name| match parameters.first(name) {
            None | Some(b"false") => Some(false),
            Some(b"true") => Some(true),
            Some(_) => None,
        };
        let is_known = |name: &[u8]| [&b"wait"[..], b"recursive", b"stream", b"waitIndex"].contains(&name);
        if !flag("wait")? || !parameters.names().all(is_known) {
            return None;
        }

        let since = match parameters.first("waitIndex") {
            None => None,
            Some(index) => Some(std::str::from_utf8(index).ok()?.parse().ok()?),
        };

        let mut headers = Vec::new();
        for name in VARY_HEADERS {
            for value in parts.headers.get_all(&name) {
                // Copy the value, because a clone would keep the connection's whole read buffer alive.
                let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
                value.set_sensitive(true);
                headers.push((name.clone(), value));
            }
        }

        let subject = WatchSubject { path: path.to_owned(), is_recursive: flag("recursive")?, headers };
        let since = since.filter(|&index| index > 0);
        let is_from_proxy = parts.headers.contains_key(VIA);
        Some(Self { subject, is_stream: flag("stream")?, since, is_from_proxy })
    }
}

/// All watches that clients of the proxy share.
pub(super) struct SharedWatches {
    members: Arc<Members>,
    watches: Mutex<HashMap<WatchSubject, Arc<WatchSlot>>>,
    memory: Arc<EventMemory>,
}

/// Refers to the newest shared watch for one [`WatchSubject`]. It stays locked while a watch is being opened,
/// so that concurrent clients do not each open one.
type WatchSlot = tokio::sync::Mutex<Weak<SharedWatch>>;

/// One client's reference to a [`WatchSlot`]. Dropping the last guard removes the slot from the map if it
/// contains no running watch. That happens if the member refused the watch, or if the client disconnected
/// before it was opened.
struct SlotGuard<'a> {
    watches: &'a SharedWatches,
    subject: &'a WatchSubject,
    /// `None` only while this is dropped.
    slot: Option<Arc<WatchSlot>>,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        let mut watches = self.watches.watches.lock();
        // Release the reference while the map is locked, so that the last of several clients sees that it is
        // the last, and removes the slot.
        self.slot = None;
        remove_unused(&mut watches, self.subject);
    }
}

/// Removes the slot of `subject`, unless a client uses it or its watch still runs.
fn remove_unused(watches: &mut HashMap<WatchSubject, Arc<WatchSlot>>, subject: &WatchSubject) {
    // `Arc::get_mut` fails while a client holds a reference to the slot.
    let Some(slot) = watches.get_mut(subject).and_then(Arc::get_mut) else { return };
    let has_ended = slot.get_mut().upgrade().is_none_or(|watch| watch.events.lock().has_ended);
    if has_ended {
        watches.remove(subject);
    }
}

impl SharedWatches {
    /// `event_bytes` limits the memory of all events.
    pub(super) fn new(members: Arc<Members>, event_bytes: usize) -> Self {
        Self { members, watches: Mutex::default(), memory: EventMemory::new(event_bytes) }
    }

    /// Returns the memory of all events in bytes.
    pub(super) fn event_bytes(&self) -> usize {
        self.memory.used()
    }

    /// Returns the number of shared watches, counting one for each distinct [`WatchSubject`].
    pub(super) fn len(&self) -> usize {
        self.watches.lock().len()
    }

    /// Serves a watch request from a shared watch, which is opened first if necessary.
    ///
    /// Returns `None` if the caller should forward the request instead: the members do not support shared
    /// watches (as with etcd), no member responds, or the client's credentials are no longer accepted.
    pub(super) async fn respond(self: &Arc<Self>, request: WatchRequest) -> Option<ApiResponse> {
        let WatchRequest { subject, is_stream, since, is_from_proxy } = request;

        // Without a `waitIndex`, the watch starts after the member's current index.
        let current = if since.is_none() { Some(self.index().await?) } else { None };
        let since = since.or(current.map(|index| index + 1))?;

        // Try to join the newest watch with the same subject.
        let slot = Arc::clone(self.watches.lock().entry(subject.clone()).or_default());
        let slot_guard = SlotGuard { watches: self, subject: &subject, slot: Some(slot) };
        let mut newest = slot_guard.slot.as_ref()?.lock().await;
        let mut watch = newest.upgrade();
        if let Some(watch) = &watch
            && !self.is_authorized(watch, &subject).await
        {
            // Let the caller forward the request, so that the client receives the member's own error.
            return None;
        }
        let mut body = watch.as_ref().and_then(|watch| watch.body(since, is_stream));

        // Open a new watch if none is running, or if the running watch lacks events that this client needs.
        if body.is_none() {
            if current.is_none() {
                // Check that the member is not etcd, which lacks the status route. An etcd stream that starts
                // in the past delivers one event and then no more, so it cannot be shared.
                self.index().await?;
            }

            let requested_at = Instant::now();
            let response = self.open(&subject, since).await?;
            if response.status() != StatusCode::OK {
                return Some(client_response(response, false));
            }

            let (head, events) = client_response(response, false).into_parts();
            let opened =
                Arc::new(SharedWatch::new(head.headers, since, requested_at, Arc::clone(&self.memory)));
            *newest = Arc::downgrade(&opened);
            body = opened.body(since, is_stream);
            tokio::spawn(Arc::clone(self).follow(Arc::clone(&opened), subject.clone(), events));
            watch = Some(opened);
        }

        let watch = watch?;
        let mut response = Response::new(Body::new(body?));
        *response.headers_mut() = watch.head();
        if is_from_proxy {
            self.members.via_watch.add_to(response.headers_mut());
        }
        let index = watch.events.lock().store_index.max(current.unwrap_or_default());
        response::number(response.headers_mut(), X_ETCD_INDEX, index);
        response.extensions_mut().insert(WaitsForEvents);
        response.extensions_mut().insert(HoldsSharedMemory);
        Some(response)
    }

    /// Asks the member that currently receives the proxy's requests for the index of its latest change.
    /// Returns `None` if no member responds with one.
    async fn index(&self) -> Option<u64> {
        #[derive(Deserialize)]
        struct Status {
            index: u64,
        }
        let response = self.members.read(&Method::GET, "/spinney/v1/status", &[]).await.ok()?;
        let body = Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await.ok()?;
        serde_json::from_slice::<Status>(&body.to_bytes()).ok().map(|status| status.index)
    }

    /// Starts a watch at a member.
    async fn open(&self, subject: &WatchSubject, since: u64) -> Option<Response<Incoming>> {
        let WatchSubject { path, is_recursive, headers } = subject;
        let target = format!("{path}?wait=true&stream=true&recursive={is_recursive}&waitIndex={since}");
        self.members.read(&Method::GET, &target, headers).await.ok()
    }

    /// Whether the credentials in `subject` still permit the watch. Checks with a member, unless a member has
    /// confirmed the credentials within [`AUTHORIZATION_MAX_AGE`].
    async fn is_authorized(&self, watch: &SharedWatch, subject: &WatchSubject) -> bool {
        let requested_at = Instant::now();
        if requested_at - watch.events.lock().authorized < AUTHORIZATION_MAX_AGE {
            return true;
        }

        // Check with a HEAD request, because it requires the same permissions as a watch, and its response
        // has no body.
        let WatchSubject { path, is_recursive, headers } = subject;
        let target = format!("{path}?recursive={is_recursive}");
        let response = self.members.read(&Method::HEAD, &target, headers).await;
        let is_authorized = response
            .is_ok_and(|response| matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND));
        if is_authorized {
            watch.events.lock().authorized = requested_at;
        }
        is_authorized
    }

    /// Reopens a broken watch from the index `since`, retrying while no member responds. Returns `None` if a
    /// member refuses the watch, or if the retries run out.
    async fn reopen(&self, subject: &WatchSubject, since: u64) -> Option<ApiResponse> {
        for _ in 0..RETRIES_MAX {
            // Request the index first, because that request either reaches a real member or reveals a loop.
            // The watch alone proves nothing: another proxy accepts it even while that proxy has lost its
            // member too.
            if self.index().await.is_some()
                && let Some(response) = self.open(subject, since).await
            {
                if response.status() != StatusCode::OK {
                    return None;
                }
                return Some(client_response(response, false));
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        None
    }

    /// Feeds the events from a member into `watch`, and reconnects if the response breaks off. Ends when no
    /// client uses the watch any more, or when it cannot be resumed.
    async fn follow(self: Arc<Self>, watch: Arc<SharedWatch>, subject: WatchSubject, mut events: Body) {
        // The earliest time to reconnect. It prevents a busy loop if a member ends each response at once.
        let mut retry = Instant::now();
        loop {
            match watch.receive(&mut events).await {
                WatchStopReason::Broken => {}
                WatchStopReason::NoSpace => retry = Instant::now() + EVENT_AGE_MIN,
                WatchStopReason::Unused | WatchStopReason::TooLarge => break,
            }

            // Close the old response, and resume after the last event that was received.
            drop(events);
            tokio::time::sleep_until(retry).await;
            let next = watch.events.lock().last_index.saturating_add(1);
            let Some((head, body)) = self.reopen(&subject, next).await.map(Response::into_parts) else {
                break;
            };
            watch.set_head(head.headers);
            events = body;
            retry = Instant::now() + RETRY_BACKOFF;
        }

        watch.end();
        remove_unused(&mut self.watches.lock(), &subject);
    }
}

/// Maximum number of recent events that a shared watch buffers for clients that have yet to request them.
const EVENTS_MAX: usize = 1_000;

/// Maximum total size of the events that a shared watch buffers. A single event may exceed it.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// How long the watch at the member stays open without clients. It is not closed at once, because a
/// long-polling client is absent for a moment after each event.
const LINGER: Duration = Duration::from_secs(5);

/// Time for which an event is kept even under memory pressure, so that the waiting clients can read it.
const EVENT_AGE_MIN: Duration = Duration::from_secs(1);

/// One watch that the proxy keeps open at a member on behalf of many clients, with a buffer of its recent
/// events.
struct SharedWatch {
    /// The headers with which a member responded when the watch was last opened or reopened.
    head: Mutex<HeaderMap>,
    events: Mutex<EventBuffer>,
    memory: Arc<EventMemory>,
}

/// The recent events of a shared watch, and the clients that are waiting for the next one.
struct EventBuffer {
    /// The buffered events, oldest first.
    recent: VecDeque<BufferedEvent>,
    bytes: usize,
    /// Number of events that have been removed from the front of `recent`.
    dropped: usize,
    /// The lowest index at which a new client can start. Events before it were dropped or never received.
    complete_from: u64,
    /// The index up to which all events have been received. A broken watch resumes after it.
    last_index: u64,
    /// The highest index that the store is known to have reached. It is lower than `last_index` while the
    /// watch waits for an index in the future.
    store_index: u64,
    /// The wakers of the clients that are waiting for the next event, by client number.
    waiting: BTreeMap<u64, Waker>,
    /// The counter from which each new client gets its unique number.
    next_client: u64,
    /// When the proxy sent the latest request for which a member accepted this watch's credentials.
    authorized: Instant,
    /// Whether a client has joined since the last call of [`SharedWatch::end_if_unused`].
    is_used: bool,
    has_ended: bool,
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
enum WatchStopReason {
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
    fn new(head: HeaderMap, since: u64, authorized: Instant, memory: Arc<EventMemory>) -> Self {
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
    fn head(&self) -> HeaderMap {
        let mut head = self.head.lock().clone();
        // Each response gets its own date.
        head.remove(DATE);
        head
    }

    fn set_head(&self, head: HeaderMap) {
        *self.head.lock() = head;
    }

    /// Returns a response body with the events from the index `since` on. `None` if some of them may be
    /// missing, or if the watch has ended.
    fn body(self: &Arc<Self>, since: u64, is_stream: bool) -> Option<WatchBody> {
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
    async fn receive(self: &Arc<Self>, body: &mut Body) -> WatchStopReason {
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

    fn end(&self) {
        let mut events = self.events.lock();
        events.has_ended = true;
        let waiting = std::mem::take(&mut events.waiting);
        drop(events);
        waiting.into_values().for_each(Waker::wake);
    }
}

/// Response body of a client that shares a watch.
struct WatchBody {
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

    use axum::http::Request;

    use super::*;

    fn request(target: &str) -> Option<WatchRequest> {
        let (parts, ()) = Request::get(target).body(()).unwrap().into_parts();
        WatchRequest::parse(&parts)
    }

    #[test]
    fn only_ordinary_watches_are_shared() {
        let shared = request("/v2/keys/a?wait=true&waitIndex=7&recursive=true").unwrap();
        assert_eq!((shared.since, shared.is_stream, shared.subject.is_recursive), (Some(7), false, true));
        assert_eq!(request("/v2/keys/a?wait=true&waitIndex=0").unwrap().since, None);
        for other in [
            "/v2/keys/a",
            "/v2/keys/a?wait=false",
            "/v2/keys/a?wait=1",
            "/v2/keys/a?wait=true&waitIndex=x",
            "/v2/keys/a?wait=true&quorum=true",
            "/v2/members?wait=true",
        ] {
            assert_eq!(request(other), None, "{other}");
        }
    }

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
