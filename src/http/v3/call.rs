//! Runs the handler of a v3 method: decodes the request, enforces the limits, and encodes the response.
//!
//! A handler is cancelled by dropping its future. That happens when the client disconnects or its timeout
//! expires. Handlers that can wait indefinitely, such as locks and streams, are also cancelled when the
//! server shuts down, and when the member loses its leader although the client has set `hasleader`.

use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderName, Version};
use tokio::time::sleep;

use super::wire::messages::ResponseHeader;
use super::wire::{self, Code, Encoding, Message, Requests, Responses, Status};
use crate::consensus::wal::Identity;
use crate::http::auth::token::TokenAge;
use crate::http::auth::{EffectivePermissions, Requester};
use crate::http::context::{ApiContext, WatchPermit};
use crate::http::transport::busy_poll::Load;
use crate::http::transport::connection::{Client, Shutdown};
use crate::http::transport::memory::{BuffersFull, ResponseReservation, SMALL_BYTES_MAX};
use crate::http::transport::request_body::{self, BodyError};
use crate::http::transport::response::ApiResponse;
use crate::http::transport::waiting::WaitsForEvents;
use crate::state::tree::v3::Revision;
use crate::store::Store;

/// A response of at least this size is encoded on another thread, because encoding it would delay the other
/// clients of this thread by about a millisecond.
const LARGE_RESPONSE_BYTES: usize = 256 << 10;

/// How often a long-running call checks that the member has a leader, if its client requires one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// As in etcd, a call fails only after this many consecutive checks have found no leader, so that it survives
/// an ordinary election.
const LEADER_CHECKS: u32 = 3;

/// Future of the response to a call.
pub(super) type ResponseFuture = Pin<Box<dyn Future<Output = Result<ApiResponse, Status>> + Send>>;

/// Decodes a request, and runs the handler of a method that has a single response.
type UnaryHandler = Box<dyn FnOnce(Call, Bytes) -> MessageFuture + Send>;
type MessageFuture = Pin<Box<dyn Future<Output = Result<Box<dyn Message>, Status>> + Send>>;

/// What a handler needs besides the request message: the server's state and the head of the HTTP request.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) context: Arc<ApiContext>,
    pub(super) parts: Arc<Parts>,
    pub(super) load: Load,
    pub(super) token_age: TokenAge,
    /// The memory that the handler has reserved for its response.
    pub(super) response_reservation: ResponseReservation,
}

impl Call {
    pub(super) fn store(&self) -> &Store {
        self.context.store()
    }

    pub(super) fn requester(&self) -> Requester<'_> {
        Requester::with_tokens(&self.context, &self.parts, self.token_age)
    }

    /// Verifies the caller's credentials, and returns its permissions on this member, which may be stale. A
    /// token that another member has just issued is accepted.
    pub(super) async fn local_permissions(&self) -> Result<EffectivePermissions, Status> {
        let mut permissions = self.requester().local_permissions().await;
        self.requester()
            .admit(&mut permissions, |permissions| permissions.check_credentials().map_err(Status::from))
            .await?;
        Ok(permissions)
    }

    /// Checks that the caller has the role `root`, or that authentication is disabled. Like a serializable
    /// read, this relies on the users that this member knows, so it works without a leader.
    pub(super) async fn require_root(&self) -> Result<(), Status> {
        Ok(self.local_permissions().await?.check_root()?)
    }

    /// Catches up with the leader, and then does the same as [`Self::require_root`]. Afterwards, this member
    /// knows of all changes of keys, users and members that were acknowledged before the call.
    pub(super) async fn catch_up_as_root(&self) -> Result<(), Status> {
        self.store().catch_up_with_leader().await?;
        self.require_root().await
    }

    /// Returns the header of a response that shows the store at `revision`.
    pub(super) fn header(&self, revision: Revision) -> ResponseHeader {
        let Identity { cluster, member } = self.store().identity();

        // A new leader appends an entry right away, so the term of the last applied entry is the current
        // term.
        let (_, term) = self.store().last_applied();
        ResponseHeader {
            cluster_id: cluster.short(),
            member_id: member.get(),
            revision,
            raft_term: term.get(),
        }
    }

    /// Returns a header with this member's current revision.
    pub(super) fn current_header(&self) -> ResponseHeader {
        self.header(self.store().v3_view().map_or(0, |view| view.revision))
    }

    /// Reserves `bytes` of memory until the response has been sent. Call this at most once, before building
    /// the response.
    pub(super) async fn reserve_response(&self, bytes: usize) -> Result<(), BuffersFull> {
        self.context.memory().reserve_ahead(&self.response_reservation, bytes).await
    }

    /// Whether the client has set etcd's metadata `hasleader`, which makes the call fail while this member
    /// has no leader.
    pub(super) fn requires_leader(&self) -> bool {
        static NAMES: [HeaderName; 2] =
            [HeaderName::from_static("hasleader"), HeaderName::from_static("grpc-metadata-hasleader")];
        NAMES.iter().any(|name| self.parts.headers.get(name).is_some_and(|value| value == "true"))
    }

    /// Completes when an HTTP/1 client has closed its sending side. With HTTP/2 it never completes, because
    /// there the server drops the call by itself when the client disconnects.
    fn half_closed(&self) -> impl Future<Output = ()> + use<> {
        let is_http1 = self.parts.version < Version::HTTP_2;
        let client = if is_http1 { self.parts.extensions.get::<Client>() } else { None };
        or_pending(client.cloned().map(|client| async move { client.connection.half_closed().await }))
    }

    /// Returns a future that yields an error status when a long-running call must end, because the server is
    /// shutting down or a required leader is lost. The future holds one of the permits that limit the number
    /// of waiting calls (`Limits::waits`). Fails if no permit is free.
    fn interruption(&self) -> Result<impl Future<Output = Status> + use<>, Status> {
        let permit: WatchPermit = self.context.watch_permit().or(Err(Status::TOO_MANY_REQUESTS))?;
        let shutdown = self.parts.extensions.get::<Shutdown>().cloned();
        let store = if self.requires_leader() { Some(self.store().clone()) } else { None };
        Ok(async move {
            let _permit = permit;
            tokio::select! {
                () = or_pending(shutdown.map(Shutdown::begun)) => Status::STOPPED,
                () = or_pending(store.map(wait_for_leader_loss)) => Status::NO_LEADER,
            }
        })
    }
}

