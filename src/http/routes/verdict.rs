//! `GET /spinney/v1/verdict/KEY`: tells a writer whether the service replicas have applied its edit of their
//! settings. A *replica* is a running instance of an application that follows a directory of settings. Each
//! replica reports whether it has accepted an edit, and the *verdict* sums up these reports.
//!
//! Most writes do not concern any settings, and should not pay for a second request. So a client can request
//! a *hint* with its write. The hint is either `none`, or the query with which to request the verdict:
//!
//! ```text
//!   PUT /v2/keys/app/pool, X-Spinney-Verdict: ask         ──►  X-Spinney-Verdict: previous=8&index=9
//!   GET /spinney/v1/verdict/app/pool?previous=8&index=9   ──►  {"verdicts": [{…}], "is_incomplete": false}
//! ```

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key, SECRET_MARKS_NAME};
use crate::compat::form::Parameters;
use crate::http::auth::{Access, EffectivePermissions, Requester};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::{ParameterReader, parse_key};
use crate::settings::{self, Verdict};
use crate::store::Store;

/// A client sends this header with a write to ask whether the write affects any settings. The same header in
/// the response contains either `none`, or the query string for `/spinney/v1/verdict`.
const X_SPINNEY_VERDICT: HeaderName = HeaderName::from_static("x-spinney-verdict");

/// How long a request waits for applications to report whether they accept an edit. It is short, because the
/// person who made the edit is waiting for the response.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Interval between checks while no report arrives. A verdict also becomes final when a silent replica turns
/// out to be unreachable, and no event announces that.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Adds the `X-Spinney-Verdict` header to the response of a write. It tells the client whether `changes`
/// affect any settings, and if so, how to ask whether applications have accepted them.
///
/// Does nothing unless the request contains the same header, so that other clients get exactly etcd's
/// response, and do not pay for the lookup.
pub(crate) fn add_hint(store: &Store, request: &Parts, changes: &[Arc<Change>], response: &mut ApiResponse) {
    if !request.headers.contains_key(X_SPINNEY_VERDICT) {
        return;
    }
    let hint = match (changes.first(), changes.last()) {
        (Some(first), Some(last)) if touch_settings(store, changes) || touch_secrets(store, changes) => {
            let previous = first.index().get().saturating_sub(1);
            let query = format!("previous={previous}&index={}", last.index());
            HeaderValue::try_from(query).expect("letters and digits are valid in a header")
        }
        _ => HeaderValue::from_static("none"),
    };
    response.headers_mut().insert(X_SPINNEY_VERDICT, hint);
}

/// Whether any of the changes is at, above or below a directory of settings.
fn touch_settings(store: &Store, changes: &[Arc<Change>]) -> bool {
    let directories = settings::overlapping_directories(store, &Key::root());
    changes.iter().any(|change| directories.iter().any(|directory| directory.is_nested_with(change.key())))
}

/// Whether any of the changes is in a table with secrets, which the client has to mask.
fn touch_secrets(store: &Store, changes: &[Arc<Change>]) -> bool {
    let view = store.view();
    let mut dirs = changes
        .iter()
        .flat_map(|change| key::prefixes(change.key()))
        .filter_map(|(path, _)| view.root().descendant(path));
    view.root().child(SECRET_MARKS_NAME).is_some() || dirs.any(|dir| dir.child(SECRET_MARKS_NAME).is_some())
}

/// The changes that a request asks about.
#[derive(Clone)]
struct VerdictQuery {
    key: Key,
    /// The store's index before the first change of interest. With `None`, the request is about the single
    /// edit (one write or transaction) that contains the change `index`.
    previous: Option<Index>,
    index: Index,
    /// Whether to wait for the replicas that have yet to report.
    waits: bool,
}

#[derive(Default, Serialize)]
struct VerdictBody {
    verdicts: Vec<Verdict>,
    /// Whether a verdict was left out because the user may not read its directory.
    is_incomplete: bool,
}

