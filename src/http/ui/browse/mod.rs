//! Routes for browsing a store, as the web page does. `docs/reference/browsing-api.md` has their parameters and responses.
//!
//! ```text
//!   request ─┬─► cluster, whoami
//!            └─► Visible ─┬─► changes ──────────────────────────► a line of JSON per tick
//!                         └─► own thread: nodes, search, locks ─► one JSON object
//! ```
//! All of them only read. No node leaves unless [`Visible`] has let it pass.

mod changes;
mod cluster;
mod locks;
mod nodes;
pub(crate) mod peers;
mod search;
mod visible;

use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use serde_json::Value;

use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::compat::form::Parameters;
use crate::http::auth;
use crate::http::context::ApiContext;
use crate::http::route::Browse;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::{Reader, parse_key};
use crate::settings::Outline;
use crate::store::ReadResult;
use visible::Visible;

/// Number of nodes in a response unless the request asks for another: some screens full.
const LIMIT_DEFAULT: u64 = 200;

/// Maximum number of nodes in a response, which is encoded as a whole.
const LIMIT_MAX: u64 = 1_000;

/// Request about one node and what is below it.
struct Request<'a> {
    node: &'a Node,
    now: Timestamp,
    /// Tells which values are secrets.
    settings: &'a Outline,
    visible: &'a Visible,
    parameters: &'a Reader<'a>,
    limit: usize,
}

/// Handles a request for `resource`.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts, resource: Browse<'_>) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "GET") {
        return response;
    }
    let result = match resource {
        Browse::Nodes(path) => read(context, parts, path, nodes::page).await,
        Browse::Search(path) => read(context, parts, path, search::search).await,
        Browse::Locks(path) => read(context, parts, path, locks::list).await,
        Browse::Changes => changes::start(context, parts).await,
        Browse::Cluster => Ok(json(cluster::describe(context).await)),
        Browse::Whoami => auth::whoami(context, parts).await.map(json).ok_or_else(ApiError::unauthorized),
    };
    let mut response = result.unwrap_or_else(|error| context.name_settings_in(error).into_response());
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    // A browser would keep values in its cache on disk.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Finds the node at `path`, and responds with what `describe` says about it.
async fn read(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    describe: fn(&Request<'_>) -> Result<Value, ApiError>,
) -> Result<ApiResponse, ApiError> {
    let (key, visible) = (parse_key(path)?, Visible::of(context, parts).await?);
    if !visible.may_read(&key) && !visible.leads_further(&key) {
        return Err(ApiError::unauthorized());
    }
    context.wait_until_begun().await;
    let (store, uri) = (context.store().clone(), parts.uri.clone());
    let work = move || {
        let parameters = parameters(uri.query())?;
        let parameters = &Reader(&parameters);
        let limit = parameters.number("limit", 209)?.unwrap_or(LIMIT_DEFAULT);
        if limit > LIMIT_MAX {
            return Err(ApiError::bad_request(209, format!("\"limit\" is at most {LIMIT_MAX}")));
        }
        let ReadResult { node, index, now } = store.read(&key);
        let (node, index) = match parameters.number("index", 203)?.map(Index::new) {
            Some(index) => (store.get_at(&key, index)?, index),
            None => (node.ok(), index),
        };
        let node =
            &node.filter(|node| visible.has(node)).ok_or_else(|| ApiError::new(100, key.as_str(), index))?;
        let (settings, visible, limit) = (&Outline::read(&store.view(), &key), &visible, limit as usize);
        let mut body = describe(&Request { node, now, settings, visible, parameters, limit })?;
        (body["index"], body["now"]) = (index.get().into(), now.get().into());
        Ok(json(body))
    };
    context.threads().run(work).await?
}

fn parameters(query: Option<&str>) -> Result<Parameters<'_>, ApiError> {
    Parameters::parse(b"", query.unwrap_or_default().as_bytes())
        .map_err(|cause| ApiError::bad_request(210, cause))
}

fn json(body: Value) -> ApiResponse {
    response::json(StatusCode::OK, line(body))
}

/// Encodes `body` as one line, without the fields that are `null`.
fn line(mut body: Value) -> String {
    let mut open = vec![&mut body];
    while let Some(value) = open.pop() {
        match value {
            Value::Array(elements) => open.extend(elements),
            Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                open.extend(fields.values_mut());
            }
            _ => {}
        }
    }
    format!("{body}\n")
}
