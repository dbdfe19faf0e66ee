//! Proxy mode, as in etcd: the server keeps no data and forwards requests to the members of a cluster.
//!
//! ```text
//!   client ─► connection ─► proxy ─► members: list of available ones ─► upstream ─► member
//!                                       └─ updated every 30 s, and when a member fails
//! ```
//! Start reading at [`Proxy::respond`], and continue with [`members`]. An *endpoint* is a URL from the
//! proxy's configuration, and an *upstream* is the proxy's handle to one member. A member that fails is
//! *suspended*: it receives no requests for a while.
//!
//! - The responses of members are forwarded unchanged. The proxy's own responses imitate etcd's proxy.
//! - Clients that wait for the same key share one watch at a member: see [`shared_watch`].
//! - A mirror, which is a store that follows a member, gets its own connection to a member: see [`tunnel`].
//! - All requests go to the same member as long as it responds, so that a later read does not return older
//!   data.
//! - If a member fails after it may have executed a write, the write is not retried, and the client gets
//!   status 502. etcd's proxy retries it, which may execute it twice.
//! - If a request loops back to a proxy that has already forwarded it, it gets status 508, and the sender
//!   tries another member.

mod certificates;
mod headers;
mod members;
mod shared_watch;
mod tunnel;
mod upstream;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::ORIGIN;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Request, Response, StatusCode};
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::Full;
use hyper::body::Incoming;
use tokio::sync::watch;

use super::auth::has_credentials;
use super::metrics::{self, MetricsText, RequestMetrics};
use super::server::BoundServer;
use super::transport::busy_poll::Load;
use super::transport::connection::{Handler, HandlerFuture};
use super::transport::hosts::{HOST_CHECKED, HostWhitelist, RefusedHost};
use super::transport::limits::Limits;
use super::transport::listener::Listener;
use super::transport::memory::MemoryBudget;
use super::transport::request_body::{self, BodyError};
use super::transport::response::{self, ApiResponse};
use super::transport::waiting::WaitsForEvents;
use super::{ui, v3};
use crate::compat::form::Parameters;
use crate::tls::proxy::ProxyTls;
use certificates::Certificates;
use headers::{remove_hop_by_hop, set_user_header};
pub(crate) use members::parse_url;
use members::{Members, RequestKind};
pub(crate) use shared_watch::decoder::EventDecoder;
use shared_watch::{SharedWatches, WatchRequest};
use tunnel::Tunnel;

/// Extra bytes of memory to reserve for each byte of a request body. The proxy only makes one contiguous copy
/// of the body.
const BODY_EXPANSION: usize = 1;

/// Options of a proxy.
#[derive(Clone, Debug)]
pub(crate) struct ProxyConfig {
    /// URLs of members, validated by [`parse_url`]. The proxy uses them until it has fetched the cluster's
    /// member list, and afterwards as a fallback if all listed members fail.
    pub(crate) endpoints: Vec<String>,
    /// TLS options for members with `https` URLs. `None` ignores these members.
    pub(crate) tls: Option<ProxyTls>,
    /// Hosts that requests without TLS may name.
    pub(crate) hosts: HostWhitelist,
    /// Whether all methods but GET are refused.
    pub(crate) is_read_only: bool,
    /// Whether the proxy serves the web page. It serves the page's files itself, so that the page loads even
    /// if no member responds.
    pub(crate) has_ui: bool,
    /// Interval between refreshes of the member list. If it is zero, the list is never fetched, and only
    /// `endpoints` are used.
    pub(crate) refresh_interval: Duration,
    /// Time for which a failed member gets no requests.
    pub(crate) failure_wait: Duration,
    /// Maximum time to connect to a member, not counting the DNS lookup.
    pub(crate) dial_timeout: Duration,
}

/// Handler that forwards requests to the members of a cluster.
pub(crate) struct Proxy {
    members: Arc<Members>,
    shared_watches: Arc<SharedWatches>,
    is_read_only: bool,
    has_ui: bool,
    limits: Limits,
    memory: MemoryBudget,
    hosts: HostWhitelist,
    request_metrics: RequestMetrics,
    certificates: Certificates,
}

