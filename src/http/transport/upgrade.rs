//! Upgrades: after status 101, another protocol takes over the connection.
//!
//! In this crate's own server, the new protocol runs in the connection's task. So it still counts towards
//! [`Limits::connections`], and a stopping server waits for it. If another application serves the API through
//! its own router, the protocol runs in a new task.

use std::pin::Pin;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use super::limits::Limits;
use super::response::ApiResponse;
use super::write_timeout::WriteTimeout;

/// A connection that has been upgraded from HTTP to another protocol. A write fails if it is blocked for
/// [`Limits::write_timeout`].
pub(crate) type UpgradedStream = WriteTimeout<TokioIo<Upgraded>>;

/// Future that completes when the server stops. It must not be polled after that.
pub(crate) type StopSignal = BoxedTask;

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

type ProtocolRunner = Box<dyn FnOnce(StopSignal) -> BoxedTask + Send>;

/// Request extension in which a handler that accepts an upgrade stores the code for the new protocol. The
/// connection's task runs that code once HTTP has ended.
#[derive(Clone, Default)]
pub(super) struct UpgradeSlot(Arc<Mutex<Option<ProtocolRunner>>>);

impl UpgradeSlot {
    /// Runs the protocol, if a handler has accepted an upgrade.
    pub(super) async fn run(self, stop: impl Future<Output = ()> + Send + 'static) {
        let protocol = self.0.lock().take();
        if let Some(protocol) = protocol {
            protocol(Box::pin(stop)).await;
        }
    }
}

/// A client's request to switch its connection to another protocol, which a handler may accept.
pub(crate) struct Upgrade {
    stream: OnUpgrade,
    upgrade_slot: Option<UpgradeSlot>,
}

impl Upgrade {
    /// Returns the requested upgrade. `None` if the request is not an upgrade request, or if the server or
    /// the HTTP version does not support upgrades.
    pub(crate) fn of(parts: &Parts) -> Option<Self> {
        let stream = parts.extensions.get::<OnUpgrade>()?.clone();
        Some(Self { stream, upgrade_slot: parts.extensions.get().cloned() })
    }

    /// Accepts the upgrade, and returns the response with status 101. Once the response has been sent,
    /// `serve` is called with the connection.
    pub(crate) fn accept<F: Future<Output = ()> + Send + 'static>(
        self,
        protocol: HeaderValue,
        limits: &Limits,
        serve: impl FnOnce(UpgradedStream, StopSignal) -> F + Send + 'static,
    ) -> ApiResponse {
        let Self { stream, upgrade_slot } = self;
        let write_timeout = limits.write_timeout;
        let run = move |stop: StopSignal| -> BoxedTask {
            Box::pin(async move {
                // An error means that the client disconnected before it received the response.
                if let Ok(stream) = stream.await {
                    serve(WriteTimeout::new(TokioIo::new(stream), write_timeout), stop).await;
                }
            })
        };

        match upgrade_slot {
            Some(upgrade_slot) => *upgrade_slot.0.lock() = Some(Box::new(run)),
            // Another application's server gives no shutdown signal, so `StopSignal` never completes.
            None => drop(tokio::spawn(run(Box::pin(std::future::pending())))),
        }

        let mut response = ApiResponse::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(UPGRADE, protocol);
        response
    }
}

/// Whether the header `Upgrade` of a request lists `protocol`.
pub(crate) fn is_offered(parts: &Parts, protocol: &str) -> bool {
    let lists = parts.headers.get_all(UPGRADE).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|offer| offer.trim().eq_ignore_ascii_case(protocol))
}
