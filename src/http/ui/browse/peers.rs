//! [`Peers`]: what only the other members know of themselves, from their `/spinney/v1/status`.
//!
//! They are asked at their client URLs without TLS, with no credentials, and only while a client wants to know.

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

/// Maximum wait for a peer. The cluster is shown without its answer afterwards.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which answers are reused, so that many tabs cost the peers no more than one.
const REUSE: Duration = Duration::from_secs(1);

/// Maximum size of an answer: far more than a status with all problems.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Part of the status of a member.
#[derive(Clone, Deserialize)]
pub(super) struct Progress {
    pub(super) cluster: String,
    pub(super) member: String,
    pub(super) applied: u64,
    pub(super) mirrors: Option<usize>,
}

/// The last answers, and the time at which they were asked for.
#[derive(Default)]
pub(crate) struct Peers(Mutex<(Option<Instant>, Vec<Progress>)>);

impl Peers {
    /// Returns the recent answers of the members at `urls`, in any order.
    pub(super) async fn ask(&self, urls: Vec<String>) -> Vec<Progress> {
        let (asked, answers) = &mut *self.0.lock().await;
        if asked.is_none_or(|asked| asked.elapsed() >= REUSE) {
            *asked = Some(Instant::now());
            let requests: JoinSet<_> = urls.into_iter().map(|url| timeout(TIMEOUT, status(url))).collect();
            *answers = requests.join_all().await.into_iter().flatten().flatten().collect();
        }
        answers.clone()
    }
}

async fn status(url: String) -> Option<Progress> {
    let address = UrlParts::of(&url).address;
    let (host, port) = split_port(address);
    let stream = dial::connect(host, port?.parse().ok()?, TIMEOUT).await.ok()?;
    let request = Request::get("/spinney/v1/status").header(HOST, address).body(Body::empty()).ok()?;
    let response = dial::http_handshake(stream).await.ok()?.send_request(request).await.ok()?;
    let body = axum::body::to_bytes(Body::new(response.into_body()), ANSWER_BYTES_MAX).await.ok()?;
    serde_json::from_slice(&body).ok()
}
