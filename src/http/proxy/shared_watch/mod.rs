//! Watches that clients of the proxy share: one watch at a member serves all that wait for the same key.
//!
//! ```text
//!   client ─► WatchBody ─┐
//!   client ─► WatchBody ─┼─► SharedWatch: recent events ◄── follow ◄── one streaming watch ── member
//!   client ─► WatchBody ─┘
//! ```
//! Each client gets each event once, in order, from its own index on. If the member fails, the watch continues
//! at another one, and the clients do not notice.
//!
//! A client without a `waitIndex` waits for changes after its request. So the proxy asks a member for its
//! index first: an event that is on its way from the member may be older than the request.
//!
//! Only clients that agree in the [`DECIDING_HEADERS`] share a watch, so each gets the response that a member would send.
//!
//! A member authorizes a watch when it begins. Clients that join later have the same credentials, but these may
//! have lost their rights meanwhile. So the proxy asks a member again, at most once in
//! [`AUTHORIZATION_MAX_AGE`].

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
use crate::http::transport::waiting::Waits;
use events::{EVENT_AGE_MIN, Received, SharedWatch};
use memory::EventMemory;

/// Time for which a member's authorization holds for other clients with the same credentials.
const AUTHORIZATION_MAX_AGE: Duration = Duration::from_secs(1);

/// Pause between attempts to continue a broken watch, and their maximum number.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRIES_MAX: usize = 100;

/// Maximum size of a member's status in bytes.
const STATUS_BYTES_MAX: usize = 1 << 20;

/// Headers by which a member decides whether it responds, with whose rights, and whether a web page may read that.
const DECIDING_HEADERS: [HeaderName; 4] = [AUTHORIZATION, X_SPINNEY_USER, ORIGIN, HOST];

/// Properties on which clients have to agree to share a watch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Subject {
    /// Path of the key, as in the request.
    path: String,
    is_recursive: bool,
    /// The [`DECIDING_HEADERS`] of the clients. Marked as sensitive, so that `Debug` hides them.
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// Request of a client that can share a watch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchRequest {
    subject: Subject,
    is_stream: bool,
    /// Index of the first change to send. `None` begins with the next change.
    since: Option<u64>,
    /// Whether the client is another proxy.
    is_of_proxy: bool,
}

impl WatchRequest {
    /// Parses a request without a body. Returns `None` for other requests, and for watches with unusual parameters: members respond to those.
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
        for name in DECIDING_HEADERS {
            for value in parts.headers.get_all(&name) {
                // A copy, because the value keeps the whole buffer of its connection.
                let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
                value.set_sensitive(true);
                headers.push((name.clone(), value));
            }
        }
        let subject = Subject { path: path.to_owned(), is_recursive: flag("recursive")?, headers };
        let (since, is_of_proxy) = (since.filter(|&index| index > 0), parts.headers.contains_key(VIA));
        Some(Self { subject, is_stream: flag("stream")?, since, is_of_proxy })
    }
}

/// All watches that clients of the proxy share.
pub(super) struct SharedWatches {
    members: Arc<Members>,
    watches: Mutex<HashMap<Subject, Arc<Slot>>>,
    memory: Arc<EventMemory>,
}

/// The newest watch of a subject. Locked while one is opened, so that only one client does that.
type Slot = tokio::sync::Mutex<Weak<SharedWatch>>;

/// Use of a slot by one client. Dropping it removes the slot if it has no watch: the member may have refused
/// the watch, or the client may have disconnected.
struct SlotUse<'a> {
    watches: &'a SharedWatches,
    subject: &'a Subject,
    /// `None` only while this is dropped.
    slot: Option<Arc<Slot>>,
}

impl Drop for SlotUse<'_> {
    fn drop(&mut self) {
        let mut watches = self.watches.watches.lock();
        // Dropped under the lock, so that the last of several clients removes the slot.
        self.slot = None;
        remove_unused(&mut watches, self.subject);
    }
}

