//! Calls: what happens around a handler, by the kind of its method.
//!
//! The future of a handler is dropped when its client leaves or its time is over. That of a handler that waits is also
//! dropped when the server stops, and when the member loses a leader that the client requires.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Version;
use axum::http::request::Parts;
use tokio::time::sleep;

use super::auth::Rights;
use super::wire::{self, Code, Encoding, Message, Requests, Responses, Status};
use crate::http::context::{ApiContext, WatchPermit};
use crate::http::transport::busy_poll::Load;
use crate::http::transport::connection::{Client, Shutdown};
use crate::http::transport::memory::{BuffersFull, Prepaid, SMALL_BYTES_MAX};
use crate::http::transport::request_body::{self, BodyError};
use crate::http::transport::response::ApiResponse;
use crate::http::transport::waiting::Waits;
use crate::store::Store;

/// Size from which a response is encoded on another thread, because that would delay other clients by a millisecond.
const LARGE_RESPONSE_BYTES: usize = 256 << 10;

/// Interval between the checks for a leader. As in etcd, a call ends at the third failed check in a row, so it outlasts
/// an election.
const LEADER_INTERVAL: Duration = Duration::from_secs(1);
const LEADER_CHECKS: u32 = 3;

/// Future of the response to a call.
pub(super) type Answer = Pin<Box<dyn Future<Output = Result<ApiResponse, Status>> + Send>>;

/// The server and the client of a call.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) context: Arc<ApiContext>,
    pub(super) parts: Parts,
    pub(super) load: Load,
    pub(super) prepaid: Prepaid,
}

impl Call {
    pub(super) fn store(&self) -> &Store {
        self.context.store()
    }

    /// Reserves the memory of the response, until that is sent. Call it at most once, before building the message.
    pub(super) async fn reserve_response(&self, bytes: usize) -> Result<(), BuffersFull> {
        self.context.memory().prepay(&self.prepaid, bytes).await
    }

    /// Whether the client has set the metadata `hasleader`.
    pub(super) fn requires_leader(&self) -> bool {
        ["hasleader", "grpc-metadata-hasleader"]
            .into_iter()
            .any(|name| self.parts.headers.get(name).is_some_and(|value| value == "true"))
    }

    /// Completes when a client of HTTP/1 has closed its sending side. HTTP/2 drops the call of a client that leaves.
    fn half_closed(&self) -> impl Future<Output = ()> + use<> {
        let client = self.parts.extensions.get::<Client>().filter(|_| self.parts.version < Version::HTTP_2);
        if_any(client.cloned().map(|client| async move { client.connection.half_closed().await }))
    }

    /// Returns a future that completes when a call that waits has to end. It holds a permit of `Limits::waits`.
    fn interruption(&self) -> Result<impl Future<Output = Status> + use<>, Status> {
        let permit: WatchPermit = self.context.watch_permit().or(Err(Status::TOO_MANY_REQUESTS))?;
        let shutdown = self.parts.extensions.get::<Shutdown>().cloned();
        let store = self.requires_leader().then(|| self.store().clone());
        Ok(async move {
            let _permit = permit;
            tokio::select! {
                () = if_any(shutdown.map(Shutdown::begun)) => Status::STOPPED,
                () = if_any(store.map(leader_lost)) => Status::NO_LEADER,
            }
        })
    }
}

/// Completes when `event` does, and never if there is none.
async fn if_any(event: Option<impl Future<Output = ()>>) {
    match event {
        Some(event) => event.await,
        None => pending().await,
    }
}

/// A call whose body is not read yet.
pub(super) struct Exchange {
    pub(super) call: Call,
    pub(super) encoding: Encoding,
    pub(super) body: Body,
    /// Whether the handler may wait for any time. Its request then has to be so small that it reserves no memory.
    pub(super) waits: bool,
}

