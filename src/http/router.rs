//! The entry point for API requests. The router checks the `Host` and `Origin` headers, accounts for the
//! memory of the request and its response, and calls the handler for the request's path.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use axum::http::request::Parts;
use axum::http::{Method, Request, Response, StatusCode};

use super::context::ApiContext;
use super::cors::Cors;
use super::route::Route;
use super::routes::{probes, queues, settings, snapshot, status, store_metrics, transaction, verdict};
use super::transport::busy_poll::Load;
use super::transport::connection::{CertificateUser, Handler, HandlerFuture};
use super::transport::hosts::{HostWhitelist, RefusedHost};
#[cfg(feature = "v3")]
use super::transport::memory::RequestMemory;
use super::transport::memory::{FORM_EXPANSION, JSON_EXPANSION};
use super::transport::open_sockets::OpenSockets;
use super::transport::request_body;
use super::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use super::transport::waiting::WaitsForEvents;
#[cfg(feature = "ui")]
use super::ui;
use super::v2::error::ApiError;
use super::v2::{keys, members};
use super::{auth, mirror, shedding};
use crate::base::options::{CORS, HOST_WHITELIST};
use crate::compat::url;

const CLOSE: HeaderValue = HeaderValue::from_static("close");

/// By default, nginx holds a response back until its buffer is full, so the events of a stream would not
/// arrive. This header turns the buffering off for one response.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Handler of all requests to the API.
pub(crate) struct ApiRouter {
    context: Arc<ApiContext>,
    cors: Cors,
    hosts: HostWhitelist,
}

impl ApiRouter {
    pub(crate) fn new(context: ApiContext, cors: Cors, hosts: HostWhitelist) -> Self {
        Self { context: Arc::new(context), cors, hosts }
    }

    pub(super) fn is_left_behind(&self) -> bool {
        self.context.store().is_left_behind()
    }

    pub(super) fn has_host_list(&self) -> bool {
        self.hosts.has_list()
    }

    /// Whether `request` is safe to serve, although its host could be that of a foreign site.
    fn excuses_host(&self, refused: &RefusedHost, request: &Request<Body>) -> bool {
        if refused.has_list() {
            return false;
        }
        let store = self.context.store();

        // A member can advertise URLs that its server was not told, such as one with the host of its peer address.
        #[cfg(feature = "cluster")]
        if let Some(cluster) = store.cluster()
            && cluster
                .members()
                .iter()
                .flat_map(|member| &member.client_urls)
                .any(|url| refused.is_host_of(url))
        {
            return true;
        }
        super::auth::depends_on_login(store, request)
    }

    /// Whether a page whose origin is neither the server's own nor listed by name may use `route`.
    fn serves_unlisted_pages(&self, route: &Route<'_>) -> bool {
        // The files of the web page hold no data. Browsers request its scripts with an `Origin`, which looks
        // foreign behind a proxy that replaces `Host`.
        matches!(route, Route::Unknown) || self.cors == Cors::Any && route.is_open_to_all_pages()
    }

    pub(super) async fn handle_request(&self, request: Request<Body>, load: Load) -> ApiResponse {
        let Self { context, cors, .. } = self;
        let (mut parts, mut body) = request.into_parts();

        // Browsers attach the user's client certificate to requests from any site, so ignore the certificate
        // if the request comes from a page that is not trusted.
        let is_unlisted = cors.is_from_unlisted_page(&parts.headers);
        if is_unlisted {
            parts.extensions.remove::<CertificateUser>();
        }
        // A v3 call can outlive this function, and copying the head would take several allocations.
        let parts = Arc::new(parts);

        let Ok(path) = url::unescape(parts.uri.path().as_bytes(), false) else {
            return bad_path();
        };
        let route = Route::of(&parts.method, &path);
        let is_open = route.is_open_to_all_pages();

        // Count the request body against the server's memory budget.
        let request_memory = match route {
            Route::Keys(_) => context.memory().meter(&mut body, FORM_EXPANSION),
            // Only the v3 handler knows whether the gRPC method takes an endless stream as its body.
            #[cfg(feature = "v3")]
            Route::V3 => RequestMemory::default(),
            _ => context.memory().meter(&mut body, JSON_EXPANSION),
        };

        let response = if is_unlisted && !self.serves_unlisted_pages(&route) {
            let message =
                format!("web pages of other sites may use this path only if {CORS} lists them by name");
            response::message(StatusCode::FORBIDDEN, message)
        } else if parts.method == Method::OPTIONS {
            Response::new(Body::empty())
        } else if !context.limits().allows_v2 && path.starts_with(b"/v2/") {
            v2_is_off(context)
        } else {
            dispatch(context, &parts, route, &mut body, load).await
        };

        // The connection can carry another request only if the rest of this request's body is consumed.
        let is_reusable = request_body::discard(body, context.limits()).await;
        let response = context.memory().admit(&parts.method, request_memory, response).await;
        let mut response = response.unwrap_or_else(|full| ApiError::from(full).into_response());
        if !is_reusable {
            response.headers_mut().insert(CONNECTION, CLOSE);
        }
        if response.extensions().get::<WaitsForEvents>().is_some() {
            response.headers_mut().insert(X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
        }

        if is_open || *cors != Cors::Any {
            cors.apply(&parts.headers, response.headers_mut());
        }
        context.request_metrics().count(&parts.method, response.status());
        response
    }
}

impl Handler for ApiRouter {
    fn handle(&self, request: Request<Body>, load: Load) -> HandlerFuture<'_, ApiResponse> {
        Box::pin(self.handle_request(request, load))
    }

