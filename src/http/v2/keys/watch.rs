//! Watches of the v2 API (`GET /v2/keys/KEY?wait=true`).
//!
//! A watch is either a *long poll*, which ends after one change, or a *stream*, which stays open. With
//! `waitIndex`, it first searches the store's history of recent changes. After that, the response body
//! delivers new changes as they happen, for as long as the client may read them.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Bytes;
use http_body::{Body, Frame};

use super::PathAuthorization;
use super::request::WatchParams;
use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;
use crate::compat::key_encoding;
use crate::http::context::WatchPermit;
use crate::http::transport::chunks::{CHUNK_BYTES, JsonChunks};
use crate::http::transport::waiting::connection_aborted;
use crate::http::v2::encode::{self, EncodedEventCache, LineEnd};
use crate::http::v2::error::ApiError;
use crate::state::watch::{Watch, WatchRequest};
use crate::store::Store;

/// Maximum number of changes that are read from the history at once, because the history is locked during
/// each read.
const HISTORY_BATCH: usize = 1_000;

/// Maximum number of events that are queued for a streaming watch. A client that falls further behind catches
/// up from the history. etcd's queue is the same size.
const STREAM_BUFFER: usize = 100;

/// Result of starting a watch.
pub(super) enum WatchStart {
    /// The client requested a single change, and the history already contains a match. It can be sent at
    /// once.
    Found(Arc<Change>),
    /// The response has to wait for events.
    Open(axum::body::Body),
}

/// Starts a watch. `index` is the store's current index, which the response headers report. Fails with etcd's
/// error code 401 if the history no longer reaches back to the index that the client requested.
pub(super) fn start(
    store: &Store,
    index: Index,
    params: WatchParams,
    mut authorization: PathAuthorization<'_>,
    permit: WatchPermit,
    event_cache: Arc<EncodedEventCache>,
) -> Result<WatchStart, ApiError> {
    let (past, next) = search_history(store, index, &params, &mut authorization)?;
    authorization.confirm(store)?;
    if !params.stream
        && let Some(change) = past.front()
    {
        return Ok(WatchStart::Found(Arc::clone(change)));
    }

    // Watch for new changes from where the search ended, so that none is missed or sent twice.
    let WatchParams { key, recursive, stream, since } = params;
    let next = next.or(since).unwrap_or(index.next());
    let capacity = if stream { STREAM_BUFFER } else { 1 };
    let request = WatchRequest {
        key,
        recursive,
        hidden: false,
        since: Some(next),
        capacity,
        is_signal: false,
        overflow: None,
    };
    let watch = store.begin_watch(request);
    Ok(WatchStart::Open(axum::body::Body::new(WatchBody {
        watch,
        store: store.clone(),
        authorization: authorization.into_owned(),
        past,
        large: None,
        stream,
        is_finished: false,
        event_cache,
        _permit: permit,
    })))
}

/// Searches the history for changes that match the watch, starting at `params.since`. Unless the watch is a
/// stream, the search stops at the first match.
///
/// Returns the matches, and the first index that was not searched. That index is `None` if the client did not
/// request past changes.
fn search_history(
    store: &Store,
    index: Index,
    params: &WatchParams,
    authorization: &mut PathAuthorization<'_>,
) -> Result<(VecDeque<Arc<Change>>, Option<Index>), ApiError> {
    let mut found = VecDeque::new();
    let Some(since) = params.since else { return Ok((found, None)) };

    let mut next = since;
    loop {
        let past = store.history_from(next, HISTORY_BATCH);
        if next < past.first {
            return Err(ApiError::history_cleared(past.first, since, index));
        }

        authorization.confirm(store)?;
        let is_complete = past.changes.len() < HISTORY_BATCH;
        for change in past.changes {
            next = change.index().next();
            if matches_past(&change, params)
                && let Some(change) = authorization.permissions.readable_change(change)
            {
                found.push_back(change);
                if !params.stream {
                    return Ok((found, Some(next)));
                }
            }
        }
        if is_complete {
            return Ok((found, Some(next.max(past.last.next()))));
        }
    }
}

