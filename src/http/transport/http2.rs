//! Serves HTTP/2, which gRPC requires. A connection uses HTTP/2 if it starts with the HTTP/2 preface, with or
//! without TLS.
//!
//! ```text
//!   ClientStream ─► h2 ─► a task for each stream ─► handler ─► TimedBody or EventBody
//! ```
//! HTTP/2 lets a client open many streams, and stop reading any one of them. Three rules ensure that
//! [`Limits`] still bound the server's memory:
//!
//! - Each stream holds a permit from a server-wide semaphore, until its response has been sent or begins to
//!   wait for events.
//! - A connection is closed if a chunk of an ordinary response stays unsent for [`Limits::write_timeout`].
//! - A connection without streams is closed after [`Limits::head_timeout`].
//!
//! Unread request data is bounded by flow control: see [`http2_stream`].
//!
//! Both timeouts are checked periodically, so they can take up to twice as long to fire.
//!
//! A response that waits for events may stay unread indefinitely, as in etcd. etcd's Go client does not
//! resume a watch whose stream was canceled, and closing the connection would interrupt the renewals of its
//! leases. [`Limits::waits`] bounds the number of these responses, and each produces data only as fast as its
//! client reads. The exception is a response that [`HoldsSharedMemory`].

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::header::HOST;
use axum::http::{Method, Request, StatusCode};
use h2::RecvStream;
use h2::server::{Builder, Connection, SendResponse};
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::authority::FILLER;
use super::busy_poll::Load;
use super::client_stream::{ClientStream, ConnectionState};
use super::closings::Cause;
use super::connection::{CertificateUser, Client, ServerContext, Shutdown, WorkerThread, wait_for_stop};
use super::http2_stream;
use super::limits::Limits;
use super::memory::{GuardedBytes, SMALL_BYTES_MAX, Urgent};
use super::response::{self, ApiResponse};
use super::upgrade::StopSignal;
use super::waiting::{HoldsSharedMemory, WaitsForEvents, connection_aborted};
use super::wake_batch::WakeBatch;

/// Maximum number of open streams per connection. It is high because some clients open a stream for each
/// watch, and a client at the limit holds back its further calls.
const STREAMS_MAX: u32 = 4096;

/// The flow-control window of a stream: how much request data may be unread.
const WINDOW_BYTES: u32 = 128 << 10;

/// The window of a connection is larger, so that one unread stream does not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 4 * WINDOW_BYTES;

/// h2 counts 256 bytes for each small frame that no stream has taken yet, and closes the connection above this
/// sum. It admits a whole window of gRPC's smallest messages, which have 5 bytes, so flow control stops a gRPC
/// client first. Far fewer frames wait in practice, because a connection reads in turns.
const SMALL_FRAMES_BYTES_MAX: usize = CONNECTION_WINDOW_BYTES as usize / 5 * 256;

/// Maximum size of the chunks into which a response body is cut.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;

/// Creates the semaphore that limits HTTP/2 streams across all connections. It has more permits than
/// [`Limits::waits`], so that calls that wait for a lock cannot use them all up.
pub(crate) fn stream_permits(limits: &Limits) -> Arc<Semaphore> {
    let permits = limits.connections.max(STREAMS_MAX as usize).saturating_add(limits.waits);
    Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)))
}

