//! `POST /spinney/v1/tasks/DIR`: cancels a task, or retries one or all that have failed.

use axum::http::request::Parts;
use serde_json::json;

use super::{json, may_read, parameters, queue_at};
use crate::base::model::edit::Attribution;
use crate::error::Error;
use crate::http::auth::{Access, Requester, WriteRetries, hide_failed_condition};
use crate::http::context::ApiContext;
use crate::http::transport::response::ApiResponse;
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::{ParameterReader, parse_key};
use crate::queue::Operator;
use crate::store::Waiter;

#[derive(Clone)]
enum TaskAction {
    Cancel(String),
    Retry(String),
    RetryFailed,
}

enum TaskOutcome {
    /// The number of tasks that were changed.
    Changed(usize),
    NoSuchTask(String),
    /// The task is ready or running, so there is nothing to retry.
    IsActive(String),
}

pub(super) async fn handle(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
) -> Result<ApiResponse, ApiError> {
    let dir = parse_key(path)?;
    let parameters = parameters(parts)?;
    let parameters = ParameterReader(&parameters);
    let action = TaskAction::parse(&parameters)?;
    let note = parameters.note()?;
    let store = context.store();
    store.check_note(note.as_deref().unwrap_or_default())?;

    let requester = Requester::new(context, parts);
    let mut permissions = requester.latest_permissions().await?;
    let mut retries = WriteRetries::default();
    let outcome = loop {
        // The response tells whether a task exists, so the user must be able to read the queue, too.
        permissions
            .require(may_read(&permissions, &dir) && permissions.allows_key(Access::WriteAll, &dir))?;
        queue_at(store.view().root(), &dir)?;

        let attribution = Attribution { author: permissions.author(), note: note.clone() };
        let operator = Operator::new(store, dir.clone(), attribution, permissions.write_conditions(store))?;
        // The first change of a queue indexes all its tasks.
        let write = Waiter::new(action.clone().perform(operator));
        let outcome = context.threads().run(move || write.wait()).await?;
        let outcome = outcome.map_err(hide_failed_condition);
        if !retries.should_retry(&outcome, requester, &mut permissions).await {
            break outcome.inspect_err(|error| context.stats().count_failed_proposal(error))?;
        }
    };

    match outcome {
        TaskOutcome::Changed(count) => Ok(json(&json!({"changed": count}))),
        TaskOutcome::NoSuchTask(id) => Err(ApiError::new(100, id, store.index())),
        TaskOutcome::IsActive(id) => Err(ApiError::new(101, id, store.index())),
    }
}

impl TaskAction {
    fn parse(parameters: &ParameterReader<'_>) -> Result<Self, ApiError> {
        let invalid = |cause: &str| ApiError::without_index(209, cause);
        let id = |id: &[u8]| String::from_utf8(id.to_vec()).map_err(|_| invalid("the id is not UTF-8"));
        let is_action = |name: &&[u8]| matches!(*name, b"cancel" | b"retry" | b"retry_failed");
        let count = parameters.0.names().filter(is_action).count();

        match (count, parameters.0.first("cancel"), parameters.0.first("retry")) {
            (1, Some(task), _) => id(task).map(Self::Cancel),
            (1, _, Some(task)) => id(task).map(Self::Retry),
            (1, ..) if parameters.flag("retry_failed")? => Ok(Self::RetryFailed),
            _ => Err(invalid(
                "give exactly one of cancel=ID, retry=ID and retry_failed=true in the query string",
            )),
        }
    }

    async fn perform(self, operator: Operator) -> Result<TaskOutcome, Error> {
        Ok(match self {
            Self::Cancel(id) => {
                if operator.cancel(&id).await? {
                    TaskOutcome::Changed(1)
                } else {
                    TaskOutcome::NoSuchTask(id)
                }
            }
            Self::Retry(id) => {
                if operator.retry(&id).await? {
                    TaskOutcome::Changed(1)
                } else if operator.contains(&id)? {
                    TaskOutcome::IsActive(id)
                } else {
                    TaskOutcome::NoSuchTask(id)
                }
            }
            Self::RetryFailed => TaskOutcome::Changed(operator.retry_failed().await?),
        })
    }
}