/// Returns true if a change from the history matches the watch. As in etcd, the rules differ from the rules
/// for live events in two ways: hidden keys match, and the removal of a directory matches by string prefix,
/// so that removing `/a` also matches a watch on `/ab`.
fn matches_past(change: &Change, params: &WatchParams) -> bool {
    let key = change.key();
    if change.refresh || key_encoding::is_reserved_key(key) {
        return false;
    }

    let watched = &params.key;
    let removed_directory = change.action.is_removal() && change.node.is_dir();
    key == watched
        || (params.recursive && key.is_below(watched))
        || (removed_directory && watched.as_str().starts_with(key.as_str()))
}

/// Response body that sends the events of a watch. When the client disconnects, hyper drops the body, which
/// ends the watch.
struct WatchBody {
    watch: Watch,
    store: Store,
    authorization: PathAuthorization<'static>,
    /// Changes to send before the next live event. These are matches from the history, or the second copy of
    /// a removal that is sent twice in order to imitate etcd.
    past: VecDeque<Arc<Change>>,
    /// The unsent remainder of a large change that is being sent in chunks.
    large: Option<Box<JsonChunks<LineEnd>>>,
    stream: bool,
    /// True once the watch has received its final event. The body ends when that event has been sent.
    is_finished: bool,
    event_cache: Arc<EncodedEventCache>,
    _permit: WatchPermit,
}

impl Body for WatchBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.poll_event(context).map(|event| event.map(|event| event.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.is_finished && self.large.is_none()
    }
}

impl WatchBody {
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if let Some(large) = self.large.take() {
            return Poll::Ready(Some(Ok(self.next_chunk(large))));
        }
        if self.is_finished {
            return Poll::Ready(None);
        }
        if let Some(change) = self.past.pop_front() {
            return Poll::Ready(Some(Ok(self.encode_change(&change))));
        }
        while let Some(event) = ready!(self.watch.poll_recv(context)) {
            if let Some(json) = self.encode(event) {
                return Poll::Ready(Some(Ok(json)));
            }
        }

        // The store has closed. Abort the connection, because a normal end of the body would tell the client
        // that no event will follow.
        Poll::Ready(Some(Err(connection_aborted())))
    }

    /// Returns the JSON of a change. For a large change, returns the first chunk and keeps the rest in
    /// `self.large`.
    fn encode_change(&mut self, change: &Arc<Change>) -> Bytes {
        self.event_cache
            .encode(change)
            .unwrap_or_else(|| self.next_chunk(Box::new(encode::change(change, false))))
    }

    fn next_chunk(&mut self, mut large: Box<JsonChunks<LineEnd>>) -> Bytes {
        let chunk = large.next(CHUNK_BYTES);
        self.large = if large.is_finished() { None } else { Some(large) };
        chunk.into()
    }

    /// Returns the JSON of an event, or `None` if the client may not see it.
    fn encode(&mut self, event: Event) -> Option<Bytes> {
        if let Err(denial) = self.authorization.confirm(&self.store) {
            self.is_finished = true;
            return Some(ApiError::from(denial).body().into());
        }

        match event {
            Event::Change(change) => {
                let change = self.authorization.permissions.readable_change(change)?;
                self.is_finished = !self.stream;
                // When the watched key itself is removed, etcd sends the event to a stream twice. Do the
                // same.
                if self.stream && change.action.is_removal() && change.key() == self.watch.key() {
                    self.past.push_back(Arc::clone(&change));
                }
                Some(self.encode_change(&change))
            }
            Event::Resync(resync) => {
                self.is_finished = true;
                let error = ApiError::history_cleared(resync.history_from, resync.missed_from, resync.index);
                Some(error.body().into())
            }
        }
    }
}