impl Exchange {
    /// Serves a method with one request and one response.
    pub(super) fn unary<Q, R, F>(self, handler: impl FnOnce(Call, Q) -> F + Send + 'static) -> Answer
    where
        Q: Message + Default,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send,
    {
        let Self { call, encoding, mut body, waits } = self;
        Box::pin(async move {
            let (context, mut request) = (Arc::clone(&call.context), Q::default());
            let _account = context.memory().meter(&mut body, encoding.expansion());
            let mut limits = context.limits().clone();
            limits.body_bytes = if waits { SMALL_BYTES_MAX } else { limits.body_bytes };
            let input = request_body::read(&mut body, &limits).await.map_err(|error| match error {
                BodyError::TooLarge { .. } => Status::REQUEST_TOO_LARGE,
                BodyError::BuffersFull => Status::TOO_MANY_REQUESTS,
                BodyError::TooSlow { .. } | BodyError::Aborted(_) => {
                    Status::new(Code::InvalidArgument, error)
                }
            })?;
            encoding.decode(&mut request, input)?;
            let prepaid = call.prepaid.clone();
            let message = Box::new(handler(call, request).await?);
            let mut response = respond(&context, encoding, message).await?;
            response.extensions_mut().insert(prepaid);
            Ok(response)
        })
    }

    /// Serves a method whose one response may take any time, such as that of a lock.
    pub(super) fn waiting<Q, R, F>(self, handler: impl FnOnce(Call, Q) -> F + Send + 'static) -> Answer
    where
        Q: Message + Default,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send,
    {
        Self { waits: true, ..self }.unary(async |call, request| {
            let (interruption, half_closed) = (call.interruption()?, call.half_closed());
            tokio::select! {
                biased;
                result = handler(call, request) => result,
                status = interruption => Err(status),
                () = half_closed => Err(Status::new(Code::Unavailable, "the client has closed the connection")),
            }
        })
    }

    /// Serves a method with a stream of responses.
    pub(super) fn stream<Q, R, F>(self, handler: fn(Call, Requests<Q>, Responses<R>) -> F) -> Answer
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let Self { call, encoding, body, .. } = self;
        Box::pin(async move {
            // A client without any right gets the refusals of its first requests, but cannot keep its permit.
            let refusal = Rights::of(&call).await.and_then(|rights| rights.check_user()).err();
            let grace = call.context.limits().body_timeout / 3;
            let (interruption, timeout) = (call.interruption()?, wire::timeout(&call.parts.headers));
            let (requests, memory) = (Requests::new(encoding, body), call.context.memory().clone());
            let body = wire::stream_body(encoding, memory, call.half_closed(), async move |responses| {
                tokio::select! {
                    biased;
                    status = interruption => Err(status),
                    result = within(timeout, handler(call, requests, responses)) => result,
                    Some(status) = async { refusal.as_ref()?; sleep(grace).await; refusal } => Err(status),
                }
            });
            let mut response = encoding.response(body.await?);
            response.extensions_mut().insert(Waits);
            Ok(response)
        })
    }
}

/// Runs `work` for at most the time that the client allows.
pub(super) async fn within<T>(
    timeout: Option<Duration>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(timeout) = timeout else { return work.await };
    let result = tokio::time::timeout(timeout, work).await;
    result.unwrap_or_else(|_| Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded")))
}

async fn respond(
    context: &ApiContext,
    encoding: Encoding,
    message: Box<dyn Message>,
) -> Result<ApiResponse, Status> {
    let bytes = wire::estimated_bytes(&*message);
    let encode = move || encoding.response(wire::response_body(encoding, &*message, bytes + bytes / 16 + 16));
    if bytes < LARGE_RESPONSE_BYTES {
        return Ok(encode());
    }
    // Clients repeat a call after `Unavailable`, but this one may have written.
    context.threads().run(encode).await.map_err(|error| Status::new(Code::Internal, error))
}

async fn leader_lost(store: Store) {
    let mut failed = 0;
    while failed < LEADER_CHECKS {
        sleep(LEADER_INTERVAL).await;
        failed = if store.leader_and_version().0 { 0 } else { failed + 1 };
    }
}
