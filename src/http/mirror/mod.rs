//! `GET /spinney/v1/mirror`: the member's side of the [protocol of mirrors](crate::engine::mirror::protocol).
//!
//! ```text
//!   upgrade ─► Hello ─► greeting: linearizable read, rights, fence, resume or image ─► session
//!
//!   session   mirror ─► socket ─► rights ─► requests ─► engine
//!                          ▲                   │ answers    │ changes
//!                          └───────────────────┴── feed ◄───┘ one watch for each prefix
//! ```
//! One task serves each connection. It has no queue: while a mirror reads slowly, its watches lag, and catch up from
//! the history or end in an image.
//!
//! Invariants:
//! - A position is an index at which the tree was between two commands, and follows all changes up to it.
//! - An answer follows a position that the store had after the result.
//! - No content is sent, and no request starts, by rights that an earlier change of the users has revoked.
//! - A write is applied only before its deadline, and only while the fence of its connection is absent.
//! - A `Goodbye` is sent only if each write has its answer.

mod announcer;
mod deadlines;
mod feed;
mod greeting;
mod login;
mod refusals;
mod requests;
mod rights;
mod session;
mod socket;

use std::sync::Arc;

use axum::http::header::UPGRADE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use tokio::sync::Semaphore;

use super::auth::describe_sender;
use super::context::ApiContext;
use super::v2::error::ApiError;
use crate::engine::mirror::protocol;
use crate::http::transport::connection::Client;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::transport::upgrade::{self, Upgrade};
use login::{Login, WRONG_CREDENTIALS};
use refusals::Refusals;
use socket::SharedFrames;

/// Maximum number of images that are sent at the same time to mirrors without a request. After a restart of the
/// cluster, all mirrors may need one, and each image keeps a view of the tree.
const IMAGES_MAX: usize = 8;

/// State that the connections of all mirrors of a server share.
pub(super) struct Mirrors {
    /// Each session holds a clone.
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

    /// Number of connections that this server has refused or ended for their credentials or rights.
    pub(super) fn refused(&self) -> u64 {
        self.refusals.total()
    }
}

/// Handles the request with which a mirror connects.
pub(super) async fn handle(context: &Arc<ApiContext>, parts: &Parts) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    // Version 2 only adds kinds of frames, so one session serves both.
    let known = [protocol::UPGRADE, protocol::UPGRADE_1];
    let Some(protocol) = known.into_iter().find(|protocol| upgrade::is_offered(parts, protocol)) else {
        let message = format!(
            "this path is for `Store::connect`, and needs the header `Upgrade: {}`; a proxy has to pass it on",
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

    // A password can wait long for its turn to be hashed, and the mirror may find another member meanwhile. It has to leave
    // the queue then. Otherwise each server would hash the passwords of all mirrors after a restart.
    let login = match parts.extensions.get::<Client>() {
        None => Login::new(context, parts).await,
        Some(client) => tokio::select! {
            biased;
            login = Login::new(context, parts) => {
                client.connection.set_waiting(false);
                login
            }
            () = client.connection.half_closed() => {
                return response::message(StatusCode::REQUEST_TIMEOUT, "the mirror has closed its connection");
            }
        },
    };
    let Some(login) = login else {
        refusals::record(context, &describe_sender(context, parts), WRONG_CREDENTIALS);
        return ApiError::unauthorized().into_response();
    };
    let shared = Arc::clone(context);
    upgrade.accept(HeaderValue::from_static(protocol), context.limits(), move |stream, stop| async move {
        session::serve(&shared, protocol, login, stream, stop).await;
    })
}
