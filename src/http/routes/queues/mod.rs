//! The operator's view of [queues](crate::queue), for the CLI, the web page and monitoring.
//!
//! | request | module |
//! | --- | --- |
//! | `GET /spinney/v1/queues/DIR`, `GET /spinney/v1/tasks/DIR` | [`read`] |
//! | `POST /spinney/v1/tasks/DIR` | [`change`] |
//! | `/metrics` | [`gauges`] |
//!
//! A task's state is spread over several keys, so a user sees a queue as a whole or not at all: see [`may_read`].

mod change;
pub(in crate::http) mod gauges;
mod read;

use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use serde_json::Value;

use crate::base::model::key::Key;
use crate::base::node::{Children, Node};
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::http::auth::{Access, EffectivePermissions};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;

/// Handles a request for the queues at and below `path`.
pub(crate) async fn handle_queues(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "GET") {
        return response;
    }
    respond(context, read::queues(context, parts, path).await)
}

/// Handles a request for the tasks of the queue at `path`.
pub(crate) async fn handle_tasks(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "GET,POST") {
        return response;
    }
    let result = if parts.method == Method::POST {
        change::handle(context, parts, path).await
    } else {
        read::tasks(context, parts, path).await
    };
    respond(context, result)
}

fn respond(context: &ApiContext, result: Result<ApiResponse, ApiError>) -> ApiResponse {
    let mut response = result.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    // Without this header, a browser would store the content of tasks in its disk cache.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn json(body: &Value) -> ApiResponse {
    response::json(StatusCode::OK, format!("{body}\n"))
}

fn parameters(parts: &Parts) -> Result<Parameters<'_>, ApiError> {
    Parameters::parse(b"", parts.uri.query().unwrap_or_default().as_bytes())
        .map_err(|cause| ApiError::without_index(210, cause))
}

/// Whether the user may learn anything about a queue in `dir`.
fn may_read(permissions: &EffectivePermissions, dir: &Key) -> bool {
    permissions.allows_key(Access::ReadAll, dir)
}

/// Returns the directory of the queue at `dir`, or the error for a key that is no queue.
fn queue_at<'a>(root: &'a Node, dir: &Key) -> Result<&'a Node, ApiError> {
    root.descendant(dir).filter(|node| node.is_queue()).ok_or_else(|| {
        let advice = "a queue exists from its first push on, and `spinney queue list` shows all queues";
        ApiError::without_index(209, format!("{dir} is not a queue; {advice}"))
    })
}

/// Returns the queues at and below `top`, each before those below it, and the number of nodes that it has visited. It
/// visits no tasks, and only the directories that `enters` accepts.
fn find(top: &Node, enters: impl Fn(&Key) -> bool) -> (Vec<&Node>, u64) {
    let mut queues = Vec::new();
    let mut visited = 0;
    let mut pending = vec![top];
    while let Some(dir) = pending.pop() {
        if dir.is_queue() {
            queues.push(dir);
        }

        let first_child = pending.len();
        for child in dir.entries().into_iter().flat_map(Children::iter) {
            visited += 1;
            if child.is_dir()
                && !dir.has_queue_part(child.name())
                && !key_encoding::is_reserved_key(child.key())
                && enters(child.key())
            {
                pending.push(child);
            }
        }
        // The children are to be popped in the order of their names.
        pending[first_child..].reverse();
    }
    (queues, visited)
}