/// Runs a proxy on `listeners` until `until` completes. `log` receives messages about the members and
/// certificates.
pub(crate) async fn run(
    config: ProxyConfig,
    limits: Limits,
    listeners: Vec<Listener>,
    log: fn(&str),
    until: impl Future<Output = ()>,
) -> io::Result<()> {
    let (stop, stopped) = watch::channel(false);
    let members = Arc::new(Members::new(&config, log));
    let updates = Arc::clone(&members).keep_updated();
    let certificates = Certificates {
        for_clients: listeners.iter().filter_map(|listener| listener.protocol.tls().cloned()).collect(),
        for_members: config.tls,
    };
    let reports = certificates.clone().report(log);

    // Request heads get an eighth of the memory, as in any server. The rest is split evenly between requests
    // and buffered watch events, so that events never block a request. A `MemoryBudget` uses 7/8 of its
    // limit, so both get 7/16.
    let half = limits.buffer_bytes / 2;
    let event_bytes = limits.buffer_bytes / 16 * 7;
    let proxy = Proxy {
        memory: MemoryBudget::new(&Limits { buffer_bytes: half, ..limits.clone() }),
        shared_watches: Arc::new(SharedWatches::new(Arc::clone(&members), event_bytes)),
        members,
        is_read_only: config.is_read_only,
        has_ui: config.has_ui,
        limits: limits.clone(),
        hosts: config.hosts,
        request_metrics: RequestMetrics::new(),
        certificates,
    };

    let server = BoundServer::new(listeners, Arc::new(proxy), limits, stopped, 1)?;
    let tasks = [tokio::spawn(updates), tokio::spawn(reports)];
    server.run(stop, until).await;
    for task in &tasks {
        task.abort();
    }
    Ok(())
}

impl Handler for Proxy {
    fn handle(&self, request: Request<Body>, _: Load) -> HandlerFuture<'_, ApiResponse> {
        Box::pin(self.handle_request(request))
    }

    fn refuse_host(&self, request: &mut Request<Body>) -> Option<ApiResponse> {
        let refused = self.hosts.check(request).err()?;
        if refused.has_list() || !has_credentials(request.headers()) {
            return Some(refused.response("--host-whitelist"));
        }
        // Credentials count only if the cluster verifies them, which `respond` finds out.
        request.extensions_mut().insert(refused);
        None
    }
}

impl Proxy {
    async fn handle_request(&self, request: Request<Body>) -> ApiResponse {
        let (mut parts, mut body) = request.into_parts();
        let tunnel = Tunnel::of(&parts);
        remove_hop_by_hop(&mut parts.headers);
        set_user_header(&mut parts);
        parts.headers.insert(HOST_CHECKED, HeaderValue::from_static("1"));

        let request_memory = self.memory.meter(&mut body, BODY_EXPANSION);
        let response = self.respond(&parts, body, tunnel).await;
        let response = self
            .memory
            .admit(&parts.method, request_memory, response)
            .await
            .unwrap_or_else(|_| buffers_full());
        self.request_metrics.count(&parts.method, response.status());
        response
    }

    /// Decides whether to refuse a request, serve it locally, or forward it to a member.
    async fn respond(&self, parts: &Parts, body: Body, tunnel: Option<Tunnel>) -> ApiResponse {
        if self.members.via_request.is_in(&parts.headers) {
            return response::message(
                StatusCode::LOOP_DETECTED,
                "httpproxy: the request has passed this proxy before",
            );
        }
        if let Some(refused) = parts.extensions.get::<RefusedHost>() {
            match self.members.has_authentication().await {
                Some(true) => {}
                Some(false) => return refused.response("--host-whitelist"),
                None => {
                    let message = "httpproxy: no endpoint tells whether authentication is enabled";
                    return response::message(StatusCode::SERVICE_UNAVAILABLE, message);
                }
            }
        }
        if v3::has_path(parts.uri.path().as_bytes()) {
            let message = "a proxy does not forward the v3 API: use the client URLs of the members";
            return v3::refuse(parts, message);
        }
        if self.is_read_only && parts.method != Method::GET {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
            return response;
        }
        if self.is_read_only && tunnel.is_some() {
            let message = "httpproxy: a read-only proxy serves no mirrors, because they can write";
            return response::message(StatusCode::NOT_IMPLEMENTED, message);
        }

        // Only members know which origins are allowed, so the proxy's own responses have no CORS headers.
        match parts.uri.path() {
            // An OPTIONS request with an `Origin` is forwarded instead, because only the members know which
            // origins are allowed.
            _ if parts.method == Method::OPTIONS && !parts.headers.contains_key(ORIGIN) => {
                Response::new(Body::empty())
            }
            "/v2/config/local/proxy" => self.endpoints(&parts.method),
            // Serve the proxy's own metrics, as etcd does. Forwarded metrics would jump whenever the proxy
            // switches to another member.
            "/metrics" => self.metrics(&parts.method),
            _ if ui::is_for_page(parts) && self.has_ui => ui::handle(parts),
            _ if ui::is_for_page(parts) => response::not_found(),
            _ => self.forward(parts, body, tunnel).await.unwrap_or_else(|error| error),
        }
    }

