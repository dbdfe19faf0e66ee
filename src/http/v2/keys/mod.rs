//! `/v2/keys`: reads, writes and watches of keys.
//!
//! ```text
//!   form and query ─► parameters ─► authorization ─┬─► read ──────────────────────────► node
//!                                                  ├─► write ─► submitted, awaited ───► change
//!                                                  └─► watch ─► history ─► open body ─► changes
//! ```
//! Start reading at [`handle`]. [`request`] parses the parameters, [`listing`] encodes the result of a read,
//! and [`mod@watch`] streams changes.
//!
//! Handlers do not block their thread: a write is awaited, and a watch is a response body that is polled. The
//! exception is a write while only one client is active, which may run on the connection's thread to reduce
//! latency. See [`busy_poll`](crate::http::transport::busy_poll).

pub(crate) mod history;
mod listing;
mod request;
pub(in crate::http) mod undo;
mod watch;

use std::borrow::Cow;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use tokio::time::Instant;

use super::encode;
use super::error::{self, ApiError};
use super::stats::RequestKind;
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::Index;
use crate::compat::form::{self, Parameters};
use crate::error::Error;
use crate::http::auth::{
    Access, Denial, EffectivePermissions, Requester, WriteRetries, hide_failed_condition,
};
use crate::http::context::ApiContext;
use crate::http::routes::verdict;
use crate::http::transport::busy_poll::Load;
use crate::http::transport::memory;
use crate::http::transport::response::{
    self, ApiResponse, X_ETCD_CLUSTER_ID, X_ETCD_INDEX, X_RAFT_INDEX, X_RAFT_TERM, X_SPINNEY_LINEAGE,
};
use crate::http::transport::waiting::WaitsForEvents;
use crate::state::tree::{Check, Command, Condition, Delete, PutCommand, PutMode};
use crate::store::{ReadResult, Store};
use request::{KeysRequest, RequestParameters, WatchParams};
pub(crate) use request::{ParameterReader, parse_key};
use watch::WatchStart;

const METHODS: &str = "HEAD,GET,PUT,POST,DELETE";

/// Handles a request to the key at `path`, which is the decoded path after `/v2/keys`.
pub(crate) async fn handle(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    body: &mut Body,
    load: Load,
) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, METHODS) {
        return response;
    }

    let started = Instant::now();
    let result = match parse(context, parts, path, body).await {
        Ok((request, authorization)) => execute(context, parts, request, authorization, load).await,
        Err(error) => Err(error),
    };

    let mut response = result.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    // The lineage identifies the timeline that this member's data belongs to. It is sent only on request, so
    // that all other responses remain identical to etcd's.
    if parts.headers.contains_key(X_SPINNEY_LINEAGE)
        && let Some(lineage) = context.store().served_lineage()
        && let Ok(value) = lineage.to_string().try_into()
    {
        response.headers_mut().insert(X_SPINNEY_LINEAGE, value);
    }

    // Open watches are left out of the latency metric.
    if response.status().is_success() && response.extensions().get::<WaitsForEvents>().is_none() {
        context.request_metrics().record_duration(&parts.method, started.elapsed());
    }
    response
}

/// Parses a request and checks the user's permission. For a linearizable read, the member catches up first.
async fn parse<'a>(
    context: &ApiContext,
    parts: &Parts,
    path: &'a [u8],
    body: &mut Body,
) -> Result<(KeysRequest, PathAuthorization<'a>), ApiError> {
    let form = read_form(context, parts, path, body).await?;
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let parameters = Parameters::parse(&form, query).map_err(|cause| ApiError::without_index(210, cause))?;
    let parameters = RequestParameters::parse(&parts.method, &parameters)?;

    if parameters.is_linearizable() {
        context.store().catch_up_with_leader().await?;
    }
    let is_write = parts.method != Method::GET && parts.method != Method::HEAD;
    let access = Access::new(is_write, parameters.recursive);
    let authorization = PathAuthorization::obtain(Requester::new(context, parts), access, path).await?;
    Ok((parameters.into_request(path)?, authorization))
}

