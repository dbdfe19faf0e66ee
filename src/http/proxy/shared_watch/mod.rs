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
//! still on its way from the member may be older than the request, so the proxy first asks a member for its
//! current index.
//!
//! Clients share a watch only if they have the same *subject*: the same key, `recursive` flag and
//! [`VARY_HEADERS`]. So each client gets the response that a member would have sent to it.
//!
//! A member authorizes a watch when it begins. Clients that join later have the same credentials, but the
//! user may have lost its permissions meanwhile. So the proxy has a member authorize the watch again, at most
//! once in [`AUTHORIZATION_MAX_AGE`].

pub(super) mod decoder;
mod events;
mod memory;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN, VIA};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::client_response;
use super::members::Members;
use crate::compat::form::Parameters;
use crate::http::transport::certificate_user::X_SPINNEY_USER;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_INDEX};
use crate::http::transport::waiting::{HoldsSharedMemory, WaitsForEvents};
use events::{EVENT_AGE_MIN, SharedWatch, WatchStopReason};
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
const VARY_HEADERS: [HeaderName; 4] = [AUTHORIZATION, X_SPINNEY_USER, ORIGIN, HOST];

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
}
