//! `POST /spinney/v1/undo?index=N`: takes back the edit `N`, as [`Store::undo`] does.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use super::request::ParameterReader;
use super::success;
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::auth::{Access, EffectivePermissions, Requester, WriteRetries, hide_failed_condition};
use crate::http::context::ApiContext;
use crate::http::routes::verdict;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::encode::{self, OptionalFields};
use crate::http::v2::error::ApiError;
use crate::store::{Store, Waiter};

pub(in crate::http) async fn handle(context: &ApiContext, parts: &Parts) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::POST.as_str()) {
        return response;
    }
    let mut response = undo(context, parts).await.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn undo(context: &ApiContext, parts: &Parts) -> Result<ApiResponse, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let query = Parameters::parse(b"", query).map_err(|cause| ApiError::without_index(210, cause))?;
    let read = ParameterReader(&query);
    let index = read.number("index", 203)?.map(Index::new);
    let index = index.ok_or_else(|| ApiError::without_index(203, "the parameter \"index\" is missing"))?;
    let note = read.note()?.unwrap_or_default();
    let is_dry_run = read.flag("dry_run")?;

    // The client may have learned the index from another member that is ahead.
    let store = context.store();
    store.catch_up_with_leader().await?;
    let requester = Requester::new(context, parts);
    let mut permissions = requester.latest_permissions().await?;

    let mut retries = WriteRetries::default();
    let changes = loop {
        let edit = permitted_edit(store, &permissions, index)?;
        let undo = start(store, &permissions, edit, note.clone(), is_dry_run);
        let changes = context.threads().run(move || undo.wait()).await?;
        if !retries.should_retry(&changes, requester, &mut permissions).await {
            break changes;
        }
    };

    let changes = changes.inspect_err(|error| context.stats().count_failed_proposal(error));
    let changes = changes.map_err(name_changed_key)?;
    let index = match changes.last() {
        Some(last) if !is_dry_run => last.index(),
        _ => store.index(),
    };
    let body = encode::changes(
        "index",
        index,
        permissions.readable_changes(changes.clone()),
        OptionalFields::of(parts),
    );
    let mut response = success(context, StatusCode::OK, body, index);
    if !is_dry_run {
        verdict::add_hint(store, parts, &changes, &mut response);
    }
    Ok(response)
}

/// Returns the edit `index`, if the user may read and write all its keys. Only a user who may read everything can
/// tell the edit of another user from an index that is no edit.
pub(in crate::http) fn permitted_edit(
    store: &Store,
    permissions: &EffectivePermissions,
    index: Index,
) -> Result<Edit, ApiError> {
    permissions.check_writer()?;
    let edit = store.whole_edit(index);
    permissions.require(match &edit {
        Ok(edit) => edit.changes.iter().all(|change| may_undo(permissions, change)),
        Err(Error::HistoryGone { .. }) => true,
        Err(_) => permissions.allows_key(Access::ReadAll, &Key::root()),
    })?;
    Ok(edit?)
}

/// Whether the user may read and write all that `change` concerns.
pub(in crate::http) fn may_undo(permissions: &EffectivePermissions, change: &Change) -> bool {
    let key = change.key();

    // The deletion of a directory, or a change of its TTL, concerns everything in it.
    let is_recursive = change.prev_node.as_ref().is_some_and(Node::is_dir);
    let has_file = change.prev_node.iter().chain([&change.node]).any(|node| !node.is_dir());
    [false, true].into_iter().all(|is_write| {
        let access = Access::new(is_write, is_recursive);

        // The pattern `/app/*` covers the directory `/app`, but not a file of that name.
        let covers_file = || {
            permissions.allows_path(access, &key_encoding::to_wire(key))
                && permissions.allows_file(access, key)
        };
        permissions.allows_key(access, key) && (!has_file || covers_file())
    })
}

/// Converts an error of an undo. The cause of error 101 is the key that has changed since the edit.
fn name_changed_key(error: Error) -> ApiError {
    match error {
        Error::CompareFailed { key, index, .. } => ApiError::new(101, key_encoding::to_wire(&key), index),
        error => error.into(),
    }
}

/// Prepares the undo, on the condition that `permissions` still hold. Waiting for it blocks the thread.
fn start(
    store: &Store,
    permissions: &EffectivePermissions,
    edit: Edit,
    note: String,
    is_dry_run: bool,
) -> Waiter<Vec<Arc<Change>>> {
    let conditions = permissions.write_conditions(store);
    let writer = store.clone();
    let permissions = permissions.clone();

    // A dry run is never split, because each part builds on the ones before it.
    let bytes_max = if is_dry_run { usize::MAX } else { store.engine().config().transaction_bytes };
    store.undo_in_parts(edit, note, bytes_max, move |command| {
        let result = permissions.confine(&writer, &command).and_then(|confining| {
            let command = command.only_if(confining).only_if(conditions.clone());
            if is_dry_run {
                writer.preview_changes(command)
            } else {
                writer.engine().submit_request(writer.attribute(command, permissions.author(), None)).wait()
            }
        });
        std::future::ready(result.map_err(hide_failed_condition))
    })
}