/// Serves an HTTP/2 connection until it closes, and then cancels the tasks of its streams.
pub(super) async fn serve(
    stream: ClientStream,
    client: Client,
    user: Option<CertificateUser>,
    context: ServerContext,
    thread: Option<WorkerThread>,
) {
    let ServerContext { handler, limits, streams, closings, mut stopped, .. } = context;
    if !handler.accepts_http2().await {
        return;
    }

    let is_tls = stream.is_tls();
    let shutdown = Shutdown(stopped.clone());
    let activity = Arc::<ConnectionActivity>::default();
    let (busy_poll, wake_batch) = thread.unzip();
    let tasks = StreamTasks { set: Mutex::default(), wake_batch };
    let busy_poll = busy_poll.map(|busy_poll| (busy_poll.new_connection(), busy_poll));

    // Each request holds a clone of this `Arc` while it is handled, so its reference count reveals concurrent
    // requests.
    let handling = Arc::new(());
    let handle = |request: Request<Body>| {
        let mut request = adapt(request, &client, user.as_ref(), &shutdown);
        let handler = Arc::clone(&handler);
        let busy_poll = busy_poll.clone();
        let shutdown = shutdown.clone();
        let activity = Arc::clone(&activity);
        let permit = Arc::clone(&streams).try_acquire_owned();
        let handling = Arc::clone(&handling);

        // A host that `AuthorityFilter` has overwritten cannot come from a browser, so it needs no check.
        let is_overwritten = request.uri().host().is_some_and(|host| host.bytes().all(|byte| byte == FILLER));
        let checks_host = !is_tls && client.address.is_some() && !is_overwritten;
        activity.requests.fetch_add(1, Ordering::Relaxed);

        async move {
            let Ok(permit) = permit else {
                return response::message(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "too many requests are in progress",
                );
            };

            // For busy polling, concurrent requests count as different clients. This request is alone if only
            // it and the connection hold `handling`.
            let is_alone = Arc::strong_count(&handling) <= 2;
            let load = busy_poll.as_ref().map_or(Load::Shared, |(id, busy_poll)| {
                busy_poll.on_request(if is_alone { *id } else { busy_poll.new_connection() })
            });

            let is_head = request.method() == Method::HEAD;
            let refusal = if checks_host { handler.refuse_host(&mut request) } else { None };
            let response = match refusal {
                Some(refusal) => refusal,
                None => handler.handle(request, load).await,
            };
            if let (Load::SingleClient, Some((_, busy_poll))) = (load, busy_poll) {
                busy_poll.on_response();
            }
            let response = response.map(|body| if is_head { Body::empty() } else { body });
            wrap_body(response, activity, permit, shutdown)
        }
    };
    let start = |request, responder| tasks.spawn(http2_stream::serve(request, responder, &handle));

    let report = |error: h2::Error| {
        // Any other error means that the client has closed the connection, or has stopped reading.
        if error.is_library() {
            closings.report(
                client.address,
                Cause::Http2,
                format_args!("it has broken the rules of HTTP/2: {error}"),
            );
        }
    };

    let handshake = tokio::select! {
        handshake = builder(&limits).handshake(stream) => handshake,
        () = sleep(limits.head_timeout) => return,
        () = wait_for_stop(&mut stopped) => return,
    };
    let Ok(mut connection) = handshake.map_err(report) else { return };

    // A stalled connection is simply dropped. If it is idle or the server stops, it is shut down cleanly.
    let is_open = tokio::select! {
        result = accept_streams(&mut connection, &client.connection, &start) => {
            result.unwrap_or_else(report);
            false
        }
        () = activity.stalled(&limits) => {
            closings.report_stall(client.address, limits.write_timeout);
            false
        }
        () = activity.idle(&limits, &tasks) => true,
        () = wait_for_stop(&mut stopped) => true,
    };
    if is_open {
        connection.graceful_shutdown();
        let _ =
            timeout(limits.stop_timeout, accept_streams(&mut connection, &client.connection, &start)).await;
    }

    let mut set = std::mem::take(&mut *tasks.set.lock());
    set.shutdown().await;
}

fn builder(limits: &Limits) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(limits.streams.clamp(1, STREAMS_MAX))
        // A client may cancel all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(limits.head_bytes.min(SMALL_BYTES_MAX) as u32)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(SMALL_FRAMES_BYTES_MAX)
        .max_send_buffer_size(CHUNK_BYTES / 4);
    builder
}

/// Drives `connection` until it closes, and passes each new stream to `start`.
async fn accept_streams(
    connection: &mut Connection<ClientStream, Bytes>,
    state: &ConnectionState,
    start: impl Fn(Request<RecvStream>, SendResponse<Bytes>),
) -> Result<(), h2::Error> {
    poll_fn(move |context| {
        state.begin_turn();
        while let Some((request, responder)) = ready!(connection.poll_accept(context)?) {
            start(request, responder);
        }
        Poll::Ready(Ok(()))
    })
    .await
}

/// Adds the `Host` header and the extensions to an HTTP/2 request, so that handlers can treat it like an
/// HTTP/1 request.
fn adapt(
    request: Request<Body>,
    client: &Client,
    user: Option<&CertificateUser>,
    shutdown: &Shutdown,
) -> Request<Body> {
    let (mut parts, body) = request.into_parts();
    if let Some(Ok(host)) = parts.uri.authority().map(|authority| authority.as_str().try_into()) {
        parts.headers.insert(HOST, host);
    }
    parts.extensions.insert(client.clone());
    parts.extensions.insert(shutdown.clone());
    if let Some(user) = user {
        parts.extensions.insert(user.clone());
    }
    Request::from_parts(parts, body)
}

/// The tasks that serve the streams of one connection.
struct StreamTasks {
    set: Mutex<JoinSet<()>>,
    wake_batch: Option<Arc<WakeBatch>>,
}

impl StreamTasks {
    /// Locks the set of tasks, and removes the finished ones from it.
    fn running(&self) -> parking_lot::MutexGuard<'_, JoinSet<()>> {
        let mut set = self.set.lock();
        while set.try_join_next().is_some() {}
        set
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.wake_batch {
            Some(wake_batch) => self.running().spawn(Arc::clone(wake_batch).wrap(task)),
            None => self.running().spawn(task),
        };
    }
}

/// Detects that a connection is idle or stalled. It compares counters at intervals, so that requests do not
/// have to read the clock.
#[derive(Default)]
struct ConnectionActivity {
    requests: AtomicU64,
    /// The sequence number that the next [`SendTicket`] gets.
    tickets: AtomicU64,
    /// The sequence numbers of all live [`SendTicket`]s. Each stands for a chunk of a response that has not
    /// been sent yet.
    unsent: Mutex<BTreeSet<u64>>,
}