/// Handles a request for the verdicts on an edit of the key at `path`.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    let mut response = match respond(context, parts, path).await {
        Ok(body) => {
            let json = serde_json::to_vec(&body).expect("strings and numbers can be encoded");
            response::json(StatusCode::OK, json)
        }
        Err(error) => error.into_response(),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn respond(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<VerdictBody, ApiError> {
    let query = parse_query(parts, path)?;
    let caught_up = catch_up(context.store(), query.index).await;
    let mut permissions = Requester::new(context, parts).local_permissions().await;
    permissions.check_credentials()?;
    caught_up?;

    // A user who may read none of the directories gets the same error whether or not there are any. Otherwise
    // the route would tell unauthorized clients where the settings are, and when they were edited.
    let directories = settings::overlapping_directories(context.store(), &query.key);
    let is_authorized = may_read_all(&permissions, &query.key)
        || directories.iter().any(|directory| may_read_all(&permissions, directory));
    if !is_authorized {
        return Err(ApiError::unauthorized());
    }
    if directories.is_empty() {
        return Ok(VerdictBody::default());
    }
    wait_for_verdicts(context, &query, &mut permissions).await
}

fn parse_query(parts: &Parts, path: &[u8]) -> Result<VerdictQuery, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let parameters = Parameters::parse(b"", query).map_err(|cause| ApiError::without_index(210, cause))?;
    let read = ParameterReader(&parameters);

    let Some(index) = read.number("index", 203)?.map(Index::new) else {
        return Err(ApiError::without_index(203, "the parameter \"index\" is missing"));
    };
    let previous = read.number("previous", 203)?.map(Index::new);
    if previous.is_some_and(|previous| previous >= index) {
        return Err(ApiError::without_index(209, "\"previous\" must be less than \"index\""));
    }
    let waits = parameters.first("wait").is_none() || read.flag("wait")?;
    Ok(VerdictQuery { key: parse_key(path)?, previous, index, waits })
}

/// Waits until this member has applied the change `index`. The client may have made it through another
/// member.
async fn catch_up(store: &Store, index: Index) -> Result<(), ApiError> {
    if store.index() < index
        && let Some(latest) = store.linearizable_read()
    {
        latest.await?;
    }
    if store.index() < index {
        return Err(ApiError::without_index(209, format!("the store has not reached index {index}")));
    }
    Ok(())
}

/// Computes the verdicts again after each report, until all are final or [`WAIT_MAX`] has passed.
async fn wait_for_verdicts(
    context: &ApiContext,
    query: &VerdictQuery,
    permissions: &mut EffectivePermissions,
) -> Result<VerdictBody, ApiError> {
    let deadline = Instant::now() + WAIT_MAX;
    // The watch starts before the first computation, so that no report is missed in between.
    let reports = settings::watch_reports(context.store())?;
    loop {
        let body = readable_verdicts(context, query.clone(), permissions).await?;
        let is_final = body.verdicts.iter().all(|verdict| verdict.is_final);
        if is_final || !query.waits || Instant::now() >= deadline {
            return Ok(body);
        }

        let next_check = deadline.min(Instant::now() + RECHECK_INTERVAL);
        if let Ok(None) = timeout_at(next_check, poll_fn(|task| reports.poll_recv(task))).await {
            // The store was closed, so no further report will arrive.
            return Ok(body);
        }
        // The next computation covers all reports that have arrived by now.
        reports.try_iter().for_each(drop);
    }
}

/// Returns the current verdicts of the directories that the user may read.
async fn readable_verdicts(
    context: &ApiContext,
    query: VerdictQuery,
    permissions: &mut EffectivePermissions,
) -> Result<VerdictBody, ApiError> {
    // The computation can take milliseconds, which would delay the other connections of this thread.
    let store = context.store().clone();
    let compute = move || settings::verdicts(&store, &query.key, query.previous, query.index);
    let mut verdicts = context.threads().run(compute).await?;

    permissions.refresh(context.store()).check_credentials()?;
    let total = verdicts.len();
    verdicts.retain(|verdict| may_read_all(permissions, &verdict.directory));
    Ok(VerdictBody { is_incomplete: verdicts.len() < total, verdicts })
}

/// Returns true if the user may read every key in `directory`. Seeing a verdict requires this permission,
/// because the verdict can mention any of those keys.
fn may_read_all(permissions: &EffectivePermissions, directory: &Key) -> bool {
    permissions.allows_key(Access::ReadAll, directory)
}
