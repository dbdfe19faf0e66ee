//! Serves mirrors at `GET /spinney/v1/mirror`.
//!
//! A *mirror* is a store in another process that keeps a live copy of some directories, its *prefixes*, and
//! forwards its writes to a member. This folder is the member's side of their
//! [protocol]. Start reading at [`handle`], and continue in `session.rs`.
//!
//! ```text
//!   upgrade ─► Hello ─► handshake: linearizable read, authorization, fence, resume or image ─► session
//!
//!   session   mirror ─► socket ─► authorization ─► requests ─► engine
//!                          ▲                          │ responses  │ changes
//!                          └──────────────────────────┴── feed ◄───┘ one watch for each prefix
//! ```
//!
//! One task serves each connection. The task keeps no queue of outgoing changes. If a mirror reads slowly,
//! its watches fall behind and later catch up from the store's history. If the history no longer reaches back
//! far enough, the mirror receives a new image.
//!
//! # Terms
//!
//! - An *image* is a full copy of the prefixes.
//! - A *position* tells the mirror up to which index of the store its copy is complete.
//! - A *fence* is a key that blocks all writes from one connection. When a connection breaks with writes in
//!   flight, the mirror asks its next member to create the fence, so that those writes cannot be applied
//!   late.
//!
//! # Invariants
//!
//! - A position never lies in the middle of a command, and is sent after all changes up to it.
//! - Before the response to a request, the mirror is sent all changes that the store had applied when the
//!   request finished. A mirror can therefore read its own writes.
//! - Once a permission is revoked, no later content is sent and no later write is applied on the basis of
//!   that permission.
//! - A write is applied only before its deadline, and only while its connection is not fenced.
//! - `Goodbye` is sent only after the responses to all writes that were started.

mod authorization;
mod feed;
mod handshake;
mod login;
mod redaction;
mod requests;
mod session;
mod socket;

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::UPGRADE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::auth::describe_sender;
use super::context::ApiContext;
use super::transport::connection::Client;
use super::transport::response::{self, ApiResponse};
use super::transport::upgrade::{self, Upgrade};
use super::v2::error::ApiError;
use crate::engine::mirror::protocol;
use login::{MirrorLogin, WRONG_CREDENTIALS};
use socket::SharedFrames;

/// Maximum number of images that are sent at the same time. The limit exists because all mirrors may need an
/// image after a cluster restart, and each image keeps a view of the tree in memory. A mirror with a pending
/// request bypasses the limit.
const IMAGES_MAX: usize = 8;

/// State shared by all mirror connections of a server.
pub(super) struct Mirrors {
    /// Counts the connected mirrors: each session holds a clone of this `Arc`.
    sessions: Arc<()>,
    image_permits: Semaphore,
    frames: SharedFrames,
    refusals: Refusals,
}

impl Mirrors {
    pub(super) fn new() -> Self {
        Self {
            sessions: Arc::new(()),
            image_permits: Semaphore::new(IMAGES_MAX),
            frames: SharedFrames::default(),
            refusals: Refusals::default(),
        }
    }

    /// Number of mirrors that this server has accepted and still serves.
    pub(super) fn connected(&self) -> usize {
        Arc::strong_count(&self.sessions) - 1
    }

    /// Number of mirror connections that were refused or closed because of wrong credentials or missing
    /// permissions.
    pub(super) fn refused(&self) -> u64 {
        self.refusals.total()
    }
}

/// Authenticates the HTTP request with which a mirror connects, and upgrades it to the mirror protocol.
pub(super) async fn handle(context: &Arc<ApiContext>, parts: &Parts) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }

    let versions = [protocol::UPGRADE, protocol::PREVIOUS_UPGRADE];
    let Some(version) = versions.into_iter().find(|version| upgrade::is_offered(parts, version)) else {
        let message = format!(
            "this path is for `Store::connect`, and needs the header `Upgrade: {}`; a proxy has to pass it on, \
             and an older mirror needs an upgrade",
            protocol::UPGRADE
        );
        let mut response = response::message(StatusCode::UPGRADE_REQUIRED, message);
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol::UPGRADE));
        return response;
    };
    let Some(upgrade) = Upgrade::of(parts) else {
        let message = "this connection cannot be upgraded: use HTTP/1.1, and a server with upgrades, such as \
                       `axum::serve` or `Server::start`";
        return response::message(StatusCode::NOT_IMPLEMENTED, message);
    };

    // Verifying the password can involve a long wait in a queue, during which the mirror may give up and try
    // another member. Leave the queue if the mirror disconnects. Otherwise, after a restart, every server
    // would hash the passwords of all mirrors.
    let login = match parts.extensions.get::<Client>() {
        None => MirrorLogin::new(context, parts).await,
        Some(client) => tokio::select! {
            biased;
            login = MirrorLogin::new(context, parts) => {
                client.connection.set_waiting(false);
                login
            }
            () = client.connection.half_closed() => {
                return response::message(StatusCode::REQUEST_TIMEOUT, "the mirror has closed its connection");
            }
        },
    };
    let Some(login) = login else {
        record_refusal(context, &describe_sender(context, parts), WRONG_CREDENTIALS);
        return ApiError::unauthorized().into_response();
    };

    let shared = Arc::clone(context);
    upgrade.accept(HeaderValue::from_static(version), context.limits(), move |stream, stop| async move {
        session::serve(&shared, login, stream, version == protocol::UPGRADE, stop).await;
    })
}

/// Minimum interval between two log lines about refused mirrors. There can be thousands of them, and they
/// keep retrying.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts the mirrors that the server has refused since it started, and limits how often that is logged.
#[derive(Default)]
struct Refusals(Mutex<RefusalCounts>);

#[derive(Default)]
struct RefusalCounts {
    total: u64,
    logged_at: Option<Instant>,
}

impl Refusals {
    fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// Counts a refusal. Returns the new total if it should be logged, or `None` if one was logged recently.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut counts = self.0.lock();
        counts.total += 1;
        if counts.logged_at.is_some_and(|logged_at| now < logged_at + LOG_INTERVAL) {
            return None;
        }
        counts.logged_at = Some(now);
        Some(counts.total)
    }
}

/// Counts a refused mirror, and logs it unless one was logged recently. `client` describes its user and
/// address.
fn record_refusal(context: &ApiContext, client: &str, reason: &str) {
    let Some(total) = context.mirrors().refusals.count(Instant::now()) else { return };
    // The reason can quote a key chosen by the client. Replace control characters, so that the client cannot
    // forge a log line.
    let reason = reason.replace(char::is_control, " ");
    let line = format!("refused a mirror of {client}: {reason} (refusals so far: {total})");
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "spinney::mirrors", "{line}");
    if let Some(log) = context.info().log {
        log(&line);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn all_refusals_are_counted_and_few_are_logged() {
        let refusals = Refusals::default();
        let start = Instant::now();
        let logged = (0..25).filter_map(|second| refusals.count(start + Duration::from_secs(second)));
        assert_eq!(logged.collect::<Vec<_>>(), [1, 11, 21]);
        assert_eq!(refusals.total(), 25);
    }
}
