//! Lists queues and their tasks, from this member's data. `docs/reference/http-api.md` describes the responses.

use std::iter::once;

use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{find, json, may_read, parameters, queue_at};
use crate::base::model::ids::millis;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::compat::{json_writer, key_encoding};
use crate::http::auth::{Access, EffectivePermissions, Requester};
use crate::http::context::ApiContext;
use crate::http::transport::response::ApiResponse;
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::{ParameterReader, parse_key};
use crate::queue::{Counts, Listing, Task, TaskState};
use crate::settings::Outline;
use crate::store::View;

/// The number of queues or tasks in a response if the request gives no `limit`.
const LIMIT_DEFAULT: u64 = 200;

/// A response is built in memory. With the three limits below, the largest one holds about 12 MB of text.
const LIMIT_MAX: u64 = 1_000;

/// The number of a task's values that are shown. It covers the fields of an ordinary struct.
const FIELDS_MAX: usize = 20;

/// The name and the value of a field are cut after about this many bytes, which is more than a row of a table can show.
const FIELD_BYTES_MAX: usize = 200;

/// No id, group, reason or worker's name that the library writes is longer. Other writers can store any ticket.
const TEXT_BYTES_MAX: usize = 1_024;

const STATES: [&str; 4] = ["ready", "delayed", "running", "failed"];

/// Responds with one page of the queues at and below `path` that the user may read.
pub(super) async fn queues(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
) -> Result<ApiResponse, ApiError> {
    let top = parse_key(path)?;
    let parameters = parameters(parts)?;
    let parameters = ParameterReader(&parameters);
    let limit = limit(&parameters)?;
    let offset = usize::try_from(parameters.number("offset", 209)?.unwrap_or(0)).unwrap_or(usize::MAX);

    let (view, permissions) = view(context, parts).await?;
    permissions.require(may_read_some(&permissions, &top))?;
    let now = context.store().now();
    let work = move || {
        let found = view.root().descendant(&top).map(|top| find(top, |dir| may_read_some(&permissions, dir)));
        let (mut queues, _) = found.unwrap_or_default();
        queues.retain(|queue| may_read(&permissions, queue.key()));

        let page = queues.iter().skip(offset).take(limit);
        let page = page.map(|queue| describe_queue(queue.key(), Listing::of(Some(queue), now).counts()));
        json(&json!({"now": now.get(), "total": queues.len(), "queues": Vec::from_iter(page)}))
    };
    Ok(context.threads().run(work).await?)
}

/// Responds with one page of the tasks of the queue at `path`, in the order of their pushes.
pub(super) async fn tasks(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let dir = parse_key(path)?;
    let parameters = parameters(parts)?;
    let parameters = ParameterReader(&parameters);
    let limit = limit(&parameters)?;
    // A forgotten `-X POST` must not look like a success.
    if !parameters.0.names().all(|name| matches!(name, b"state" | b"from" | b"limit" | b"reveal")) {
        let cause = "a listing takes only state, from, limit and reveal; use POST to cancel or retry";
        return Err(ApiError::without_index(209, cause));
    }
    let first = parameters.number("from", 209)?.unwrap_or(0);
    let reveal = parameters.flag("reveal")?;
    let wanted = parameters.0.first("state").map(parse_state).transpose()?;

    let (view, permissions) = view(context, parts).await?;
    permissions.require(may_read(&permissions, &dir))?;
    let now = context.store().now();
    let listing = Listing::of(Some(queue_at(view.root(), &dir)?), now);
    let work = move || {
        let is_wanted = |state: &TaskState| wanted.is_none_or(|wanted| wanted == name_of(state));
        let mut tasks = listing.tasks_from(first).filter(|(_, task)| is_wanted(&task.state));
        let page = tasks.by_ref().take(limit).map(|(_, task)| describe_task(&view, &task, reveal));

        let mut body = json!({"now": now.get(), "tasks": Vec::from_iter(page)});
        if let Some((next, _)) = tasks.next() {
            body["next"] = next.into();
        }
        json(&body)
    };
    Ok(context.threads().run(work).await?)
}

