//! Upgrades: after status 101, another protocol takes over the connection.
//!
//! In a server of this crate, the protocol runs in the task of the connection. So it counts towards
//! [`Limits::connections`], and a server that stops waits for it. In the router of another application, it gets a task
//! of its own.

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

/// Connection after status 101. A write fails after [`Limits::write_timeout`].
pub(crate) type UpgradedStream = WriteTimeout<TokioIo<Upgraded>>;

/// Future that completes when the server stops. It must not be polled after that.
pub(crate) type Stop = Task;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

type Protocol = Box<dyn FnOnce(Stop) -> Task + Send>;

/// Request extension through which the task of a connection gets the protocol that follows HTTP.
#[derive(Clone, Default)]
pub(super) struct Successor(Arc<Mutex<Option<Protocol>>>);

impl Successor {
    /// Runs the protocol, if a handler has accepted an upgrade.
    pub(super) async fn run(self, stop: impl Future<Output = ()> + Send + 'static) {
        let protocol = self.0.lock().take();
        if let Some(protocol) = protocol {
            protocol(Box::pin(stop)).await;
        }
    }
}

/// Possible upgrade of a request's connection.
pub(crate) struct Upgrade {
    stream: OnUpgrade,
    successor: Option<Successor>,
}

impl Upgrade {
    /// Returns `None` if the request asks for no upgrade, or if its server or its version of HTTP has none.
    pub(crate) fn of(parts: &Parts) -> Option<Self> {
        let stream = parts.extensions.get::<OnUpgrade>()?.clone();
        Some(Self { stream, successor: parts.extensions.get().cloned() })
    }

    /// Returns the response with status 101. When it is sent, `serve` gets the connection.
    pub(crate) fn accept<F: Future<Output = ()> + Send + 'static>(
        self,
        protocol: HeaderValue,
        limits: &Limits,
        serve: impl FnOnce(UpgradedStream, Stop) -> F + Send + 'static,
    ) -> ApiResponse {
        let (Self { stream, successor }, write_timeout) = (self, limits.write_timeout);
        let run = move |stop: Stop| -> Task {
            Box::pin(async move {
                // After an error, the client has left before it got the response.
                if let Ok(stream) = stream.await {
                    serve(WriteTimeout::new(TokioIo::new(stream), write_timeout), stop).await;
                }
            })
        };
        match successor {
            Some(successor) => *successor.0.lock() = Some(Box::new(run)),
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
