//! `/spinney/v1/history` and `/spinney/v1/revert`: earlier content, which etcd's v2 API cannot show.
//!
//! ```text
//!   GET  /spinney/v1/history/KEY            {"oldest": 3, "changes": [{"action": "set", "node": {…}, "time": …}, …]}
//!   GET  /spinney/v1/history/KEY?edits=true {"oldest": 3, "more": false, "edits": [{"index": 9, …, "changes": […]}, …]}
//!   GET  /spinney/v1/history/KEY?index=7    the node after change 7, as from /v2/keys
//!   POST /spinney/v1/revert/KEY?index=7     {"index": 9, "changes": [{"action": "set", "node": {…}}, …]}
//! ```
//! Parameters and permissions are those of `/v2/keys`. A revert needs the permission to read, too.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::listing::{self, Scope};
use super::request::{KeysRequest, Reader, parse_key};
use super::{parse, success};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::auth;
use crate::http::context::ApiContext;
use crate::http::routes::verdict;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::encode;
use crate::http::v2::error::ApiError;
use crate::state::watch::Filter;
use crate::store::Store;

/// Default number of edits in a response.
const EDITS_PER_PAGE: u64 = 100;

/// Handles a request for the history of the key at `path`.
pub(crate) async fn read(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    finish(context, read_history(context, parts, path).await)
}

/// Handles a request to restore the key at `path`.
pub(crate) async fn revert(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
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
    let query = query(parts)?;
    let read = Reader(&query);
    let at = read.number("index", 203)?.map(Index::new);
    let (KeysRequest::Get { key, scope, linearizable }, _) =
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
    if let Some(index) = at {
        return read_at(context, key, scope, index).await;
    }
    let (store, filter) = (context.store(), Filter { key, recursive: scope.recursive, hidden: scope.hidden });
    let index = store.index();
    let body: Body = if read.flag("edits")? {
        let until = read.number("until", 203)?.map_or(index, Index::new);
        let limit = read.number("limit", 209)?.unwrap_or(EDITS_PER_PAGE).try_into().unwrap_or(usize::MAX);
        let (oldest, mut edits) = store.newest_edits(&filter, until, limit.saturating_add(1));
        let has_more = edits.len() > limit;
        edits.truncate(limit);
        encode::edits(oldest, has_more, edits).into()
    } else {
        let recent = store.recorded_changes(&filter.key, scope.recursive);
        let (oldest, edits) = store.newest_edits(&Filter { hidden: false, ..filter }, index, usize::MAX);
        let (oldest, changes) = (oldest.min(recent.0), Store::prepend_edits(edits.into_iter().rev(), recent));
        encode::changes("oldest", oldest, changes, true).into()
    };
    Ok(success(context, StatusCode::OK, body, index))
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
    let query = query(parts)?;
    let read = Reader(&query);
    let index = read.number("index", 203)?;
    let index = index.ok_or_else(|| ApiError::bad_request(203, "the parameter \"index\" is missing"))?;
    let (note, is_dry_run) = (read.note()?.unwrap_or_default(), read.flag("dry_run")?);
    let since = read.number("unchanged_since", 203)?.map(Index::new);
    let user = auth::authorize(context, parts, path, true).await?;
    // The response shows the old content.
    let mut reading = parts.clone();
    reading.method = Method::GET;
    auth::authorize(context, &reading, path, true).await?;

    let (store, key) = (context.store().clone(), parse_key(path)?);
    let is_edited = move |store: &Store, key: &Key| {
        since.is_some_and(|since| store.view_without_edits(key, since).is_none())
    };
    let dir = key.clone();
    let revert = context.store().revert_with(Ok(key.clone()), Index::new(index), note, move |command| {
        // The command has a condition of its own, for the time from its view on.
        std::future::ready(match is_dry_run {
            _ if is_edited(&store, &dir) => Err(Error::Busy),
            true => store.preview_changes(command),
            false => store.engine().submit(store.sign(command, user.clone(), None)).wait(),
        })
    });
    let changes = context.threads().run(move || revert.wait()).await?;
    if matches!(changes, Err(Error::Busy)) && is_edited(context.store(), &key) {
        return Err(ApiError::new(101, key_encoding::to_wire(&key), context.store().index()));
    }
    let changes = changes.inspect_err(|error| context.stats().count_failed_proposal(error))?;
    let last = changes.last().filter(|_| !is_dry_run);
    let index = last.map_or_else(|| context.store().index(), |change| change.index());
    let body = encode::changes("index", index, changes.clone(), false);
    let mut response = success(context, StatusCode::OK, body, index);
    if !is_dry_run {
        verdict::add_hint(context.store(), parts, &changes, &mut response);
    }
    Ok(response)
}

fn query(parts: &Parts) -> Result<Parameters<'_>, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    Parameters::parse(b"", query).map_err(|cause| ApiError::bad_request(210, cause))
}
