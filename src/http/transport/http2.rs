//! HTTP/2, which gRPC needs. A connection has it if it begins with the preface, with or without TLS.
//!
//! ```text
//!   ClientStream ─► hyper ─► a task for each stream ─► handler ─► StreamBody
//! ```
//! HTTP/2 lets a client open many streams, and stop reading one of them. So that [`Limits`] still bound the memory:
//!
//! - Until its response is sent or waits for events, a stream takes a permit of all connections.
//! - A connection ends when a piece of a response stays unsent for one to two [`Limits::write_timeout`].
//! - A connection without streams ends after one to two [`Limits::head_timeout`].

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::header::{CONNECTION, HOST};
use axum::http::{Method, Request, StatusCode};
use http_body::{Body as HttpBody, Frame};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::authority::FILLER;
use super::busy_poll::Load;
use super::certificate_user::CertificateUser;
use super::client_stream::{ClientStream, Transport};
use super::connection::{Client, Handler, ServerContext, Shutdown, WorkerThread, wait_for_stop};
use super::limits::Limits;
use super::memory::{Holding, SMALL_BYTES_MAX, Urgent};
use super::response::{self, ApiResponse};
use super::upgrade::Stop;
use super::waiting::{Waits, connection_aborted};
use super::wake_batch::WakeBatch;

/// Maximum number of open streams of a connection. Clients wait with further calls, and some have a stream per watch.
const STREAMS_MAX: u32 = 4096;

/// Maximum number of streams that a client has reset before the server has seen them. More end the connection.
const RESETS_MAX: usize = 1024;

/// Maximum size of the unread requests of a stream. A connection has four times as much, so a stream that is not read
/// blocks no other.
const WINDOW_BYTES: u32 = 128 << 10;

/// Maximum size of a piece of a response. A response that waits for events may leave a frame of this size unread for
/// any time: a slow watcher must not cost its client the connection, and the leases with it.
pub(crate) const PIECE_BYTES: usize = 128 << 10;

/// Creates the permits for the streams of all connections. Calls that wait for a lock cannot take them all.
pub(crate) fn stream_permits(limits: &Limits) -> Arc<Semaphore> {
    let permits = limits.connections.max(STREAMS_MAX as usize).saturating_add(limits.waits);
    Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)))
}

/// Serves a connection until it ends. Its streams end with it.
pub(super) async fn serve<S: Transport, H: Handler>(
    stream: ClientStream<S>,
    (client, user): (Client, Option<CertificateUser>),
    context: ServerContext<H>,
    thread: Option<WorkerThread>,
) {
    let ServerContext { handler, limits, streams, mut stopped, .. } = context;
    let (shutdown, activity) = (Shutdown(stopped.clone()), Arc::<Activity>::default());
    let (busy_poll, wake_batch) = thread.unzip();
    let tasks = Tasks { set: Arc::default(), wake_batch };
    let busy_poll = busy_poll.map(|busy_poll| (busy_poll.new_connection(), busy_poll));
    let handling = Arc::new(());
    let service = service_fn(|request: Request<Incoming>| {
        let request = adapt(request, &client, user.as_ref(), &shutdown);
        let (handler, busy_poll, shutdown) = (Arc::clone(&handler), busy_poll.clone(), shutdown.clone());
        let (activity, permit) = (Arc::clone(&activity), Arc::clone(&streams).try_acquire_owned());
        let handling = Arc::clone(&handling);
        let is_overwritten = request.uri().host().is_some_and(|host| host.bytes().all(|byte| byte == FILLER));
        let checks_host = !S::IS_TLS && client.address.is_some() && !is_overwritten;
        activity.requests.fetch_add(1, Ordering::Relaxed);
        async move {
            let Ok(permit) = permit else {
                return Ok(response::message(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "too many requests are in progress",
                ));
            };
            // Concurrent requests count as those of several clients. The connection has the other handle.
            let is_alone = Arc::strong_count(&handling) <= 2;
            let load = busy_poll.as_ref().map_or(Load::Shared, |(id, busy_poll)| {
                busy_poll.on_request(if is_alone { *id } else { busy_poll.new_connection() })
            });
            let is_head = request.method() == Method::HEAD;
            let response = match checks_host.then(|| handler.refuse_host(&request)).flatten() {
                Some(refusal) => refusal,
                None => handler.handle(request, load).await,
            };
            if let (Load::SingleClient, Some((_, busy_poll))) = (load, busy_poll) {
                busy_poll.on_response();
            }
            let response = response.map(|body| if is_head { Body::empty() } else { body });
            Ok::<_, Infallible>(StreamBody::wrap(response, activity, Arc::new(permit), shutdown))
        }
    });
    let connection = Builder::new(tasks.clone())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_header_list_size(limits.head_bytes.min(SMALL_BYTES_MAX) as u32)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(4 * WINDOW_BYTES)
        .max_send_buf_size(PIECE_BYTES / 4)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let is_open = tokio::select! {
        _ = connection.as_mut() => false,
        () = activity.stalled(&limits) => false,
        () = activity.idle(&limits, &tasks) => true,
        () = wait_for_stop(&mut stopped) => true,
    };
    if is_open {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(limits.stop_timeout, connection).await;
    }
    let mut set = std::mem::take(&mut *tasks.set.lock());
    set.shutdown().await;
}

