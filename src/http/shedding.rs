//! Sheds the clients of a member while the member is *left behind*: its disk is full or stalls, and the
//! cluster commits without it. The member itself detects this state, in `engine/cluster/driver/watchdog.rs`.
//!
//! The server resets all open connections once, as if the process had exited. From then on it refuses HTTP/2,
//! and requests for data. Monitoring and the web page keep working.
//!
//! Spinney's own clients get status 503, which tells them that even a write is safe to retry. For clients of
//! etcd, the server closes the connection instead. Some of them, such as Patroni, change members only after a
//! connection error, and would repeat a 503 at the same member.
//!
//! `curl --retry` does not retry after a closed connection unless it has `--retry-all-errors`. That is safe only
//! for reads, because a connection can also break after a write was applied.

use std::time::Duration;

use axum::http::header::{USER_AGENT, VIA};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};

use super::cors::SAME_ORIGIN_HEADER;
use super::route::Route;
use super::transport::connection::Disconnect;
use super::transport::open_sockets::OpenSockets;
use super::transport::response::{ApiResponse, X_SPINNEY_LEFT_BEHIND};
use super::v2::error::ApiError;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::store::Store;
use crate::store::readiness::LEFT_BEHIND;

/// The polling interval. It is short compared with the seconds that a member needs to detect that it is left
/// behind.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Resets all `sockets` each time that `store` is left behind. Returns at once if the store has no cluster.
pub(super) async fn reset_connections(store: &Store, sockets: &OpenSockets) {
    let mut handled = 0;
    while let Some(times) = store.times_left_behind() {
        if times != handled && store.is_left_behind() {
            sockets.reset_all();
        }
        handled = times;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the response of a member that is left behind, or `None` if it still serves the request.
pub(super) fn refusal(route: &Route<'_>, parts: &Parts) -> Option<ApiResponse> {
    match route {
        // Clients need the member list to find the other members.
        Route::Members(_) if parts.method == Method::GET => None,
        Route::Metrics | Route::Probe(..) | Route::Status(_) => None,
        Route::Unclean(_) | Route::Asterisk | Route::Unknown => None,
        #[cfg(feature = "ui")]
        Route::Browse(_) => None,
        #[cfg(feature = "v3")]
        Route::V3 => Some(mark_as_refusal(super::v3::unavailable(parts, LEFT_BEHIND), parts)),
        _ => Some(unavailable(parts)),
    }
}

/// Returns the refusal in the format of the v2 API.
pub(super) fn unavailable(parts: &Parts) -> ApiResponse {
    let error = ApiError::without_index(300, LEFT_BEHIND).with_status(StatusCode::SERVICE_UNAVAILABLE);
    mark_as_refusal(error.into_response(), parts)
}

/// Tells the client that nothing was executed, so that even a write can be sent to another member. A client of
/// etcd is disconnected instead.
fn mark_as_refusal(mut response: ApiResponse, parts: &Parts) -> ApiResponse {
    response.headers_mut().insert(X_SPINNEY_LEFT_BEHIND, HeaderValue::from_static("true"));
    if is_from_etcd_client(parts) {
        response.extensions_mut().insert(Disconnect);
    }
    response
}

/// Whether a request is for one of etcd's APIs, and comes neither from our CLI, nor from our proxy or web page.
/// Mirrors use paths of their own.
fn is_from_etcd_client(Parts { uri, headers, .. }: &Parts) -> bool {
    let is_cli = headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"spinney/"));
    let is_proxy =
        headers.get_all(VIA).iter().any(|via| via.to_str().is_ok_and(|via| via.contains(" spinney-")));
    let is_page = headers.contains_key(SAME_ORIGIN_HEADER);
    let is_etcd_path = uri.path().starts_with("/v2/") || uri.path().starts_with("/v3");
    is_etcd_path && !is_cli && !is_proxy && !is_page
}

pub(super) fn problem(store: &Store) -> Option<HealthProblem> {
    if store.is_left_behind() { Some(HealthProblem::new(ProblemKind::LeftBehind, LEFT_BEHIND)) } else { None }
}
