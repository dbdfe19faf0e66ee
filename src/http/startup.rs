//! A server that starts before its store is open, so that monitoring gets answers from the first moment.
//!
//! ```text
//!   phase        /health   /metrics    other requests
//!   Opening      false     no leader   wait
//!   CatchingUp   false     all         wait: the data may be old
//!   Ready        the router answers
//! ```
//! Listeners for metrics serve only the first two paths. They have threads and connections of their own, so they
//! answer while the clients use all of theirs.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::http::{Method, Request, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::metrics::{self, MetricsText, RequestMetrics};
use super::route::{Report, Route};
use super::router::ApiRouter;
use super::routes::status;
use super::server::{Running, Server, start_threads, threads};
use super::transport::busy_poll::Load;
use super::transport::connection::Handler;
use super::transport::hosts::HostWhitelist;
use super::transport::limits::Limits;
use super::transport::listener::{Listener, Protocol};
use super::transport::memory::SMALL_BYTES_MAX;
use super::transport::response::{self, ApiResponse};
use super::v2::error::ApiError;

/// Most starts take less time. A script that starts a server and asks for its health then gets `true` at once.
const MONITORING_WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum number of connections at the listeners for metrics. Their descriptors come from those that the program
/// reserves.
const METRICS_CONNECTIONS_MAX: usize = 64;

/// Maximum time for which one of those connections is idle. Otherwise a few idle clients would keep monitoring out.
const METRICS_IDLE_MAX: Duration = Duration::from_secs(3);

/// Handle of a server whose store may not be ready yet. Dropping it stops the server and waits for its threads.
pub(crate) struct Startup {
    gate: Arc<Gate>,
    protocols: Vec<Protocol>,
    running: Vec<Running>,
}

/// Why the member is not ready, in more detail than its phase tells. `/health` and refused requests show it.
#[derive(Clone, Default)]
pub(crate) struct NotReadyReason(Arc<Mutex<Option<String>>>);

impl NotReadyReason {
    pub(crate) fn set(&self, reason: Option<String>) {
        *self.0.lock() = reason;
    }
}

impl Startup {
    /// Starts the threads that serve `clients` and `metrics`.
    pub(crate) fn begin(
        clients: Vec<Listener>,
        metrics: Vec<Listener>,
        hosts: HostWhitelist,
        limits: Limits,
    ) -> io::Result<Self> {
        let gate = Arc::new(Gate {
            phase: watch::Sender::new(Phase::Opening),
            is_ready: AtomicBool::new(false),
            router: OnceLock::new(),
            reason: NotReadyReason::default(),
            hosts,
            waiting: Semaphore::new(limits.connections.div_ceil(2).min(Semaphore::MAX_PERMITS)),
        });
        let protocols = clients.iter().chain(&metrics).map(|listener| listener.protocol.clone()).collect();
        let mut startup = Self { gate: Arc::clone(&gate), protocols, running: Vec::new() };
        if !metrics.is_empty() {
            let limits = Limits {
                connections: METRICS_CONNECTIONS_MAX,
                head_bytes: SMALL_BYTES_MAX,
                head_timeout: METRICS_IDLE_MAX,
                ..limits.clone()
            };
            startup.running.push(start_threads(metrics, Monitoring(Arc::clone(&gate)), limits, 1)?);
        }
        startup.running.push(start_threads(clients, Clients(gate), limits, threads())?);
        Ok(startup)
    }

    /// Returns the handle with which the caller explains a delay.
    pub(crate) fn not_ready_reason(&self) -> NotReadyReason {
        self.gate.reason.clone()
    }

    /// Passes the requests of monitoring to `server`, which has the open store and no listeners.
    pub(crate) fn opened(&self, server: Server) {
        self.gate.router.get_or_init(|| server.api_router(&self.protocols));
        self.gate.phase.send_replace(Phase::CatchingUp);
    }

    /// Passes all requests to the server, also those that wait. Call [`opened`](Self::opened) first.
    pub(crate) fn ready(&self) {
        self.gate.is_ready.store(true, Ordering::Release);
        self.gate.phase.send_replace(Phase::Ready);
    }
}

impl Drop for Startup {
    fn drop(&mut self) {
        // The threads end after the requests in progress, so those that wait get their answers first.
        self.gate.phase.send_replace(Phase::Stopping);
        self.running.iter().for_each(|running| running.stopper().stop());
    }
}

/// Phases of a server, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Opening,
    CatchingUp,
    Ready,
    Stopping,
}

/// Holds requests back until the phase in which the router may answer them.
struct Gate {
    phase: watch::Sender<Phase>,
    /// Whether the phase has been [`Phase::Ready`]. Reading it takes no lock.
    is_ready: AtomicBool,
    router: OnceLock<ApiRouter>,
    reason: NotReadyReason,
    hosts: HostWhitelist,
    /// Permits of waiting requests: half of the connections. The other half is left for monitoring.
    waiting: Semaphore,
}