/// Gives a request what handlers expect of one by HTTP/1.
fn adapt(
    request: Request<Incoming>,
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
    Request::from_parts(parts, Body::new(body))
}

/// Tasks of the streams of one connection.
#[derive(Clone)]
struct Tasks {
    set: Arc<Mutex<JoinSet<()>>>,
    wake_batch: Option<Arc<WakeBatch>>,
}

impl Tasks {
    /// Returns the set, without the tasks that have ended.
    fn running(&self) -> parking_lot::MutexGuard<'_, JoinSet<()>> {
        let mut set = self.set.lock();
        while set.try_join_next().is_some() {}
        set
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        match &self.wake_batch {
            Some(wake_batch) => self.running().spawn(Arc::clone(wake_batch).wrap(task)),
            None => self.running().spawn(task),
        };
    }
}

/// Progress of a connection. It counts instead of reading the clock.
#[derive(Default)]
struct Activity {
    requests: AtomicU64,
    /// Number of the next [`Ticket`].
    tickets: AtomicU64,
    /// Numbers of the tickets that exist.
    unsent: Mutex<BTreeSet<u64>>,
}

impl Activity {
    /// Completes when a ticket has lived through a whole `write_timeout`.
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
    async fn idle(&self, limits: &Limits, tasks: &Tasks) {
        loop {
            let requests = self.requests.load(Ordering::Relaxed);
            sleep(limits.head_timeout).await;
            if self.requests.load(Ordering::Relaxed) == requests && tasks.running().is_empty() {
                return;
            }
        }
    }
}

/// Record of a piece of a response, until it is sent.
struct Ticket {
    number: u64,
    activity: Arc<Activity>,
    permit: Option<Permit>,
}

type Permit = Arc<OwnedSemaphorePermit>;

impl Ticket {
    fn new(activity: &Arc<Activity>, permit: Option<Permit>) -> Self {
        let number = activity.tickets.fetch_add(1, Ordering::Relaxed);
        activity.unsent.lock().insert(number);
        Self { number, activity: Arc::clone(activity), permit }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.activity.unsent.lock().remove(&self.number);
    }
}

/// Body of a response by HTTP/2. It cuts its frames into pieces with tickets.
struct StreamBody {
    body: Body,
    activity: Arc<Activity>,
    /// Rest of the last frame.
    rest: Bytes,
    piece_bytes: usize,
    /// Ticket of the next piece. It is issued early, because hyper does not poll a body whose client reads nothing.
    next: Option<Ticket>,
    /// If the response waits for events: completes when the server stops, which resets the stream.
    stop: Option<Stop>,
}

impl StreamBody {
    fn wrap(
        mut response: ApiResponse,
        activity: Arc<Activity>,
        permit: Permit,
        shutdown: Shutdown,
    ) -> ApiResponse {
        response.headers_mut().remove(CONNECTION);
        let is_urgent = response.extensions().get::<Urgent>().is_some();
        let piece_bytes = if is_urgent { usize::MAX } else { PIECE_BYTES };
        let stop = response.extensions().get().map(|Waits| Box::pin(shutdown.begun()) as Stop);
        let next = stop.is_none().then(|| Ticket::new(&activity, Some(permit)));
        response.map(|body| Body::new(Self { body, activity, rest: Bytes::new(), piece_bytes, next, stop }))
    }
}

impl HttpBody for StreamBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, activity, rest, piece_bytes, next, stop } = &mut *self;
        if rest.is_empty() {
            let Poll::Ready(frame) = Pin::new(body).poll_frame(context)? else {
                ready!(stop.as_mut().map_or(Poll::Pending, |stop| stop.as_mut().poll(context)));
                return Poll::Ready(Some(Err(axum::Error::new(connection_aborted()))));
            };
            match frame.as_ref().and_then(Frame::data_ref) {
                Some(data) if stop.is_none() || data.len() > PIECE_BYTES => *rest = data.clone(),
                _ => return Poll::Ready(frame.map(Ok)),
            }
        }
        let data = rest.split_to(rest.len().min(*piece_bytes));
        let ticket = next.take().unwrap_or_else(|| Ticket::new(activity, None));
        *next = (stop.is_none() || !rest.is_empty()).then(|| Ticket::new(activity, ticket.permit.clone()));
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(Holding { data, _held: ticket })))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}