    fn metrics(&self, method: &Method) -> ApiResponse {
        if let Some(refusal) = response::unless_allowed(method, "GET") {
            return refusal;
        }

        let (all, suspended) = self.members.counts();
        let mut text = MetricsText::default();
        text.gauge("spinney_proxy_members", "Known members.", all);
        text.gauge(
            "spinney_proxy_members_left_alone",
            "Members that get no requests now, because they have failed.",
            suspended,
        );
        let watches = self.shared_watches.len();
        text.gauge("spinney_proxy_watches", "Open watches at members, which clients share.", watches);
        let bytes = self.memory.reserved_bytes() + self.shared_watches.event_bytes();
        text.gauge(
            "spinney_http_buffer_bytes",
            "Memory of large requests, large responses and kept events.",
            bytes,
        );
        text.certificate_expiries(self.certificates.expiries());
        metrics::response(&self.request_metrics, text)
    }

    /// Lists the URLs of the available members.
    fn endpoints(&self, method: &Method) -> ApiResponse {
        if let Some(refusal) = response::unless_allowed(method, "GET") {
            return refusal;
        }

        let body = serde_json::json!({ "endpoints": self.members.urls_in_use() });
        response::text(StatusCode::OK, format!("{body}\n"))
    }

    /// Forwards a request to a member, or serves it from a shared watch. If that fails, `Err` contains an
    /// error response that the proxy has created itself.
    async fn forward(
        &self,
        parts: &Parts,
        mut body: Body,
        tunnel: Option<Tunnel>,
    ) -> Result<ApiResponse, ApiResponse> {
        if body.is_end_stream()
            && let Some(watch) = WatchRequest::parse(parts)
            && let Some(response) = self.shared_watches.respond(watch).await
        {
            return Ok(response);
        }

        // The whole body is read first, because it may be sent to several members.
        let body = request_body::read(&mut body, &self.limits).await.map_err(|error| {
            let status = match error {
                BodyError::TooLarge { .. } => error.status(),
                BodyError::BuffersFull => return buffers_full(),
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            response::message(status, format!("httpproxy: failed to read request body: {error}"))
        })?;

        let kind = match parts.method {
            Method::GET if tunnel.is_some() => RequestKind::Upgrade,
            Method::GET | Method::HEAD | Method::OPTIONS => RequestKind::Read,
            _ => RequestKind::Write,
        };
        let request = || {
            let mut request = upstream_request(parts, body.clone());
            if let Some(tunnel) = &tunnel {
                tunnel.offer(request.headers_mut());
            }
            request
        };
        let response = self.members.send(kind, request).await.map_err(|tried| match tried {
            0 => {
                let message = "httpproxy: zero endpoints currently available";
                response::message(StatusCode::SERVICE_UNAVAILABLE, message)
            }
            tried => {
                let message = format!("httpproxy: unable to get response from {tried} endpoint(s)");
                response::message(StatusCode::BAD_GATEWAY, message)
            }
        })?;

        if let Some(tunnel) = tunnel
            && response.status() == StatusCode::SWITCHING_PROTOCOLS
        {
            return Ok(tunnel.open(response, &self.limits).await);
        }
        Ok(client_response(response, is_watch(parts)))
    }
}

fn buffers_full() -> ApiResponse {
    let message = "httpproxy: other large requests use all buffers: try again later, or raise --buffer-bytes of the proxy";
    response::message(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Converts a member's response to the response for the client.
fn client_response(response: Response<Incoming>, is_watch: bool) -> ApiResponse {
    let (mut parts, body) = response.into_parts();
    remove_hop_by_hop(&mut parts.headers);
    if is_watch && body.size_hint().exact().is_none() {
        parts.extensions.insert(WaitsForEvents);
    }
    Response::from_parts(parts, Body::new(body))
}

fn is_watch(parts: &Parts) -> bool {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let parameters = Parameters::parse(b"", query).unwrap_or_default();
    let waits = parameters.first("wait").is_some_and(|wait| wait != b"false");
    parts.method == Method::GET && (waits || parts.uri.path() == "/spinney/v1/changes")
}

/// Converts a client's request to the request for a member.
fn upstream_request(parts: &Parts, body: Bytes) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = parts.method.clone();
    *request.headers_mut() = parts.headers.clone();
    // Forward only the path and the query. If the client sent an absolute URL, its host names the proxy.
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    *request.uri_mut() = target.parse().unwrap_or_default();
    request
}
