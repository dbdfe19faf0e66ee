//! `GET /spinney/v1/changes`: streams the names of changed keys, so that the web page knows what to reload.
//!
//! The stream does not register a watcher. Instead, it periodically reads the new changes from the store's
//! history. Writers therefore do no work for it, and nothing is queued for a slow client. A client that falls
//! too far behind receives `reset`, which tells it to reload everything.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::http::request::Parts;
use http_body::Frame;
use serde_json::json;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::visible::Visibility;
use super::{ParameterReader, line, parameters};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::http::context::{ApiContext, WatchPermit};
use crate::http::transport::response::{self, ApiResponse};
use crate::http::transport::waiting::WaitsForEvents;
use crate::http::v2::error::ApiError;
use crate::store::Store;

/// How often the stream polls for new changes. This is frequent enough for the page to feel live.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// After this long without output, the stream sends a heartbeat line at its next poll, so that the client can
/// tell that the server is still running.
const SILENCE_MAX: Duration = Duration::from_millis(700);

/// A stream ends after this time, so that a client that has vanished does not keep its permit for long.
const LIFETIME: Duration = Duration::from_secs(30);

/// Maximum number of changes that one line of the stream reports. If there are more, the client is told to
/// reload its data, which is cheaper for it.
const CHANGES_MAX: usize = 1_000;

/// Maximum total size of the keys in one line of the stream. Beyond it, the client is told to reload its
/// data.
const KEY_BYTES_MAX: usize = 64 << 10;

/// A response body that polls the store periodically, and sends a line of JSON with the keys that have
/// changed.
struct ChangesBody {
    store: Store,
    visible: Visibility,
    /// The permissions with which the stream has started. It ends when they may have changed, so that the client
    /// loads them again.
    visible_at_start: Visibility,
    /// The index of the last change that the stream has covered. The next poll starts after it.
    after: Index,
    ticks: Interval,
    next_heartbeat: Instant,
    end: Instant,
    _permit: WatchPermit,
}

/// Responds with a stream of changed keys. It starts after the index in the parameter `after`, or else now.
pub(super) async fn start(context: &ApiContext, parts: &Parts) -> Result<ApiResponse, ApiError> {
    let visible = Visibility::of(context, parts).await?;
    let after = ParameterReader(&parameters(parts.uri.query())?).number("after", 203)?;
    context.ensure_store_initialized().await;

    let store = context.store().clone();
    let now = Instant::now();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let after = after.map_or_else(|| store.index(), Index::new);
    let _permit = context.watch_permit()?;
    let changes = ChangesBody {
        store,
        visible_at_start: visible.clone(),
        visible,
        after,
        ticks,
        next_heartbeat: now,
        end: now + LIFETIME,
        _permit,
    };

    let mut response = response::json(StatusCode::OK, Body::new(changes));
    response.extensions_mut().insert(WaitsForEvents);
    Ok(response)
}

impl ChangesBody {
    /// Returns the keys that have changed since the last call and that the user may see. Returns `None` if
    /// they are unknown or too many to list, in which case the client must reload everything.
    fn advance(&mut self) -> Option<BTreeSet<String>> {
        let after = self.after;
        let index = self.store.index();
        if after > index {
            // The client got its index from a member that is ahead of this one, or from a different store.
            self.after = index;
            return None;
        }

        let mut past = self.store.history_from(after.next(), CHANGES_MAX + 1);
        self.after = after.max(past.last);
        let is_complete = past.first <= after.next() && past.changes.len() <= CHANGES_MAX;
        if !is_complete {
            return None;
        }

        // A client that has lost all its permissions learns the reason when it reloads.
        if self.visible.refresh(&self.store).is_err() {
            self.end = Instant::now();
            return None;
        }

        past.changes.retain(|change| !change.refresh);
        self.visible_keys(&past.changes)
    }

    /// Returns the visible keys that edits after the index `from` have changed, which excludes heartbeats. If
    /// they are unknown or too many to list, returns the root.
    fn edited_keys(&mut self, from: Index) -> BTreeSet<String> {
        let log = self.store.engine().state().edits();
        let changes = log.since(from).map(|effects| {
            let covered = effects.skip_while(|effect| effect.change.index() > self.after);
            Vec::from_iter(covered.take(CHANGES_MAX + 1).map(|effect| Arc::clone(&effect.change)))
        });
        drop(log);

        if let Ok(changes) = changes
            && changes.len() <= CHANGES_MAX
            && from <= self.after
            && self.visible.refresh(&self.store).is_ok()
            && let Some(keys) = self.visible_keys(&changes)
        {
            return keys;
        }
        BTreeSet::from(["/".to_owned()])
    }

    /// Returns the keys of `changes` that the user may see, or `None` if they are too long for one line.
    fn visible_keys(&self, changes: &[Arc<Change>]) -> Option<BTreeSet<String>> {
        let mut keys = BTreeSet::new();
        let mut key_bytes = 0;
        for change in changes.iter().filter(|change| self.visible.contains(&change.node)) {
            key_bytes += change.key().len();
            if key_bytes > KEY_BYTES_MAX {
                return None;
            }
            keys.insert(change.key().to_string());
        }
        Some(keys)
    }
}

impl http_body::Body for ChangesBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        loop {
            ready!(self.ticks.poll_tick(context));
            let now = Instant::now();
            if now >= self.end {
                return Poll::Ready(None);
            }

            let from = self.after;
            let keys = self.advance();
            let edited = self.edited_keys(from);
            let has_auth_changed = !self.visible_at_start.is_current(&self.store);
            if has_auth_changed {
                self.end = now;
            }
            let has_changes = !edited.is_empty() || keys.as_ref().is_none_or(|keys| !keys.is_empty());
            if has_changes || has_auth_changed || now >= self.next_heartbeat {
                self.next_heartbeat = now + SILENCE_MAX;
                let body = json!({
                    "index": self.after.get(),
                    "now": self.store.now().get(),
                    "has_leader": self.store.works_with_leader(),
                    "reset": keys.is_none().then_some(true),
                    "auth_changed": has_auth_changed.then_some(true),
                    "keys": keys.unwrap_or_default(),
                    "edited": edited,
                });
                return Poll::Ready(Some(Ok(Frame::data(line(body).into()))));
            }
        }
    }
}