/// Returns this member's data, and permissions that are at least as new.
async fn view(context: &ApiContext, parts: &Parts) -> Result<(View, EffectivePermissions), ApiError> {
    let store = context.store();
    store.engine().check_has_data()?;
    let mut permissions = Requester::new(context, parts).local_permissions().await;
    let view = store.view();
    permissions.refresh(store);
    Ok((view, permissions))
}

/// Whether the user could read a queue at or below `dir`.
fn may_read_some(permissions: &EffectivePermissions, dir: &Key) -> bool {
    may_read(permissions, dir) || {
        let prefix = [key_encoding::to_wire(dir).trim_suffix(b"/"), b"/"].concat();
        permissions.patterns(Access::Read).any(|pattern| pattern.as_bytes().starts_with(&prefix))
    }
}

fn limit(parameters: &ParameterReader<'_>) -> Result<usize, ApiError> {
    match parameters.number("limit", 209)?.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit as usize),
        _ => Err(ApiError::without_index(209, format!("\"limit\" must be between 1 and {LIMIT_MAX}"))),
    }
}

fn parse_state(name: &[u8]) -> Result<&'static str, ApiError> {
    let unknown = || ApiError::without_index(209, format!("\"state\" must be one of {}", STATES.join(", ")));
    STATES.into_iter().find(|state| state.as_bytes() == name).ok_or_else(unknown)
}

fn name_of(state: &TaskState) -> &'static str {
    match state {
        TaskState::Ready => "ready",
        TaskState::Delayed { .. } => "delayed",
        TaskState::Running { .. } => "running",
        TaskState::Failed { .. } => "failed",
    }
}

fn describe_queue(dir: &Key, Counts { ready, delayed, running, failed, oldest_ready_age }: Counts) -> Value {
    let mut queue =
        json!({"key": dir, "ready": ready, "delayed": delayed, "running": running, "failed": failed});
    if let Some(age) = oldest_ready_age {
        queue["oldest_ready_age_ms"] = millis(age).into();
    }
    queue
}

fn describe_task(view: &View, task: &Task<Option<&Node>>, reveal: bool) -> Value {
    let text = |text: &str| Value::from(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    let mut shown = json!({
        "id": text(&task.id),
        "state": name_of(&task.state),
        "attempts": task.attempts,
        "pushed": task.pushed.get(),
    });
    if let Some(group) = &task.group {
        shown["group"] = text(group);
    }
    match &task.state {
        TaskState::Ready => {}
        TaskState::Delayed { until } => shown["due"] = until.get().into(),
        TaskState::Running { worker } => shown["worker"] = text(worker),
        TaskState::Failed { reason } => shown["reason"] = text(reason),
    }

    let Some(entry) = task.value else { return shown };
    // An outline of the whole queue would visit every task.
    let outline = Outline::read(view, entry.key());
    let mut files = once(entry).chain(entry.descendants()).filter(|node| !node.is_dir());
    let fields = files.by_ref().take(FIELDS_MAX);
    shown["fields"] = fields.map(|file| describe_field(entry, file, outline.masks(file), reveal)).collect();
    shown["key"] = entry.key().as_str().into();
    if files.next().is_some() {
        shown["cut"] = true.into();
    }
    shown
}

/// Describes one value of the task that is stored at `entry`. The name is empty if the task is a single value.
fn describe_field(entry: &Node, file: &Node, is_secret: bool, reveal: bool) -> Value {
    let name = key::below(file.key(), entry.key()).unwrap_or_default();
    let mut field = json!({"name": &name[..name.floor_char_boundary(FIELD_BYTES_MAX)]});
    if is_secret {
        field["secret"] = true.into();
    }

    if reveal || !is_secret {
        let (shown, rest) = json_writer::split(file.value(), FIELD_BYTES_MAX);
        match str::from_utf8(shown) {
            Ok(text) => field["value"] = text.into(),
            Err(_) => field["base64"] = STANDARD.encode(shown).into(),
        }
        if !rest.is_empty() {
            field["cut"] = true.into();
        }
    }
    field
}