impl Gate {
    async fn handle(&self, request: Request<Body>, load: Load) -> ApiResponse {
        let router = match self.ready_router() {
            Some(router) => router,
            None => match self.admit(request.method().clone(), request.uri().path().to_owned()).await {
                Ok(router) => router,
                Err(mut response) => {
                    // The body of the request stays unread.
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                    return response;
                }
            },
        };
        router.handle(request, load).await
    }

    fn ready_router(&self) -> Option<&ApiRouter> {
        self.is_ready.load(Ordering::Acquire).then(|| self.router.get()).flatten()
    }

    /// Waits until the router may answer a request. The error is the response to one that does not wait so long.
    async fn admit(&self, method: Method, path: String) -> Result<&ApiRouter, ApiResponse> {
        match Route::of(&method, path.as_bytes()) {
            Route::Status(Report::Health) => {
                let _ = timeout(MONITORING_WAIT_MAX, self.reached(Phase::Ready)).await;
                self.ready_router().ok_or_else(|| status::unhealthy(&self.why_not_ready()))
            }
            Route::Metrics => {
                let _ = timeout(MONITORING_WAIT_MAX, self.reached(Phase::CatchingUp)).await;
                self.router.get().ok_or_else(metrics_without_store)
            }
            Route::Status(Report::MemberStatus) => {
                let _ = timeout(MONITORING_WAIT_MAX, self.reached(Phase::CatchingUp)).await;
                self.router.get().ok_or_else(|| self.unavailable())
            }
            _ => {
                let _permit = self.waiting.try_acquire().map_err(|_| self.unavailable())?;
                self.reached(Phase::Ready).await;
                self.ready_router().ok_or_else(|| self.unavailable())
            }
        }
    }

    /// Completes in `phase` or a later one.
    async fn reached(&self, phase: Phase) {
        // There is no error: this value has the sender.
        let _ = self.phase.subscribe().wait_for(|current| *current >= phase).await;
    }

    fn why_not_ready(&self) -> String {
        let phase = match *self.phase.borrow() {
            Phase::Opening => "this member is opening its data directory, or joining its cluster",
            Phase::CatchingUp | Phase::Ready => "this member has not caught up with a leader since its start",
            Phase::Stopping => "this member is stopping",
        };
        match &*self.reason.0.lock() {
            Some(reason) => format!("{phase}; {reason}"),
            None => phase.to_owned(),
        }
    }

    fn unavailable(&self) -> ApiResponse {
        ApiError::bad_request(300, self.why_not_ready())
            .with_status(StatusCode::SERVICE_UNAVAILABLE)
            .into_response()
    }
}

/// Returns the metrics of the process, and the one that the alert for a missing leader reads.
fn metrics_without_store() -> ApiResponse {
    let mut text = MetricsText::default();
    text.gauge("etcd_server_has_leader", "Whether a leader is known: 1 or 0.", 0);
    metrics::response(&RequestMetrics::new(), text)
}

/// Handler of the listeners for clients.
struct Clients(Arc<Gate>);

impl Handler for Clients {
    fn handle(&self, request: Request<Body>, load: Load) -> impl Future<Output = ApiResponse> + Send {
        self.0.handle(request, load)
    }

    fn refuse_host(&self, request: &Request<Body>) -> Option<ApiResponse> {
        match self.0.router.get() {
            Some(router) => router.refuse_host(request),
            None => self.0.hosts.refusal(request, || "--host-whitelist".to_owned()),
        }
    }

    async fn threads_ended(&self) {
        if let Some(router) = self.0.router.get() {
            router.threads_ended().await;
        }
    }
}

/// Handler of the listeners for metrics. As in etcd, it accepts all hosts: monitoring asks each address.
struct Monitoring(Arc<Gate>);

impl Handler for Monitoring {
    async fn handle(&self, request: Request<Body>, _: Load) -> ApiResponse {
        match request.uri().path() {
            "/health" | "/metrics" => self.0.handle(request, Load::Shared).await,
            _ => response::not_found(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    #[ignore = "long"]
    fn idle_connections_do_not_keep_monitoring_out() {
        let listener = || Listener::tcp(TcpListener::bind("127.0.0.1:0").unwrap(), Protocol::Plain);
        let metrics = listener();
        let address = metrics.address().unwrap().unwrap();
        let _startup =
            Startup::begin(vec![listener()], vec![metrics], HostWhitelist::default(), Limits::default())
                .unwrap();
        let connect = || TcpStream::connect(address).unwrap();
        let _idle: Vec<_> = (0..METRICS_CONNECTIONS_MAX).map(|_| connect()).collect();
        let (mut monitoring, mut response) = (connect(), String::new());
        monitoring.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        monitoring.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        monitoring.read_to_string(&mut response).unwrap();
        assert!(response.contains(r#""health":"false""#), "{response}");
    }
}
