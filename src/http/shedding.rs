//! Sheds the clients of a member while the member is *left behind*: its disk is full or stalls, and the
//! cluster commits without it. The member itself detects this state, in `engine/cluster/driver/watchdog.rs`.
//!
//! The server resets all open connections once, as if the process had exited. From then on it refuses HTTP/2,
//! and responds to requests for data with status 503. Monitoring and the web page keep working.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};

use super::route::Route;
use super::transport::open_sockets::OpenSockets;
use super::transport::response::{ApiResponse, X_SPINNEY_LEFT_BEHIND};
use super::v2::error::ApiError;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::store::Store;

pub(super) const REASON: &str = "this member has fallen behind because its disk is full, slow or broken, so clients must use another member";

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
        Route::V3 => Some(mark_as_retryable(super::v3::unavailable(parts, REASON))),
        _ => Some(unavailable()),
    }
}

/// Returns the refusal in the format of the v2 API.
pub(super) fn unavailable() -> ApiResponse {
    let error = ApiError::without_index(300, REASON).with_status(StatusCode::SERVICE_UNAVAILABLE);
    mark_as_retryable(error.into_response())
}

/// Tells the client that nothing was executed, so that even a write can be sent to another member.
fn mark_as_retryable(mut response: ApiResponse) -> ApiResponse {
    response.headers_mut().insert(X_SPINNEY_LEFT_BEHIND, HeaderValue::from_static("true"));
    response
}

pub(super) fn problem(store: &Store) -> Option<HealthProblem> {
    if store.is_left_behind() { Some(HealthProblem::new(ProblemKind::LeftBehind, REASON)) } else { None }
}
