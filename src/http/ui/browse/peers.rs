//! Fetches `/spinney/v1/status` from the other members, for the details that each member only knows about
//! itself.
//!
//! The requests go to the members' plain `http://` client URLs, without credentials. There is no background
//! polling: the members are only asked when a client requests the overview of the cluster.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::http::header::HOST;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::base::model::url::{UrlParts, split_port};
use crate::dial;

/// How long to wait for another member's status. After that, the cluster is shown without that member's
/// details.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How long the other members' statuses are cached, so that many open browser tabs cause no more requests
/// than one.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// Maximum size of a member's status response. It is far larger than a status that lists every possible
/// problem.
const STATUS_BYTES_MAX: usize = 64 << 10;

/// The fields of another member's `/spinney/v1/status` response that the web page needs.
#[derive(Clone, Deserialize)]
pub(super) struct PeerProgress {
    pub(super) cluster: String,
    pub(super) member: String,
    pub(super) applied: u64,
    pub(super) mirrors: Option<usize>,
}

/// Fetches the statuses of the other members, and caches them briefly.
#[derive(Default)]
pub(crate) struct PeerStatuses(Mutex<StatusCache>);

#[derive(Default)]
struct StatusCache {
    /// When the statuses were last fetched. `None` before the first request.
    fetched_at: Option<Instant>,
    statuses: Vec<PeerProgress>,
}

impl PeerStatuses {
    /// Returns the statuses of the members at `urls` in any order, from the cache if it is fresh. Members
    /// that fail to respond in time are left out.
    pub(super) async fn fetch(&self, urls: Vec<String>) -> Vec<PeerProgress> {
        let StatusCache { fetched_at, statuses } = &mut *self.0.lock().await;
        if fetched_at.is_none_or(|fetched_at| fetched_at.elapsed() >= CACHE_LIFETIME) {
            *fetched_at = Some(Instant::now());
            let requests: JoinSet<_> = urls.into_iter().map(|url| timeout(TIMEOUT, status(url))).collect();
            *statuses = requests.join_all().await.into_iter().flatten().flatten().collect();
        }
        statuses.clone()
    }
}

async fn status(url: String) -> Option<PeerProgress> {
    let address = UrlParts::of(&url).address;
    let (host, port) = split_port(address);
    let stream = dial::connect(host, port?.parse().ok()?, TIMEOUT).await.ok()?;
    let request = Request::get("/spinney/v1/status").header(HOST, address).body(Body::empty()).ok()?;
    let response = dial::http_handshake(stream).await.ok()?.send_request(request).await.ok()?;
    let body = axum::body::to_bytes(Body::new(response.into_body()), STATUS_BYTES_MAX).await.ok()?;
    serde_json::from_slice(&body).ok()
}