    fn refuse_host(&self, request: &mut Request<Body>) -> Option<ApiResponse> {
        let refused =
            self.hosts.check(request).err().filter(|refused| !self.excuses_host(refused, request))?;
        let refusal = refused.response(HOST_WHITELIST);
        self.context.request_metrics().count(request.method(), refusal.status());
        Some(refusal)
    }

    #[cfg(feature = "v3")]
    fn accepts_http2(&self) -> HandlerFuture<'_, bool> {
        Box::pin(async { !self.is_left_behind() })
    }

    fn shed_clients<'a>(&'a self, sockets: &'a OpenSockets) -> HandlerFuture<'a, ()> {
        Box::pin(shedding::reset_connections(self.context.store(), sockets))
    }

    fn threads_exited(&self) -> HandlerFuture<'_, ()> {
        Box::pin(self.context.threads().exited())
    }
}

/// Calls the handler of `route`. Each handler's future is boxed, so that a request allocates and copies only
/// the state of its own route.
async fn dispatch(
    context: &Arc<ApiContext>,
    parts: &Arc<Parts>,
    route: Route<'_>,
    body: &mut Body,
    load: Load,
) -> ApiResponse {
    if context.store().is_left_behind()
        && let Some(refusal) = shedding::refusal(&route, parts)
    {
        return refusal;
    }
    if route.shows_indexes() {
        context.ensure_store_initialized().await;
    }
    match route {
        Route::Keys(key) => Box::pin(keys::handle(context, parts, key, body, load)).await,
        Route::Members(rest) => Box::pin(members::handle(context, parts, rest, body)).await,
        Route::Auth(rest) => Box::pin(auth::v2_routes::handle(context, parts, rest, body)).await,
        Route::History(key) => Box::pin(keys::history::read(context, parts, key)).await,
        Route::Revert(key) => Box::pin(keys::history::revert(context, parts, key)).await,
        Route::Undo => Box::pin(keys::undo::handle(context, parts)).await,
        Route::Settings(directory) => Box::pin(settings::handle(context, parts, directory)).await,
        Route::Verdict(key) => Box::pin(verdict::handle(context, parts, key)).await,
        Route::Queues(key) => Box::pin(queues::handle_queues(context, parts, key)).await,
        Route::Tasks(key) => Box::pin(queues::handle_tasks(context, parts, key)).await,
        Route::Snapshot => Box::pin(snapshot::handle(context, parts)).await,
        Route::Transaction => Box::pin(transaction::handle(context, parts, body)).await,
        Route::Leader => Box::pin(members::handle_transfer(context, parts, body)).await,
        Route::Mirror => Box::pin(mirror::handle(context, parts)).await,
        // As in etcd, `/metrics` accepts every HTTP method.
        Route::Metrics => Box::pin(store_metrics::handle(context, parts)).await,
        Route::Status(report) => Box::pin(status::handle(context, parts, report)).await,
        Route::Probe(probe, check) => {
            let member = probes::ProbedMember::Serving(context);
            Box::pin(probes::handle(member, &parts.method, &parts.uri, probe, check)).await
        }
        #[cfg(feature = "ui")]
        Route::Browse(resource) => Box::pin(super::ui::browse::handle(context, parts, resource, body)).await,
        #[cfg(feature = "v3")]
        Route::V3 => Box::pin(crate::http::v3::handle(context, parts, body, load)).await,
        Route::Unclean(clean) => redirect(parts, &clean),
        Route::Asterisk => close_with_bad_request(Response::new(Body::empty())),
        #[cfg(feature = "ui")]
        Route::Unknown if context.info().has_ui && ui::is_for_page(parts) => ui::handle(parts),
        Route::Unknown => response::not_found(),
    }
}

/// Response to a path of the v2 API while that API is disabled. The status is etcd's, and a header lets the
/// CLI tell this response from a missing key or user.
fn v2_is_off(context: &ApiContext) -> ApiResponse {
    let mut response =
        response::error_text(StatusCode::NOT_FOUND, "the v2 API is turned off (--enable-v2=false)\n");
    response.headers_mut().insert("x-spinney-v2", HeaderValue::from_static("off"));
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

/// Response to a path with an invalid percent escape. As with Go's server, it is plain text and closes the
/// connection.
fn bad_path() -> ApiResponse {
    close_with_bad_request(response::text(StatusCode::BAD_REQUEST, "400 Bad Request"))
}

/// Sets status 400 and `Connection: close`.
fn close_with_bad_request(mut response: ApiResponse) -> ApiResponse {
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(CONNECTION, CLOSE);
    response
}

/// Redirects a request to the `clean` form of its path, as Go's `ServeMux` does.
fn redirect(parts: &Parts, clean: &[u8]) -> ApiResponse {
    let mut location = url::escape_path(clean);
    if let Some(query) = parts.uri.query() {
        location.push('?');
        location.push_str(query);
    }

    let is_read = parts.method == Method::GET || parts.method == Method::HEAD;
    let body = match parts.method {
        Method::GET => format!("<a href=\"{}\">Moved Permanently</a>.\n\n", url::escape_html(&location)),
        _ => String::new(),
    };

    let mut response = Response::new(Body::from(body));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if is_read {
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, html);
    }

    match HeaderValue::try_from(location) {
        Ok(location) => {
            response.headers_mut().insert(LOCATION, location);
            response
        }
        Err(_) => bad_path(),
    }
}