/// Awaits `event`. Never completes if `event` is `None`.
async fn or_pending(event: Option<impl Future<Output = ()>>) {
    match event {
        Some(event) => event.await,
        None => pending().await,
    }
}

/// An incoming call whose request body has not been read yet.
pub(super) struct IncomingCall {
    pub(super) call: Call,
    pub(super) encoding: Encoding,
    pub(super) body: Body,
    /// Whether the handler may wait indefinitely. If so, only a small request is accepted, because a large
    /// request would hold on to its memory reservation for the whole wait.
    pub(super) waits: bool,
}

impl IncomingCall {
    /// Lets this call accept a token that has expired, but is otherwise valid.
    pub(super) fn with_expired_tokens(mut self) -> Self {
        self.call.token_age = TokenAge::Any;
        self
    }

    /// Serves a method with one request and one response.
    pub(super) fn unary<Q, R, F>(self, handler: impl FnOnce(Call, Q) -> F + Send + 'static) -> ResponseFuture
    where
        Q: Message + Default,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send,
    {
        let encoding = self.encoding;
        self.serve_unary(Box::new(move |call, input| {
            Box::pin(async move {
                let mut request = Q::default();
                encoding.decode(&mut request, input)?;
                Ok(Box::new(handler(call, request).await?) as Box<dyn Message>)
            })
        }))
    }

    /// The part of [`unary`](Self::unary) that all methods share. It is not generic, so that it is compiled
    /// only once.
    fn serve_unary(self, handler: UnaryHandler) -> ResponseFuture {
        let Self { call, encoding, mut body, waits } = self;
        Box::pin(async move {
            let context = Arc::clone(&call.context);
            let _request_memory = context.memory().meter(&mut body, encoding.expansion());
            let mut limits = context.limits().clone();
            if waits {
                limits.body_bytes = SMALL_BYTES_MAX;
            }
            let input = request_body::read(&mut body, &limits).await.map_err(|error| match error {
                BodyError::TooLarge { .. } => Status::REQUEST_TOO_LARGE,
                BodyError::BuffersFull => Status::TOO_MANY_REQUESTS,
                BodyError::TooSlow { .. } | BodyError::Aborted(_) => {
                    Status::new(Code::InvalidArgument, error)
                }
            })?;

            let response_reservation = call.response_reservation.clone();
            let message = handler(call, input).await?;
            let mut response = respond(&context, encoding, message).await?;
            if response_reservation.is_reserved() {
                response.extensions_mut().insert(response_reservation);
            }
            Ok(response)
        })
    }

    /// Serves a method that may wait indefinitely before sending its single response, such as `Lock`.
    pub(super) fn waiting<Q, R, F>(
        self,
        handler: impl FnOnce(Call, Q) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        Q: Message + Default,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send,
    {
        Self { waits: true, ..self }.unary(async |call, request| {
            let interruption = call.interruption()?;
            let half_closed = call.half_closed();
            tokio::select! {
                biased;
                result = handler(call, request) => result,
                status = interruption => Err(status),
                () = half_closed => Err(Status::new(Code::Unavailable, "the client has closed the connection")),
            }
        })
    }

    /// Serves a method whose stream of responses is one large download. Unlike a watch, a download is subject
    /// to the write timeout, so that a client that stops reading cannot keep its resources forever.
    pub(super) fn download<Q, R, F>(self, handler: fn(Call, Requests<Q>, Responses<R>) -> F) -> ResponseFuture
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let response = self.stream(handler);
        Box::pin(async move {
            let mut response = response.await?;
            response.extensions_mut().remove::<WaitsForEvents>();
            Ok(response)
        })
    }

    /// Serves a method with a stream of responses.
    pub(super) fn stream<Q, R, F>(self, handler: fn(Call, Requests<Q>, Responses<R>) -> F) -> ResponseFuture
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let Self { call, encoding, body, .. } = self;
        Box::pin(async move {
            // A client without any permissions may open a stream, so that it can read why its first requests
            // are refused. The stream is closed after a grace period, so that such a client cannot occupy one
            // of the limited permits for waiting calls.
            let refusal =
                call.local_permissions().await.and_then(|permissions| Ok(permissions.check_user()?)).err();
            let grace = call.context.limits().body_timeout / 3;

            let interruption = call.interruption()?;
            let timeout = wire::timeout(&call.parts.headers);
            let requests = Requests::new(encoding, body);
            let memory = call.context.memory().clone();

            let body = wire::stream_body(encoding, memory, call.half_closed(), async move |responses| {
                tokio::select! {
                    biased;
                    status = interruption => Err(status),
                    result = with_timeout(timeout, handler(call, requests, responses)) => result,
                    status = fail_after(grace, refusal) => Err(status),
                }
            });

            let mut response = encoding.response(body.await?);
            response.extensions_mut().insert(WaitsForEvents);
            Ok(response)
        })
    }
}