/// Reads the body if it is a form. Other bodies are ignored, as in etcd.
async fn read_form(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    body: &mut Body,
) -> Result<Bytes, ApiError> {
    if parts.method != Method::PUT && parts.method != Method::POST {
        return Ok(Bytes::new());
    }
    let content_type = parts.headers.get(CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    if !form::is_form(content_type).map_err(|cause| ApiError::without_index(210, cause))? {
        return Ok(Bytes::new());
    }

    // Check permissions before reading a large body, so that unauthorized clients cannot use up buffer
    // memory. Small requests are authorized later, because etcd reports invalid parameters first.
    if !memory::is_small(body) {
        PathAuthorization::obtain(Requester::new(context, parts), Access::Write, path).await?;
    }
    Ok(context.read_body(body).await?)
}

async fn execute(
    context: &ApiContext,
    parts: &Parts,
    request: KeysRequest,
    mut authorization: PathAuthorization<'_>,
    load: Load,
) -> Result<ApiResponse, ApiError> {
    match request {
        KeysRequest::Get { key, scope } => {
            let ReadResult { mut node, index, now } = context.store().read(&key);
            authorization.confirm(context.store())?;
            if let Ok(found) = node {
                node =
                    Ok(authorization.permissions.readable_node(found).ok_or_else(ApiError::unauthorized)?);
            }
            context.stats().count(RequestKind::Get, node.is_ok());
            let body = listing::encode(node?, scope, now, encode::asks_for_facts(parts));
            Ok(success(context, StatusCode::OK, body, index))
        }
        KeysRequest::Watch(params) => watch(context, params, authorization),
        KeysRequest::Write { command, no_value, note } => {
            write(context, parts, command, authorization, note, no_value, load).await
        }
    }
}

fn watch(
    context: &ApiContext,
    params: WatchParams,
    authorization: PathAuthorization<'_>,
) -> Result<ApiResponse, ApiError> {
    let permit = context.watch_permit()?;
    let index = context.store().index();
    match watch::start(context.store(), index, params, authorization, permit, context.event_cache())? {
        WatchStart::Found(change) => {
            Ok(success(context, StatusCode::OK, encode::change(&change, false), index))
        }
        WatchStart::Open(body) => {
            let mut response = success(context, StatusCode::OK, body, index);
            response.extensions_mut().insert(WaitsForEvents);
            Ok(response)
        }
    }
}

async fn write(
    context: &ApiContext,
    parts: &Parts,
    command: Command,
    authorization: PathAuthorization<'_>,
    note: Option<String>,
    no_value: bool,
    load: Load,
) -> Result<ApiResponse, ApiError> {
    let kind = kind_of(&command);
    let condition = condition_of(&command).cloned();

    let result = submit(context, parts, command, authorization, note, load).await?;
    context.stats().count_write(kind, &result);

    let change = result.map_err(|error| match &condition {
        Some(condition) => error::with_condition(error, condition),
        None => error.into(),
    })?;

    let is_created =
        change.action == Action::Create || change.action == Action::Set && change.prev_node.is_none();
    let body: Body = if no_value && !change.action.is_removal() {
        encode::action_only(change.action).into()
    } else {
        encode::change(&change, encode::asks_for_facts(parts)).into()
    };
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = success(context, status, body, change.index());
    verdict::add_hint(context.store(), parts, &[change], &mut response);
    Ok(response)
}

/// Submits a write on the condition that its sender keeps its permissions, and returns the store's result. If
/// users or roles have changed, checks the permissions again, and retries or fails with the outer error.
async fn submit(
    context: &ApiContext,
    parts: &Parts,
    command: Command,
    mut authorization: PathAuthorization<'_>,
    note: Option<String>,
    load: Load,
) -> Result<Result<Arc<Change>, Error>, ApiError> {
    let store = context.store();
    let requester = Requester::new(context, parts);
    let send = |command, author, conditions| {
        let command = store.attribute(command, author, note.clone());
        match load {
            Load::SingleClient => store.write_or_submit(command, conditions),
            Load::Shared => store.submit_if(command, conditions),
        }
    };

    let mut retries = WriteRetries::default();
    loop {
        let mut confining = Vec::new();
        if !authorization.permissions.is_unchecked() {
            confining = authorization.admit_command(requester, store, &command).await?;
        }

        let author = authorization.permissions.author();
        let mut conditions = authorization.permissions.write_conditions(store);
        conditions.append(&mut confining);
        // A write without conditions is never retried, so its value does not have to be copied.
        if conditions.is_empty() {
            return Ok(send(command, author, conditions).await);
        }

        let mut result = send(command.clone(), author, conditions).await.map_err(hide_failed_condition);
        if !retries.should_retry(&result, requester, &mut authorization.permissions).await {
            if let Ok(change) = &mut result {
                authorization.permissions.redact(change);
            }
            return Ok(result);
        }
        authorization.admit(requester).await?;
    }
}

/// Creates a successful JSON response with etcd's headers: `X-Etcd-Index` is set to `index`, and
/// `X-Raft-Index` and `X-Raft-Term` describe the last applied log entry.
fn success(context: &ApiContext, status: StatusCode, body: impl Into<Body>, index: Index) -> ApiResponse {
    let mut response = response::json(status, body);
    let headers = response.headers_mut();
    let (log_index, term) = context.store().last_applied();
    response::number(headers, X_ETCD_INDEX, index.get());
    response::number(headers, X_RAFT_INDEX, log_index.get());
    response::number(headers, X_RAFT_TERM, term.get());
    response
}

fn kind_of(command: &Command) -> RequestKind {
    match command {
        Command::Put(put) => match put.mode {
            PutMode::Set | PutMode::KeepDeadline | PutMode::Replace => RequestKind::Set,
            PutMode::Create => RequestKind::Create,
            PutMode::Update | PutMode::KeepLease => RequestKind::Update,
            PutMode::Swap(_) => RequestKind::CompareAndSwap,
        },
        Command::Delete(delete) if delete.condition.is_some() => RequestKind::CompareAndDelete,
        Command::Delete(_) => RequestKind::Delete,
        _ => RequestKind::Create,
    }
}

fn condition_of(command: &Command) -> Option<&Condition> {
    match command {
        Command::Put(put) => put.mode.condition(),
        Command::Delete(delete) => delete.condition.as_ref(),
        _ => None,
    }
}

/// The permissions of a request's sender, and the access to a path that the request needs. Both are kept so
/// that the request can be authorized again later.
struct PathAuthorization<'a> {
    permissions: EffectivePermissions,
    access: Access,
    path: Cow<'a, [u8]>,
}