/// Removes the slot of `subject`, unless a client uses it or its watch still runs.
fn remove_unused(watches: &mut HashMap<Subject, Arc<Slot>>, subject: &Subject) {
    let slot = watches.get_mut(subject).and_then(Arc::get_mut);
    if slot.is_some_and(|slot| slot.get_mut().upgrade().is_none_or(|watch| watch.events.lock().has_ended)) {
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

    /// Returns the number of subjects that clients wait for.
    pub(super) fn len(&self) -> usize {
        self.watches.lock().len()
    }

    /// Responds to a watch. Returns `None` if the members have no shared watches, or if none responds.
    pub(super) async fn respond(self: &Arc<Self>, request: WatchRequest) -> Option<ApiResponse> {
        let WatchRequest { subject, is_stream, since, is_of_proxy } = request;
        let current = if since.is_none() { Some(self.index().await?) } else { None };
        let since = since.or(current.map(|index| index + 1))?;
        let slot = Arc::clone(self.watches.lock().entry(subject.clone()).or_default());
        let slot_use = SlotUse { watches: self, subject: &subject, slot: Some(slot) };
        let mut newest = slot_use.slot.as_ref()?.lock().await;
        let mut watch = newest.upgrade();
        if let Some(watch) = &watch
            && !self.is_authorized(watch, &subject).await
        {
            // The member responds with the reason.
            return None;
        }
        let mut body = watch.as_ref().and_then(|watch| watch.body(since, is_stream));
        if body.is_none() {
            if current.is_none() {
                // etcd sends one old event to a stream, and then no more. It does not have this request.
                self.index().await?;
            }
            let asked = Instant::now();
            let response = self.open(&subject, since).await?;
            if response.status() != StatusCode::OK {
                return Some(client_response(response, false));
            }
            let (head, events) = client_response(response, false).into_parts();
            let opened = Arc::new(SharedWatch::new(head.headers, since, asked, Arc::clone(&self.memory)));
            *newest = Arc::downgrade(&opened);
            body = opened.body(since, is_stream);
            tokio::spawn(Arc::clone(self).follow(Arc::clone(&opened), subject.clone(), events));
            watch = Some(opened);
        }
        let (watch, mut response) = (watch?, Response::new(Body::new(body?)));
        *response.headers_mut() = watch.head();
        if is_of_proxy {
            self.members.via_watch.add_to(response.headers_mut());
        }
        let index = watch.events.lock().last_index.max(watch.index).max(current.unwrap_or_default());
        response::number(response.headers_mut(), X_ETCD_INDEX, index);
        response.extensions_mut().insert(Waits);
        Some(response)
    }

    /// Returns the index of the last change, as the member has it that gets all requests.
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
    async fn open(&self, subject: &Subject, since: u64) -> Option<Response<Incoming>> {
        let Subject { path, is_recursive, headers } = subject;
        let target = format!("{path}?wait=true&stream=true&recursive={is_recursive}&waitIndex={since}");
        self.members.read(&Method::GET, &target, headers).await.ok()
    }

    /// Whether a member has lately authorized clients with these credentials to watch the subject.
    async fn is_authorized(&self, watch: &SharedWatch, subject: &Subject) -> bool {
        let asked = Instant::now();
        if asked - watch.events.lock().authorized < AUTHORIZATION_MAX_AGE {
            return true;
        }
        // Reads need the same rights as watches, and the response to HEAD has no body.
        let Subject { path, is_recursive, headers } = subject;
        let target = format!("{path}?recursive={is_recursive}");
        let response = self.members.read(&Method::HEAD, &target, headers).await;
        let is_authorized = response
            .is_ok_and(|response| matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND));
        if is_authorized {
            watch.events.lock().authorized = asked;
        }
        is_authorized
    }

    /// Continues a watch whose member has failed or stopped.
    async fn reopen(&self, subject: &Subject, since: u64) -> Option<ApiResponse> {
        for _ in 0..RETRIES_MAX {
            // The request for the index reaches a member, or it shows a loop. Another proxy responds to a watch even
            // while it has lost its member, too.
            if self.index().await.is_some()
                && let Some(response) = self.open(subject, since).await
            {
                return (response.status() == StatusCode::OK).then(|| client_response(response, false));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Adds the events of a member to `watch`, until no client needs them, or no member can continue.
    async fn follow(self: Arc<Self>, watch: Arc<SharedWatch>, subject: Subject, mut events: Body) {
        // The earliest time to continue. A member may end each response at once.
        let mut retry = Instant::now();
        loop {
            match watch.receive(&mut events).await {
                Received::Broken => {}
                Received::NoSpace => retry = Instant::now() + EVENT_AGE_MIN,
                Received::Unused | Received::TooLarge => break,
            }
            drop(events);
            tokio::time::sleep_until(retry).await;
            let next = watch.events.lock().last_index.saturating_add(1);
            let Some((head, body)) = self.reopen(&subject, next).await.map(Response::into_parts) else {
                break;
            };
            watch.set_head(head.headers);
            (events, retry) = (body, Instant::now() + RETRY_PAUSE);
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
