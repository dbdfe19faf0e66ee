//! `/spinney/v1/history` and `/spinney/v1/revert`: show and restore earlier content of keys. etcd's v2 API
//! offers neither. An *edit* is the group of changes that one write made, with its author and note.
//!
//! ```text
//!   GET  /spinney/v1/history/KEY            {"oldest": 3, "changes": [{"action": "set", "node": {…}, "time": …}, …]}
//!   GET  /spinney/v1/history/KEY?edits=true {"oldest": 3, "more": false, "edits": [{"index": 9, …, "changes": […]}, …]}
//!   GET  /spinney/v1/history/KEY?index=7    the node after change 7, as from /v2/keys
//!   POST /spinney/v1/revert/KEY?index=7     {"index": 9, "changes": [{"action": "set", "node": {…}}, …]}
//! ```
//! These routes take the same parameters and require the same permissions as `/v2/keys`. A revert requires
//! both write and read permission.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::listing::{self, ListingScope};
use super::request::{KeysRequest, ParameterReader, parse_key};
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

/// Turns a handler's result into a response, and adds the header with the cluster's id.
fn finish(context: &ApiContext, result: Result<ApiResponse, ApiError>) -> ApiResponse {
    let mut response = result.unwrap_or_else(|error| context.name_settings_in(error).into_response());
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn read_history(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let query = query(parts)?;
    let read = ParameterReader(&query);
    let at = read.number("index", 203)?.map(Index::new);
    let (KeysRequest::Get { key, scope, linearizable }, _) =
        parse(context, parts, path, &mut Body::empty()).await?
    else {
        return Err(ApiError::bad_request(209, "a history cannot be watched: use /v2/keys with waitIndex"));
    };

    // The client may have learned the index from another member that is ahead. In that case, catch up first.
    let is_ahead = at.is_some_and(|at| at > context.store().index());
    if (linearizable || is_ahead)
        && let Some(latest) = context.store().linearizable_read()
    {
        latest.await?;
    }

    if let Some(index) = at {
        return read_at(context, key, scope, index).await;
    }

    let store = context.store();
    let filter = Filter { key, recursive: scope.recursive, hidden: scope.hidden };
    let index = store.index();
    let body: Body = if read.flag("edits")? {
        let until = read.number("until", 203)?.map_or(index, Index::new);
        let limit = read.number("limit", 209)?.unwrap_or(EDITS_PER_PAGE).try_into().unwrap_or(usize::MAX);

        // Fetch one edit more than requested, to find out whether there is another page.
        let (oldest, mut edits) = store.newest_edits(&filter, until, limit.saturating_add(1));
        let has_more = edits.len() > limit;
        edits.truncate(limit);
        encode::edits(oldest, has_more, edits).into()
    } else {
        // The edit log can reach further back than the history of recent changes, so combine the two.
        let recent = store.recorded_changes(&filter.key, scope.recursive);
        let (oldest, edits) = store.newest_edits(&Filter { hidden: false, ..filter }, index, usize::MAX);
        let oldest = oldest.min(recent.0);
        let changes = Store::prepend_edits(edits.into_iter().rev(), recent);
        encode::changes("oldest", oldest, changes, true).into()
    };
    Ok(success(context, StatusCode::OK, body, index))
}

/// Responds with the node that was at `key` after the change `index`.
async fn read_at(
    context: &ApiContext,
    key: Key,
    scope: ListingScope,
    index: Index,
) -> Result<ApiResponse, ApiError> {
    let store = context.store().clone();
    let wanted = key.clone();
    let found = context.threads().run(move || store.get_at(&wanted, index)).await??;
    let found = found.ok_or_else(|| ApiError::new(100, key_encoding::to_wire(&key), index))?;
    let body = listing::encode(found, scope, context.store().now());
    Ok(success(context, StatusCode::OK, body, index))
}

async fn revert_key(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let query = query(parts)?;
    let read = ParameterReader(&query);
    let index = read.number("index", 203)?;
    let index = index.ok_or_else(|| ApiError::bad_request(203, "the parameter \"index\" is missing"))?;
    let note = read.note()?.unwrap_or_default();
    let is_dry_run = read.flag("dry_run")?;
    let since = read.number("unchanged_since", 203)?.map(Index::new);

    let user = auth::authorize(context, parts, path, true).await?;
    // The response reveals the old content, so the user needs read permission as well.
    let mut reading = parts.clone();
    reading.method = Method::GET;
    auth::authorize(context, &reading, path, true).await?;

    let store = context.store().clone();
    let key = parse_key(path)?;
    let is_edited = move |store: &Store, key: &Key| {
        since.is_some_and(|since| store.view_without_edits(key, since).is_none())
    };
    let dir = key.clone();
    let revert = context.store().revert_with(Ok(key.clone()), Index::new(index), note, move |command| {
        // This check finds edits between `unchanged_since` and now. Later edits are caught by the command
        // itself, which fails if the key has changed since the command was built.
        let result = if is_edited(&store, &dir) {
            Err(Error::Busy)
        } else if is_dry_run {
            store.preview_changes(command)
        } else {
            store.engine().submit(store.sign(command, user.clone(), None)).wait()
        };
        std::future::ready(result)
    });
    let changes = context.threads().run(move || revert.wait()).await?;

    // `Busy` can also come from the store itself, so check again before reporting a failed comparison.
    if matches!(changes, Err(Error::Busy)) && is_edited(context.store(), &key) {
        return Err(ApiError::new(101, key_encoding::to_wire(&key), context.store().index()));
    }

    let changes = changes.inspect_err(|error| context.stats().count_failed_proposal(error))?;
    let index = match changes.last() {
        Some(last) if !is_dry_run => last.index(),
        _ => context.store().index(),
    };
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