impl<'a> PathAuthorization<'a> {
    /// Checks that `requester` has `access` to `path`, the decoded path after `/v2/keys`.
    async fn obtain(requester: Requester<'_>, access: Access, path: &'a [u8]) -> Result<Self, ApiError> {
        let permissions = requester.local_permissions().await;
        let mut authorization = Self { permissions, access, path: path.into() };
        authorization.admit(requester).await?;
        Ok(authorization)
    }

    /// Checks the permissions. A read is refused without contacting the leader, because it must work without
    /// a quorum. For a linearizable read, the member has caught up already.
    async fn admit(&mut self, requester: Requester<'_>) -> Result<(), ApiError> {
        let check =
            |permissions: &EffectivePermissions| Ok(permissions.check_v2_path(self.access, &self.path)?);
        if self.access.is_write() {
            requester.admit(&mut self.permissions, check).await
        } else {
            check(&self.permissions)
        }
    }

    /// Checks the permissions for all that `command` does, and returns the conditions of
    /// [`EffectivePermissions::confine`].
    async fn admit_command(
        &mut self,
        requester: Requester<'_>,
        store: &Store,
        command: &Command,
    ) -> Result<Vec<Check>, ApiError> {
        // If the sender may write only a directory of this name, the decision depends on the current node.
        if let Command::Put(PutCommand { key, .. }) | Command::Delete(Delete { key, .. }) = command
            && !self.permissions.allows_file(Access::Write, key)
        {
            store.catch_up_with_leader().await?;
        }

        let check = |permissions: &EffectivePermissions| -> Result<_, ApiError> {
            // The path is checked again, because a refusal renews the permissions.
            permissions.check_v2_path(self.access, &self.path)?;
            Ok(permissions.confine(store, command)?)
        };
        requester.admit(&mut self.permissions, check).await
    }

    /// Checks that the sender still has the permission. Call this between reading data and sending it.
    fn confirm(&mut self, store: &Store) -> Result<(), Denial> {
        self.permissions.refresh(store).check_v2_path(self.access, &self.path)
    }

    /// Copies the path, for a watch that outlives its request.
    fn into_owned(self) -> PathAuthorization<'static> {
        PathAuthorization {
            permissions: self.permissions,
            access: self.access,
            path: self.path.into_owned().into(),
        }
    }
}
