//! The routes from which the web page loads its data. `src/http/ui/README.md` documents their
//! parameters and responses. Start reading at [`handle`].
//!
//! ```text
//!   request ─┬─► cluster, whoami
//!            ├─► review
//!            └─► Visibility ─┬─► changes ─────────────────────────────────► a line of JSON per tick
//!                            └─► own thread: nodes, search, locks, edits ─► one JSON object
//! ```
//! Only [`review`] can write. Every node must pass the permission check of [`Visibility`] before it is
//! included in a response.

mod changes;
pub(crate) mod cluster;
mod edits;
mod lifetime;
mod locks;
mod nodes;
mod review;
mod search;
mod visible;

use axum::body::Body;
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use serde_json::Value;

use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::compat::form::Parameters;
use crate::http::auth::{Access, Requester, guest_warning};
use crate::http::context::ApiContext;
use crate::http::route::Browse;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::{ParameterReader, parse_key};
use crate::settings::Outline;
use crate::store::{ReadResult, Store};
use nodes::NodeFormat;
use visible::Visibility;

/// The number of nodes in a response if the request gives no `limit`. It is enough to fill a few screens.
const LIMIT_DEFAULT: u64 = 200;

/// The largest `limit` on the number of nodes that a request may give. A bound is needed because the whole
/// response is built in memory.
const LIMIT_MAX: u64 = 1_000;

/// The input of the routes that list, search or describe a node and its descendants.
struct BrowseRequest<'a> {
    node: &'a Node,
    now: Timestamp,
    store: &'a Store,
    format: NodeFormat<'a>,
    parameters: &'a ParameterReader<'a>,
    limit: usize,
}

/// Handles a request for `resource`.
pub(crate) async fn handle(
    context: &ApiContext,
    parts: &Parts,
    resource: Browse<'_>,
    body: &mut Body,
) -> ApiResponse {
    let method = if matches!(resource, Browse::Review) { "POST" } else { "GET" };
    if let Some(response) = response::unless_allowed(&parts.method, method) {
        return response;
    }
    let result = match resource {
        Browse::Nodes(path) => read(context, parts, path, nodes::page).await,
        Browse::Search(path) => read(context, parts, path, search::search).await,
        Browse::Locks(path) => read(context, parts, path, locks::list).await,
        Browse::Edits(path) => edits::list(context, parts, path).await,
        Browse::Review => review::handle(context, parts, body).await,
        Browse::Changes => changes::start(context, parts).await,
        Browse::Cluster => Ok(json(cluster::describe(context).await)),
        Browse::Whoami => whoami(context, parts).await,
    };
    let mut response = result.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    // Without this header, a browser would store the values in its disk cache.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Describes the user of a request and its permissions.
async fn whoami(context: &ApiContext, parts: &Parts) -> Result<ApiResponse, ApiError> {
    let permissions = Requester::new(context, parts).local_permissions().await;
    permissions.check_credentials()?;
    Ok(json(serde_json::json!({
        "auth": !permissions.is_unchecked(),
        "open": guest_warning(context.store()).map(|_| true),
        "user": permissions.user().map(|user| &user.user),
        "root": permissions.check_root().is_ok(),
        "read": Vec::from_iter(permissions.patterns(Access::Read)),
        "write": Vec::from_iter(permissions.patterns(Access::Write)),
    })))
}

/// Checks the user's permission, looks up the node at `path`, and responds with the JSON that `describe`
/// builds for it. The lookup and `describe` run on a separate thread, because they can take long.
async fn read(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    describe: fn(&BrowseRequest<'_>) -> Result<Value, ApiError>,
) -> Result<ApiResponse, ApiError> {
    let key = parse_key(path)?;
    let mut visible = Visibility::near(context, parts, &key).await?;
    context.ensure_store_initialized().await;

    let store = context.store().clone();
    let uri = parts.uri.clone();
    let work = move || {
        let parameters = parameters(uri.query())?;
        let parameters = &ParameterReader(&parameters);
        let limit = read_limit(parameters.number("limit", 209)?)?;
        if parameters.flag("planned")? {
            visible.refresh(&store)?;
            return nodes::planned(&store, &key).map(json);
        }

        // The parameter `index` selects the node as it was after that change.
        let ReadResult { node, index, now } = store.read(&key);
        let (node, index) = match parameters.number("index", 203)?.map(Index::new) {
            Some(index) => (store.get_at(&key, index)?, index),
            None => (node.ok(), index),
        };
        visible.refresh(&store)?;
        let Some(node) = node.and_then(|node| visible.select(node)) else {
            return Err(ApiError::new(100, key.as_str(), index));
        };

        let view = store.view_with_edits();
        let is_current = view.root().descendant(&key).is_some_and(|current| current.is_same(&node));
        let settings =
            if is_current { Outline::read(&view, &key) } else { Outline::with_history(&store, &key) };
        let format = NodeFormat { root: view.root(), settings: &settings, visible: &visible };
        let request = BrowseRequest { node: &node, now, store: &store, format, parameters, limit };
        let mut body = describe(&request)?;
        body["index"] = index.get().into();
        body["now"] = now.get().into();
        Ok(json(body))
    };
    context.threads().run(work).await?
}

/// Checks the `limit` that a request gives, or returns the default.
fn read_limit(limit: Option<u64>) -> Result<usize, ApiError> {
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    if limit > LIMIT_MAX {
        return Err(ApiError::without_index(209, format!("\"limit\" is at most {LIMIT_MAX}")));
    }
    Ok(limit as usize)
}

fn parameters(query: Option<&str>) -> Result<Parameters<'_>, ApiError> {
    Parameters::parse(b"", query.unwrap_or_default().as_bytes())
        .map_err(|cause| ApiError::without_index(210, cause))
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
