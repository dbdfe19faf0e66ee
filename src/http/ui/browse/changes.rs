//! `GET /spinney/v1/changes`: one stream of the keys that change.
//!
//! The stream is no watcher. At each tick it reads the history from its last index on. So writers do no work for it,
//! and a slow client has no queue: it gets a `reset`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::http::request::Parts;
use http_body::Frame;
use serde_json::json;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::visible::Visible;
use super::{Reader, line, parameters};
use crate::base::model::ids::Index;
use crate::http::context::{ApiContext, WatchPermit};
use crate::http::transport::response::{self, ApiResponse};
use crate::http::transport::waiting::Waits;
use crate::http::v2::error::ApiError;
use crate::store::Store;

/// Interval between reads of the history: people take that for live.
const TICK: Duration = Duration::from_millis(250);

/// Time after which the next tick sends a line even without changes, so that the client can tell that the server runs.
const SILENCE_MAX: Duration = Duration::from_millis(700);

/// Time after which a stream ends, so that a revoked permission does, too.
const LIFETIME: Duration = Duration::from_secs(30);

/// Maximum number of changes, and size of their keys, per line. Beyond that, reading again costs a client less.
const CHANGES_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 64 << 10;

/// Response body with a line for each tick that has news.
struct Changes {
    store: Store,
    visible: Visible,
    /// Index up to which the client knows the changes.
    after: Index,
    ticks: Interval,
    next_heartbeat: Instant,
    end: Instant,
    _permit: WatchPermit,
}

/// Starts a stream.
pub(super) async fn start(context: &ApiContext, parts: &Parts) -> Result<ApiResponse, ApiError> {
    let visible = Visible::of(context, parts).await?;
    let after = Reader(&parameters(parts.uri.query())?).number("after", 203)?;
    context.wait_until_begun().await;
    let (store, now, mut ticks) = (context.store().clone(), Instant::now(), interval(TICK));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (after, _permit) = (after.map_or_else(|| store.index(), Index::new), context.watch_permit()?);
    let changes = Changes { store, visible, after, ticks, next_heartbeat: now, end: now + LIFETIME, _permit };
    let mut response = response::json(StatusCode::OK, Body::new(changes));
    response.extensions_mut().insert(Waits);
    Ok(response)
}

impl Changes {
    /// Advances to the newest change. Returns the visible keys that have changed, or `None` if any key may have.
    fn advance(&mut self) -> Option<BTreeSet<String>> {
        let (after, index) = (self.after, self.store.index());
        if after > index {
            // The client comes from a member that is ahead, or from other data.
            self.after = index;
            return None;
        }
        let past = self.store.past(after.next(), CHANGES_MAX + 1);
        self.after = after.max(past.last);
        let seen =
            || past.changes.iter().filter(|change| self.visible.has(&change.node)).map(|change| change.key());
        let is_complete = past.first <= after.next() && past.changes.len() <= CHANGES_MAX;
        let is_small = seen().map(|key| key.len()).sum::<usize>() <= KEY_BYTES_MAX;
        (is_complete && is_small).then(|| seen().map(ToString::to_string).collect())
    }
}

impl http_body::Body for Changes {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            ready!(self.ticks.poll_tick(context));
            let now = Instant::now();
            if now >= self.end {
                return Poll::Ready(None);
            }
            let keys = self.advance();
            if now >= self.next_heartbeat || keys.as_ref().is_none_or(|keys| !keys.is_empty()) {
                self.next_heartbeat = now + SILENCE_MAX;
                let body = json!({
                    "index": self.after.get(),
                    "now": self.store.now().get(),
                    "has_leader": self.store.leader_and_version().0,
                    "reset": keys.is_none().then_some(true),
                    "keys": keys.unwrap_or_default(),
                });
                return Poll::Ready(Some(Ok(Frame::data(line(body).into()))));
            }
        }
    }
}
