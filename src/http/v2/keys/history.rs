//! `/spinney/v1/history` and `/spinney/v1/revert`: show and restore earlier content of keys. etcd's v2 API
//! offers neither. An *edit* is the group of changes that one write made, with its author and note.
//!
//! ```text
//!   GET  /spinney/v1/history/KEY            {"oldest": 3, "changes": [{"action": "set", "node": {…}, "time": …}, …]}
//!   GET  /spinney/v1/history/KEY?edits=true {"oldest": 3, "more": false, "edits": [{"index": 9, …, "changes": […]}, …]}
//!   GET  /spinney/v1/history/KEY?index=7    the node after change 7, as from /v2/keys
//!   POST /spinney/v1/revert/KEY?index=7     {"index": 9, "changes": [{"action": "set", "node": {…}}, …]}
//! ```
//! The response to a revert also lists the queues below the key in `queuesLeftAlone`, if there are any.
//!
//! These routes take the same parameters and require the same permissions as `/v2/keys`. A revert requires
//! both write and read permission.

use std::cell::Cell;
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::listing::{self, ListingScope};
use super::request::{KeysRequest, ParameterReader, parse_key};
use super::{parse, success};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::auth::{
    Access, Denial, EffectivePermissions, Requester, WriteRetries, hide_failed_condition,
};
use crate::http::context::ApiContext;
use crate::http::routes::verdict;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::encode::{self, OptionalFields};
use crate::http::v2::error::ApiError;
use crate::state::watch::Filter;
use crate::store::{Store, Waiter};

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
    let mut response = result.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn read_history(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let query = query(parts)?;
    let read = ParameterReader(&query);
    let at = read.number("index", 203)?.map(Index::new);

    // The client may have learned the index from another member that is ahead. In that case, catch up first.
    if at.is_some_and(|at| at > context.store().index()) {
        context.store().catch_up_with_leader().await?;
    }
    let (KeysRequest::Get { key, scope }, mut authorization) =
        parse(context, parts, path, &mut Body::empty()).await?
    else {
        return Err(ApiError::without_index(209, "a history cannot be watched: use /v2/keys with waitIndex"));
    };

    let has_facts = encode::asks_for_facts(parts);
    let response = match at {
        Some(index) => read_at(context, &mut authorization.permissions, key, scope, index, has_facts).await,
        None => list_changes(context, &mut authorization.permissions, key, scope, &read, has_facts),
    };
    authorization.confirm(context.store())?;
    response
}

/// Responds with the recorded changes of `key`, or with a page of its edits.
fn list_changes(
    context: &ApiContext,
    permissions: &mut EffectivePermissions,
    key: Key,
    scope: ListingScope,
    read: &ParameterReader<'_>,
    has_facts: bool,
) -> Result<ApiResponse, ApiError> {
    let store = context.store();
    let filter = Filter { key, recursive: scope.recursive, hidden: scope.hidden };
    let index = store.index();
    let body: Body = if read.flag("edits")? {
        let until = read.number("until", 203)?.map_or(index, Index::new);
        let limit = read.number("limit", 209)?.unwrap_or(EDITS_PER_PAGE).try_into().unwrap_or(usize::MAX);

        // Fetch one edit more than requested, to find out whether there is another page. If some may turn out
        // to be unreadable, fetch all.
        let count = if permissions.allows_file(Access::Read, &filter.key) {
            limit.saturating_add(1)
        } else {
            usize::MAX
        };
        let (oldest, mut edits) = store.newest_edits(&filter, until, count);
        let permissions = permissions.refresh(store);
        edits.retain_mut(|edit| permissions.keeps_readable_part(edit));
        let has_more = edits.len() > limit;
        edits.truncate(limit);
        encode::edits(oldest, has_more, edits, has_facts).into()
    } else {
        // The edit log can reach further back than the history of recent changes, so combine the two.
        let recent = store.recorded_changes(&filter.key, scope.recursive);
        let (oldest, edits) = store.newest_edits(&Filter { hidden: false, ..filter }, index, usize::MAX);
        let oldest = oldest.min(recent.0);
        let changes = Store::prepend_edits(edits.into_iter().rev(), recent);
        let fields = OptionalFields { has_times: true, has_facts, ..OptionalFields::default() };
        encode::changes("oldest", oldest, permissions.refresh(store).readable_changes(changes), fields).into()
    };
    Ok(success(context, StatusCode::OK, body, index))
}

/// Responds with the node that was at `key` after the change `index`.
async fn read_at(
    context: &ApiContext,
    permissions: &mut EffectivePermissions,
    key: Key,
    scope: ListingScope,
    index: Index,
    has_facts: bool,
) -> Result<ApiResponse, ApiError> {
    let store = context.store().clone();
    let wanted = key.clone();
    let found = context.threads().run(move || store.get_at(&wanted, index)).await??;
    let found = found.ok_or_else(|| ApiError::new(100, key_encoding::to_wire(&key), index))?;

    let found =
        permissions.refresh(context.store()).readable_node(found).ok_or_else(ApiError::unauthorized)?;
    let body = listing::encode(found, scope, context.store().now(), has_facts);
    Ok(success(context, StatusCode::OK, body, index))
}