impl ConnectionActivity {
    /// Completes once a chunk of a response has stayed unsent for a whole `write_timeout`.
    async fn stalled(&self, limits: &Limits) {
        loop {
            let next = self.tickets.load(Ordering::Relaxed);
            sleep(limits.write_timeout).await;
            if self.unsent.lock().first().is_some_and(|oldest| *oldest < next) {
                return;
            }
        }
    }

    /// Completes when there is no stream, and none has begun for a whole `head_timeout`.
    async fn idle(&self, limits: &Limits, tasks: &StreamTasks) {
        loop {
            let requests = self.requests.load(Ordering::Relaxed);
            sleep(limits.head_timeout).await;
            if self.requests.load(Ordering::Relaxed) == requests && tasks.running().is_empty() {
                return;
            }
        }
    }
}

/// Registers a chunk of a response as unsent in [`ConnectionActivity`]. The ticket is dropped when the chunk
/// has been sent.
struct SendTicket {
    number: u64,
    activity: Arc<ConnectionActivity>,
    _permit: Option<StreamPermit>,
}

type StreamPermit = Arc<OwnedSemaphorePermit>;

impl SendTicket {
    fn new(activity: &Arc<ConnectionActivity>, permit: Option<StreamPermit>) -> Self {
        let number = activity.tickets.fetch_add(1, Ordering::Relaxed);
        activity.unsent.lock().insert(number);
        Self { number, activity: Arc::clone(activity), _permit: permit }
    }
}

impl Drop for SendTicket {
    fn drop(&mut self) {
        self.activity.unsent.lock().remove(&self.number);
    }
}

/// Prepares a handler's response for HTTP/2. A response that waits for events releases its `permit` here.
fn wrap_body(
    mut response: ApiResponse,
    activity: Arc<ConnectionActivity>,
    permit: OwnedSemaphorePermit,
    shutdown: Shutdown,
) -> ApiResponse {
    let waits = response.extensions().get::<WaitsForEvents>().is_some();
    if waits {
        response = response.map(|body| Body::new(EventBody { body, stop: Box::pin(shutdown.begun()) }));
        if response.extensions().get::<HoldsSharedMemory>().is_none() {
            return response;
        }
    }

    // An urgent response is not cut into chunks, so that the write timeout applies to each frame as a whole.
    let is_urgent = response.extensions().get::<Urgent>().is_some();
    let chunk_bytes = if is_urgent { usize::MAX } else { CHUNK_BYTES };
    let permit = if waits { None } else { Some(Arc::new(permit)) };
    let next = if waits { None } else { Some(SendTicket::new(&activity, permit.clone())) };
    response
        .map(|body| Body::new(TimedBody { body, activity, permit, rest: Bytes::new(), chunk_bytes, next }))
}

/// A body that is subject to the write timeout. It cuts the data into chunks and attaches a [`SendTicket`] to
/// each, so that the connection notices a client that stops reading.
struct TimedBody {
    body: Body,
    activity: Arc<ConnectionActivity>,
    /// `None` if the response waits for events. It then has no ticket between two events.
    permit: Option<StreamPermit>,
    /// The part of the inner body's latest frame that has not been passed to h2 yet.
    rest: Bytes,
    chunk_bytes: usize,
    /// The ticket that marks the next chunk as unsent. It is created in advance, because a body is not polled
    /// while its client reads nothing, and that stall must be detected too.
    next: Option<SendTicket>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, activity, permit, rest, chunk_bytes, next } = &mut *self;
        if rest.is_empty() {
            let Some(frame) = ready!(Pin::new(body).poll_frame(context)?) else { return Poll::Ready(None) };
            match frame.into_data() {
                Ok(data) => *rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }

        let data = rest.split_to(rest.len().min(*chunk_bytes));
        let ticket = next.take().unwrap_or_else(|| SendTicket::new(activity, None));
        if permit.is_some() || !rest.is_empty() {
            *next = Some(SendTicket::new(activity, permit.clone()));
        }
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(GuardedBytes { data, _guard: ticket })))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

/// The body of a response that waits for events.
struct EventBody {
    body: Body,
    /// Completes when the server stops, upon which the stream is reset.
    stop: StopSignal,
}

impl HttpBody for EventBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        ready!(self.stop.as_mut().poll(context));
        Poll::Ready(Some(Err(axum::Error::new(connection_aborted()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn an_event_that_holds_shared_memory_is_timed_until_its_last_chunk_is_sent() {
        let mut response = ApiResponse::new(Body::from(vec![0; CHUNK_BYTES + 1]));
        response.extensions_mut().insert(WaitsForEvents);
        response.extensions_mut().insert(HoldsSharedMemory);
        let activity = Arc::<ConnectionActivity>::default();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let (_stop, stopped) = tokio::sync::watch::channel(false);
        let mut body = wrap_body(response, Arc::clone(&activity), permit, Shutdown(stopped)).into_body();
        let mut next_chunk = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let is_timed = || !activity.unsent.lock().is_empty();

        assert!(!is_timed());
        drop(next_chunk());
        assert!(is_timed());
        let last = next_chunk();
        assert!(is_timed());
        drop(last);
        assert!(!is_timed());
    }
}
