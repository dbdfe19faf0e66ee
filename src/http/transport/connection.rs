//! Connections: hyper serves them until they end, within the limits of the server.
//!
//! ```text
//!   worker ─► TLS, if configured ─► ClientStream ─► hyper ─► handler ─► response
//!                                                               ├─► WaitingBody, for a watch
//!                                                               └─► PacedBody, for a stream
//! ```

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::header::{AUTHORIZATION, CONNECTION, HeaderValue, UPGRADE};
use axum::http::{Method, Request, StatusCode, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::busy_poll::{BusyPoll, Load};
use super::certificate_user::CertificateUser;
use super::client_stream::{ClientStream, ConnectionState, Transport};
#[cfg(feature = "v3")]
use super::http2;
use super::limits::Limits;
use super::listener::{AcceptedConnection, Protocol};
use super::memory::{Pool, Urgent};
use super::pacing::PacedBody;
use super::response::ApiResponse;
#[cfg(feature = "tls")]
use super::tls;
use super::upgrade::Successor;
use super::waiting::{WaitingBody, Waits};
use super::wake_batch::WakeBatch;

/// Handler of the requests of all connections.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Handles one request.
    fn handle(&self, request: Request<Body>, load: Load) -> impl Future<Output = ApiResponse> + Send;

    /// Returns the response to a request without TLS whose host is not accepted; see [`hosts`](super::hosts). Such a
    /// request does not reach [`handle`](Self::handle).
    fn refuse_host(&self, _: &Request<Body>) -> Option<ApiResponse> {
        None
    }

    /// Waits until the threads that requests have started hold no handle of the store.
    fn threads_ended(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Request extension with the sender of a request. The router of another application has none.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// `None` at a Unix socket.
    pub(crate) address: Option<IpAddr>,
    pub(crate) connection: Arc<ConnectionState>,
}

/// Shutdown flag for response bodies. A body needs no waker for it: when the server stops, the task of the
/// connection wakes and polls the body.
#[derive(Clone)]
pub(crate) struct Shutdown(pub(super) watch::Receiver<bool>);

impl Shutdown {
    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    #[cfg(feature = "v3")]
    pub(crate) async fn begun(mut self) {
        wait_for_stop(&mut self.0).await;
    }
}

/// State that all connections of a server share.
pub(crate) struct ServerContext<H> {
    pub(crate) handler: Arc<H>,
    pub(crate) limits: Arc<Limits>,
    /// Memory for large heads.
    pub(crate) heads: Pool,
    /// Permits for the streams of HTTP/2.
    #[cfg(feature = "v3")]
    pub(crate) streams: Arc<tokio::sync::Semaphore>,
    pub(crate) stopped: watch::Receiver<bool>,
}

impl<H> Clone for ServerContext<H> {
    fn clone(&self) -> Self {
        let Self { handler, limits, heads, stopped, .. } = self;
        Self {
            handler: Arc::clone(handler),
            limits: Arc::clone(limits),
            heads: heads.clone(),
            #[cfg(feature = "v3")]
            streams: Arc::clone(&self.streams),
            stopped: stopped.clone(),
        }
    }
}

/// Helpers of a worker that has a thread of its own.
pub(super) type WorkerThread = (Arc<BusyPoll>, Arc<WakeBatch>);

/// Waits until the server stops, or until the handle that could stop it is dropped.
pub(crate) async fn wait_for_stop(stopped: &mut watch::Receiver<bool>) {
    let _ = stopped.wait_for(|is_stopped| *is_stopped).await;
}

/// Serves a connection until it ends.
pub(super) async fn serve<H: Handler>(
    connection: AcceptedConnection,
    context: ServerContext<H>,
    thread: Option<WorkerThread>,
) {
    let AcceptedConnection { stream, address, protocol, _permit } = connection;
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    match protocol {
        Protocol::Plain => serve_http(stream, address, None, context, thread).await,
        #[cfg(feature = "tls")]
        Protocol::Tls(tls) => {
            if let Some((stream, user)) = tls::accept(&tls, stream, &context).await {
                serve_http(stream, address, user, context, thread).await;
            }
        }
        #[cfg(feature = "tls")]
        Protocol::Either(tls) => {
            if !tls::begins_with_tls(&stream, &context).await {
                serve_http(stream, address, None, context, thread).await;
            } else if let Some((stream, user)) = tls::accept(&tls, stream, &context).await {
                serve_http(stream, address, user, context, thread).await;
            }
        }
    }
}

async fn serve_http<S: Transport, H: Handler>(
    stream: S,
    address: Option<IpAddr>,
    user: Option<CertificateUser>,
    context: ServerContext<H>,
    thread: Option<WorkerThread>,
) {
    let (state, shutdown) = (Arc::<ConnectionState>::default(), Shutdown(context.stopped.clone()));
    let stream =
        ClientStream::new(stream, Arc::clone(&state), Arc::clone(&context.limits), context.heads.clone());
    #[cfg(feature = "v3")]
    let mut stream = stream;
    #[cfg(feature = "v3")]
    tokio::select! {
        biased;
        is_http2 = stream.detect_http2() => if is_http2 {
            // The box keeps the state of HTTP/2 out of the future of each connection.
            let client = Client { address, connection: state };
            return Box::pin(http2::serve(stream, (client, user), context, thread)).await;
        },
        () = tokio::time::sleep(context.limits.head_timeout) => return,
        () = shutdown.clone().begun() => return,
    }
    let ServerContext { handler, limits, mut stopped, .. } = context;
    let busy_poll = thread.map(|(busy_poll, _)| (busy_poll.new_connection(), busy_poll));
    let successor = Successor::default();
    let for_requests = successor.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (handler, busy_poll) = (Arc::clone(&handler), busy_poll.clone());
        let (state, shutdown, user) = (Arc::clone(&state), shutdown.clone(), user.clone());
        // hyper reads the body before it polls the future, and the stream must not take that input for a head.
        let mut request = track_body(request, &state);
        if request.headers().contains_key(UPGRADE) {
            request.extensions_mut().insert(for_requests.clone());
        }
        async move {
            let load = busy_poll.as_ref().map_or(Load::Shared, |(id, busy_poll)| busy_poll.on_request(*id));
            let is_chunked = request.version() > Version::HTTP_10;
            if !S::IS_TLS
                && address.is_some()
                && let Some(refusal) = handler.refuse_host(&request)
            {
                return Ok(for_connection(refusal, &state));
            }
            if let Some(user) = user {
                request.extensions_mut().insert(user);
            }
            // A call of the v3 API may have a password in its body, and may wait before its response begins.
            let may_be_call = cfg!(feature = "v3") && request.method() == Method::POST;
            if may_be_call {
                request.extensions_mut().insert(shutdown.clone());
            }
            if may_be_call || request.headers().contains_key(AUTHORIZATION) {
                request.extensions_mut().insert(Client { address, connection: Arc::clone(&state) });
            }
            let mut response = for_connection(handler.handle(request, load).await, &state);
            if let (Load::SingleClient, Some((_, busy_poll))) = (load, busy_poll) {
                busy_poll.on_response();
            }
            if response.extensions_mut().remove::<Waits>().is_some() {
                response = response
                    .map(|body| Body::new(WaitingBody::new(body, Arc::clone(&state), shutdown, is_chunked)));
            }
            if response.body().size_hint().exact().is_none() {
                response = response.map(|body| Body::new(PacedBody { body, connection: state }));
            }
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .half_close(true)
        .header_read_timeout(limits.head_timeout)
        .max_headers(limits.headers)
        .max_buf_size(limits.head_bytes.max(8192))
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    // Errors of a connection are ignored: the client notices them.
    tokio::select! {
        _ = connection.as_mut() => {}
        () = wait_for_stop(&mut stopped) => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
    }
    successor.run(async move { wait_for_stop(&mut stopped).await }).await;
}

/// Keeps a slow or idle client from holding the memory of a tight pool.
fn for_connection(mut response: ApiResponse, state: &ConnectionState) -> ApiResponse {
    if response.extensions().get::<Urgent>().is_some() {
        state.set_urgent();
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        state.set_upgraded();
    } else if state.must_close() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Records a new request in the state of its connection, and the end of its body once that is read.
fn track_body(request: Request<Incoming>, state: &Arc<ConnectionState>) -> Request<Body> {
    let has_body = !request.body().is_end_stream();
    state.begin_request(has_body);
    request.map(|body| match has_body {
        true => Body::new(RequestBody { body, state: Arc::clone(state) }),
        false => Body::empty(),
    })
}

/// Request body that records its end in the state of the connection.
struct RequestBody {
    body: Incoming,
    state: Arc<ConnectionState>,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if matches!(polled, Poll::Ready(None)) || self.body.is_end_stream() {
            self.state.end_body();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