async fn revert_key(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let query = query(parts)?;
    let read = ParameterReader(&query);
    let index = read.number("index", 203)?;
    let index = index.ok_or_else(|| ApiError::without_index(203, "the parameter \"index\" is missing"))?;
    let note = read.note()?.unwrap_or_default();
    let is_dry_run = read.flag("dry_run")?;
    let since = read.number("unchanged_since", 203)?.map(Index::new);

    let store = context.store();
    let requester = Requester::new(context, parts);
    let mut permissions = requester.latest_permissions().await?;
    check_revert(&permissions, path)?;
    let request = RevertRequest { key: parse_key(path)?, index: Index::new(index), note, is_dry_run, since };

    let (reader, key, index) = (store.clone(), request.key.clone(), request.index);
    let queues_left_alone = context.threads().run(move || reader.queues_left_alone(&key, index)).await?;

    let mut retries = WriteRetries::default();
    let changes = loop {
        let revert = request.clone().start(store, &permissions);
        let changes = context.threads().run(move || revert.wait()).await?;
        if !retries.should_retry(&changes, requester, &mut permissions).await {
            break changes;
        }
        check_revert(&permissions, path)?;
    };

    // `Busy` can also come from the store itself, so check again before reporting a failed comparison.
    if matches!(changes, Err(Error::Busy)) && request.is_outdated(store) {
        return Err(ApiError::new(101, key_encoding::to_wire(&request.key), store.index()));
    }

    let changes = changes.inspect_err(|error| context.stats().count_failed_proposal(error))?;
    let index = match changes.last() {
        Some(last) if !is_dry_run => last.index(),
        _ => context.store().index(),
    };
    let body = encode::changes(
        "index",
        index,
        permissions.readable_changes(changes.clone()),
        OptionalFields { queues_left_alone, ..OptionalFields::of(parts) },
    );
    let mut response = success(context, StatusCode::OK, body, index);
    if !is_dry_run {
        verdict::add_hint(context.store(), parts, &changes, &mut response);
    }
    Ok(response)
}

/// Checks the permissions for a revert. Its response reveals the old content, so the user must also be
/// allowed to read.
fn check_revert(permissions: &EffectivePermissions, path: &[u8]) -> Result<(), Denial> {
    permissions.check_v2_path(Access::WriteAll, path)?;
    permissions.check_v2_path(Access::ReadAll, path)
}

/// The parameters of a request to restore `key` as it was after the change `index`.
#[derive(Clone)]
struct RevertRequest {
    key: Key,
    index: Index,
    note: String,
    is_dry_run: bool,
    /// The revert fails if the key has been edited after this index.
    since: Option<Index>,
}

impl RevertRequest {
    fn is_outdated(&self, store: &Store) -> bool {
        self.since.is_some_and(|since| store.is_revert_outdated(&self.key, since))
    }

    /// Prepares the revert, on the condition that `permissions` still hold. Waiting for it blocks the thread.
    fn start(self, store: &Store, permissions: &EffectivePermissions) -> Waiter<Vec<Arc<Change>>> {
        let author = permissions.author();
        let conditions = permissions.write_conditions(store);
        let writer = store.clone();
        let permissions = permissions.clone();

        // A dry run is never split, because each part builds on the ones before it.
        let bytes_max = if self.is_dry_run { usize::MAX } else { store.engine().config().transaction_bytes };
        let follows_own_part = Cell::new(false);
        store.revert_in_parts(
            Ok(self.key.clone()),
            self.index,
            self.note.clone(),
            bytes_max,
            move |command| {
                let command = match permissions.confine(&writer, &command) {
                    Ok(confining) => command.only_if(confining).only_if(conditions.clone()),
                    Err(refusal) => return std::future::ready(Err(refusal)),
                };
                // This check finds edits between `unchanged_since` and now. Later edits are caught by the
                // command itself, which fails if the key has changed since the command was built. The earlier
                // parts of a large revert are edits too, so only the first part of each attempt is checked.
                let result = if !follows_own_part.get() && self.is_outdated(&writer) {
                    Err(Error::Busy)
                } else if self.is_dry_run {
                    writer.preview_changes(command)
                } else {
                    writer.engine().submit_request(writer.attribute(command, author.clone(), None)).wait()
                };
                follows_own_part.set(result.is_ok());
                std::future::ready(result.map_err(hide_failed_condition))
            },
        )
    }
}

fn query(parts: &Parts) -> Result<Parameters<'_>, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    Parameters::parse(b"", query).map_err(|cause| ApiError::without_index(210, cause))
}
