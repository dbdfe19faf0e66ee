//! Constructors of responses, and the headers that they share.

use axum::body::Body;
use axum::http::header::{ALLOW, CONTENT_TYPE, HeaderName, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

use crate::compat::json_writer;

pub(crate) type ApiResponse = Response<Body>;

pub(crate) const X_ETCD_CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(crate) const X_SPINNEY_LINEAGE: HeaderName = HeaderName::from_static("x-spinney-lineage");
pub(crate) const X_SPINNEY_NOT_APPLIED: HeaderName = HeaderName::from_static("x-spinney-not-applied");
pub(crate) const X_SPINNEY_LEFT_BEHIND: HeaderName = HeaderName::from_static("x-spinney-left-behind");
pub(crate) const X_ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
pub(crate) const X_RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
pub(crate) const X_RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const NO_SNIFFING: HeaderValue = HeaderValue::from_static("nosniff");

fn with_type(status: StatusCode, content_type: HeaderValue, body: impl Into<Body>) -> ApiResponse {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

pub(crate) fn json(status: StatusCode, body: impl Into<Body>) -> ApiResponse {
    with_type(status, JSON, body)
}

pub(crate) fn text(status: StatusCode, body: impl Into<Body>) -> ApiResponse {
    with_type(status, TEXT, body)
}

/// Creates a plain-text error response. Like Go's `http.Error`, it forbids browsers to guess another content
/// type.
pub(crate) fn error_text(status: StatusCode, body: impl Into<Body>) -> ApiResponse {
    let mut response = text(status, body);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, NO_SNIFFING);
    response
}

/// Creates a response with the body `{"message": …}`.
pub(crate) fn message(status: StatusCode, message: impl AsRef<[u8]>) -> ApiResponse {
    let mut out = b"{\"message\":".to_vec();
    json_writer::string(&mut out, message.as_ref());
    out.push(b'}');
    json(status, out)
}

pub(crate) fn not_found() -> ApiResponse {
    error_text(StatusCode::NOT_FOUND, "404 page not found\n")
}

pub(crate) fn method_not_allowed() -> ApiResponse {
    error_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
}

/// Returns a response with status 405 if `method` is not in the comma-separated list `allowed`, and `None` if
/// it is.
pub(crate) fn unless_allowed(method: &Method, allowed: &'static str) -> Option<ApiResponse> {
    if allowed.split(',').any(|name| name == method.as_str()) {
        return None;
    }
    let mut response = method_not_allowed();
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    Some(response)
}

/// Sets the header `name` to a number.
pub(crate) fn number(headers: &mut HeaderMap, name: HeaderName, number: u64) {
    headers.insert(name, HeaderValue::from(number));
}