/// Returns the status in `refusal` after `delay`. Never completes if `refusal` is `None`.
async fn fail_after(delay: Duration, refusal: Option<Status>) -> Status {
    let Some(status) = refusal else { return pending().await };
    sleep(delay).await;
    status
}

/// Runs `work`, and fails with `DeadlineExceeded` if it takes longer than the client's `timeout`.
pub(super) async fn with_timeout<T>(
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
    // The estimate can be slightly too low, so give the buffer some spare capacity.
    let capacity = bytes + bytes / 16 + 16;
    let encode = move || encoding.response(wire::response_body(encoding, &*message, capacity));
    if bytes < LARGE_RESPONSE_BYTES {
        return Ok(encode());
    }
    // Report a failure as `Internal`. Clients retry after `Unavailable`, but this call may already have
    // written.
    context.threads().run(encode).await.map_err(|error| Status::new(Code::Internal, error))
}

/// Completes once the member has been without a leader for [`LEADER_CHECKS`] consecutive checks.
async fn wait_for_leader_loss(store: Store) {
    let mut failed = 0;
    while failed < LEADER_CHECKS {
        sleep(LEADER_CHECK_INTERVAL).await;
        let has_leader = store.works_with_leader();
        failed = if has_leader { 0 } else { failed + 1 };
    }
}

/// A token that a call's future holds for as long as it needs the result of its work.
///
/// Dropping the future, for example at the client's deadline, does not by itself stop the work that the call
/// has moved to another thread. That work has to poll its [`Cancellation`].
#[derive(Default)]
pub(super) struct CancelOnDrop(Arc<()>);

/// Tells offloaded work whether the [`CancelOnDrop`] has been dropped. The check is cheap enough to run for
/// each key.
pub(super) struct Cancellation(Weak<()>);

impl CancelOnDrop {
    pub(super) fn cancellation(&self) -> Cancellation {
        Cancellation(Arc::downgrade(&self.0))
    }
}

impl Cancellation {
    pub(super) fn is_cancelled(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Fails if the call has ended. No client receives this error.
    pub(super) fn check(&self) -> Result<(), Status> {
        if self.is_cancelled() {
            Err(Status::new(Code::DeadlineExceeded, "the call has ended"))
        } else {
            Ok(())
        }
    }
}
