//! Metrics in Prometheus' text format, for the servers of this crate: the API and the proxy.

mod process;
mod requests;
mod text;

use axum::http::Response;
use axum::http::header::{CONTENT_TYPE, HeaderValue};

use super::transport::response::ApiResponse;
pub(super) use requests::{RequestCount, RequestMetrics};
pub(super) use text::{MetricsText, label};

/// Creates the response to a request for metrics: those of the requests, those in `text`, and those of the
/// process.
pub(super) fn response(requests: &RequestMetrics, mut text: MetricsText) -> ApiResponse {
    text.gauge("spinney_info", "Always 1.", 1);
    process::write(&mut text);
    let mut first = MetricsText::default();
    requests.write(&mut first);
    let body = first.into_string() + &text.into_string();
    let mut response = Response::new(body.into_bytes().into());
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
