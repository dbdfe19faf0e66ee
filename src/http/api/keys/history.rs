//! `/spinney/v1/history` and `/spinney/v1/revert`: earlier content, which etcd's v2 API cannot show.
//!
//! ```text
//!   GET  /spinney/v1/history/KEY            {"oldest": 3, "changes": [{"action": "set", "node": {…}, "time": …}, …]}
//!   GET  /spinney/v1/history/KEY?index=7    the node after change 7, as from /v2/keys
//!   POST /spinney/v1/revert/KEY?index=7     {"index": 9, "changes": [{"action": "set", "node": {…}}, …]}
//! ```
//! Parameters and permissions are those of `/v2/keys`. A revert needs the permission to read, too.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::listing::{self, Scope};
use super::request::{KeysRequest, parse_key};
use super::{parse, success};
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::http::api::context::ApiContext;
use crate::http::api::error::ApiError;
use crate::http::api::{auth, encode};
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::model::ids::Index;
use crate::model::key::Key;

/// Handles a request for the history of the key at `path`.
pub(in crate::http) async fn read(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    finish(context, read_history(context, parts, path).await)
}

/// Handles a request to restore the key at `path`.
pub(in crate::http) async fn revert(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::POST.as_str()) {
        return response;
    }
    finish(context, revert_key(context, parts, path).await)
}

fn finish(context: &ApiContext, result: Result<ApiResponse, ApiError>) -> ApiResponse {
    let mut response = result.unwrap_or_else(|error| context.name_settings_in(error).into_response());
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn read_history(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let at = index(parts)?;
    let KeysRequest::Get { key, scope, linearizable } =
        parse(context, parts, path, &mut Body::empty()).await?
    else {
        return Err(ApiError::bad_request(209, "a history cannot be watched: use /v2/keys with waitIndex"));
    };
    // Another member may have told the client the index.
    let is_ahead = at.is_some_and(|at| at > context.store().index());
    if (linearizable || is_ahead)
        && let Some(latest) = context.store().linearizable_read()
    {
        latest.await?;
    }
    match at {
        Some(index) => read_at(context, key, scope, index).await,
        None => {
            let (oldest, changes) = context.store().recorded_changes(&key, scope.recursive);
            let body = encode::changes("oldest", oldest, changes, true);
            Ok(success(context, StatusCode::OK, body, context.store().index()))
        }
    }
}

/// Responds with the node that was at `key` after the change `index`.
async fn read_at(
    context: &ApiContext,
    key: Key,
    scope: Scope,
    index: Index,
) -> Result<ApiResponse, ApiError> {
    let (store, wanted) = (context.store().clone(), key.clone());
    let found = context.threads().run(move || store.get_at(&wanted, index)).await??;
    let found = found.ok_or_else(|| ApiError::new(100, key_encoding::to_wire(&key), index))?;
    let body = listing::encode(found, scope, context.store().now());
    Ok(success(context, StatusCode::OK, body, index))
}

async fn revert_key(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let index =
        index(parts)?.ok_or_else(|| ApiError::bad_request(203, "the parameter \"index\" is missing"))?;
    // The response shows the old content.
    let mut reading = parts.clone();
    reading.method = Method::GET;
    for parts in [parts, &reading] {
        if !auth::may_access(context, parts, path, true).await {
            return Err(ApiError::unauthorized());
        }
    }
    let (store, key) = (context.store().clone(), parse_key(path)?);
    let changes = context.threads().run(move || store.revert(&key, index).wait()).await?;
    let changes = changes.inspect_err(|error| context.stats().count_failed_proposal(error))?;
    let index = changes.last().map_or_else(|| context.store().index(), |change| change.index());
    let body = encode::changes("index", index, changes, false);
    Ok(success(context, StatusCode::OK, body, index))
}

/// Returns the parameter `index`.
fn index(parts: &Parts) -> Result<Option<Index>, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let parameters = Parameters::parse(b"", query).map_err(|cause| ApiError::bad_request(210, cause))?;
    let Some(index) = parameters.first("index") else { return Ok(None) };
    let index = str::from_utf8(index).ok().and_then(|index| index.parse().ok());
    let index = index.ok_or_else(|| ApiError::bad_request(203, "invalid value for \"index\""))?;
    Ok(Some(Index::new(index)))
}
