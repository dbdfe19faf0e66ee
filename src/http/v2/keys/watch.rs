//! Watches: a search of the history, then a response body that sends new events.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Bytes;
use http_body::{Body, Frame};

use super::request::WatchParams;
use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;
use crate::compat::key_encoding;
use crate::http::context::WatchPermit;
use crate::http::transport::pieces::{PIECE_BYTES, Pieces};
use crate::http::transport::waiting::connection_aborted;
use crate::http::v2::encode::{self, EncodedEventCache, LineEnd};
use crate::http::v2::error::ApiError;
use crate::state::watch::{Watch, WatchRequest};
use crate::store::Store;

/// Maximum number of changes that are read from the history at a time, while the hub is locked.
const HISTORY_BATCH: usize = 1_000;

/// Maximum number of events queued for a stream before it is served from the history. The value is etcd's.
const STREAM_BUFFER: usize = 100;

/// Result of starting a watch.
pub(super) enum WatchStart {
    /// The history has the change that a long poll waits for.
    Found(Arc<Change>),
    /// The response has to wait for events.
    Open(WatchBody),
}

/// Starts a watch. `index` is the store's index, as in the response headers. Fails with code 401 if the history
/// lacks a change from the requested index on.
pub(super) fn start(
    store: &Store,
    index: Index,
    params: WatchParams,
    permit: WatchPermit,
    event_cache: Arc<EncodedEventCache>,
) -> Result<WatchStart, ApiError> {
    let (past, next) = search_history(store, index, &params)?;
    if !params.stream
        && let Some(change) = past.front()
    {
        return Ok(WatchStart::Found(Arc::clone(change)));
    }
    let WatchParams { key, recursive, stream, since } = params;
    let next = next.or(since).unwrap_or(index.next());
    let capacity = if stream { STREAM_BUFFER } else { 1 };
    let request = WatchRequest { key, recursive, hidden: false, since: Some(next), capacity };
    let watch = store.begin_watch(request);
    Ok(WatchStart::Open(WatchBody {
        watch,
        past,
        large: None,
        stream,
        is_finished: false,
        event_cache,
        _permit: permit,
    }))
}

/// Returns the matching changes since the requested index, and the index after the last one searched. For a
/// long poll, the search ends at the first match.
fn search_history(
    store: &Store,
    index: Index,
    params: &WatchParams,
) -> Result<(VecDeque<Arc<Change>>, Option<Index>), ApiError> {
    let mut found = VecDeque::new();
    let Some(since) = params.since else { return Ok((found, None)) };
    let mut next = since;
    loop {
        let past = store.past(next, HISTORY_BATCH);
        if next < past.first {
            return Err(ApiError::history_cleared(past.first, since, index));
        }
        let is_complete = past.changes.len() < HISTORY_BATCH;
        for change in past.changes {
            next = change.index().next();
            if matches_past(&change, params) {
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

/// Whether a change in the history matches a watch. As in etcd, this differs from new events in two ways:
/// hidden keys match, and a removed directory matches each watched key that begins with its path as text.
fn matches_past(change: &Change, params: &WatchParams) -> bool {
    let (key, watched) = (change.key(), &params.key);
    let removed_directory = change.action.is_removal() && change.node.is_dir();
    !change.refresh
        && !key_encoding::is_own(key)
        && (key == watched
            || params.recursive && key.is_below(watched)
            || removed_directory && watched.as_str().starts_with(key.as_str()))
}

/// Response body that sends the events of a watch. When the client disconnects, hyper drops the body, which
/// ends the watch.
pub(super) struct WatchBody {
    watch: Watch,
    /// Changes that are sent before the next event: those from the history, and a duplicate.
    past: VecDeque<Arc<Change>>,
    /// Rest of a large change that is being sent.
    large: Option<Box<Pieces<LineEnd>>>,
    stream: bool,
    /// Whether the last event was received.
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
            return Poll::Ready(Some(Ok(self.next_piece(large))));
        }
        if self.is_finished {
            return Poll::Ready(None);
        }
        if let Some(change) = self.past.pop_front() {
            return Poll::Ready(Some(Ok(self.encode_change(&change))));
        }
        self.watch.poll_recv(context).map(|event| match event {
            Some(event) => Some(Ok(self.encode(&event))),
            // The store has closed. A regular end of the body would tell the client that no event will
            // follow.
            None => Some(Err(connection_aborted())),
        })
    }

    /// Returns the JSON of a change, or its first piece.
    fn encode_change(&mut self, change: &Arc<Change>) -> Bytes {
        self.event_cache.encode(change).unwrap_or_else(|| self.next_piece(Box::new(encode::change(change))))
    }

    fn next_piece(&mut self, mut large: Box<Pieces<LineEnd>>) -> Bytes {
        let piece = large.next(PIECE_BYTES);
        self.large = (!large.is_finished()).then_some(large);
        piece.into()
    }

    fn encode(&mut self, event: &Event) -> Bytes {
        match event {
            Event::Change(change) => {
                self.is_finished = !self.stream;
                // etcd sends the removal of the watched key to a stream twice.
                if self.stream && change.action.is_removal() && change.key() == self.watch.key() {
                    self.past.push_back(Arc::clone(change));
                }
                self.encode_change(change)
            }
            Event::Resync(resync) => {
                self.is_finished = true;
                let (first, requested) = (resync.history_from, resync.missed_from);
                ApiError::history_cleared(first, requested, resync.index).body().into()
            }
        }
    }
}
