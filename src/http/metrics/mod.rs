//! The parts of `/metrics` that the API server and the proxy have in common.
//!
//! Each server writes its own metrics to a [`MetricsText`], which produces Prometheus' text format. It then
//! calls [`response`], which adds the request statistics from [`requests`] and the resource usage from
//! [`process`].

mod process;
mod requests;
mod text;

use axum::http::Response;
use axum::http::header::{CONTENT_TYPE, HeaderValue};

use super::transport::response::ApiResponse;
pub(super) use requests::{RequestCount, RequestMetrics};
pub(super) use text::{MetricsText, label};

/// Builds the response to `/metrics`. It contains the request statistics, the caller's own metrics in `text`,
/// and the resource usage of the process.
pub(super) fn response(requests: &RequestMetrics, mut text: MetricsText) -> ApiResponse {
    text.gauge("spinney_info", "Always 1.", 1);
    let version = [(label("version", env!("CARGO_PKG_VERSION")), 1)];
    text.gauges("spinney_build_info", "Always 1. The label is the version of Spinney.", version);
    process::write(&mut text);
    let mut request_text = MetricsText::default();
    requests.write(&mut request_text);
    let body = request_text.into_string() + &text.into_string();

    let mut response = Response::new(body.into_bytes().into());
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
