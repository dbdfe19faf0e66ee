//! `POST /spinney/v1/review`: shows what a write would do, and then does exactly that.
//!
//! ```text
//!   request.rs      plan.rs                     report.rs
//!   intent ───────► operations ─► dry run ─┬──► report and token      without `confirm`
//!                                          └──► same token? ─► write  with `confirm`
//! ```
//! The *intent* is what the user asks for, such as "rename /a to /b". The *token* is a hash of the effects of
//! the dry run. To save, the client sends the intent again with the token. The server plans again, and writes
//! only if it arrives at the same token. So it keeps nothing between the two requests, and they may go to
//! different members. The conditions of [`parts`] cover the short time from that plan until the write is
//! applied.

mod expiry;
mod plan;
mod report;
mod request;

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Parts;

use super::visible::Visibility;
use crate::base::model::event::Change;
use crate::error::Error;
use crate::http::auth::{EffectivePermissions, Requester, WriteRetries, hide_failed_condition};
use crate::http::context::ApiContext;
use crate::http::routes::verdict;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::v2::encode;
use crate::http::v2::error::ApiError;
use crate::state::tree::Command;
use crate::store::{Store, parts};
use plan::PlanOutcome;
use request::ReviewRequest;

/// A write is planned again if another client changes one of its keys just before it is applied. Usually the
/// token differs then, which ends the request. This constant limits the retries if the token stays the same.
const PLANS_MAX: usize = 20;

/// Handles a request to review a write, or to make a write that was reviewed.
pub(super) async fn handle(
    context: &ApiContext,
    parts: &Parts,
    body: &mut Body,
) -> Result<ApiResponse, ApiError> {
    // Reject a client that may write nothing before spending memory on its body.
    let requester = Requester::new(context, parts);
    let mut permissions = requester.local_permissions().await;
    requester
        .admit(&mut permissions, |permissions| permissions.check_writer().map_err(ApiError::from))
        .await?;
    let request = ReviewRequest::parse(&context.read_body(body).await?)?;

    let store = context.store().clone();
    context.ensure_store_initialized().await;
    store.catch_up_with_leader().await?;
    requester.renew(&mut permissions).await;

    if request.confirm.is_none() {
        let review = move || {
            let planned = plan::plan(&store, &request, &mut permissions)?;
            report::describe(&store, &request, &planned, &Visibility::new(permissions)).map(super::json)
        };
        return context.threads().run(review).await?;
    }

    let changes = save(context, requester, Arc::new(request), permissions).await?;
    let index = changes.last().map_or_else(|| store.index(), |change| change.index());
    let mut response = response::json(StatusCode::OK, Body::empty());
    verdict::add_hint(&store, parts, &changes, &mut response);
    *response.body_mut() = encode::changes("index", index, changes, encode::OptionalFields::of(parts)).into();
    Ok(response)
}

/// Makes the write that `request` confirms. Fails with error 101 if its effects are no longer the reviewed
/// ones.
async fn save(
    context: &ApiContext,
    requester: Requester<'_>,
    request: Arc<ReviewRequest>,
    mut permissions: EffectivePermissions,
) -> Result<Vec<Arc<Change>>, ApiError> {
    let mut retries = WriteRetries::default();
    for _ in 0..PLANS_MAX {
        let store = context.store().clone();
        let request = Arc::clone(&request);
        let mut current_permissions = permissions.clone();

        // The thread keeps running if the client disconnects, so closing the tab does not leave half a rename
        // behind.
        let attempt = move || {
            let commands = match plan::plan(&store, &request, &mut current_permissions)? {
                PlanOutcome::Ready(plan) if request.confirm.as_ref() == Some(&plan.token) => plan.parts,
                _ => return Err(outdated(&store)),
            };
            Ok(write(&store, commands, &current_permissions))
        };
        let result = context.threads().run(attempt).await??;

        let has_lost_race = matches!(result, Err(Error::CompareFailed { .. }));
        if !has_lost_race && !retries.should_retry(&result, requester, &mut permissions).await {
            return Ok(result.inspect_err(|error| context.stats().count_failed_proposal(error))?);
        }
    }
    Err(outdated(context.store()))
}

/// Applies `commands` in order, as long as the user keeps `permissions`. Blocks until they are done.
fn write(
    store: &Store,
    commands: Vec<Command>,
    permissions: &EffectivePermissions,
) -> Result<Vec<Arc<Change>>, Error> {
    let mut changes = Vec::new();
    for command in commands {
        let command =
            store.attribute(command, permissions.author(), None).only_if(permissions.write_conditions(store));
        match store.engine().submit_request::<Vec<Arc<Change>>>(command).wait().map_err(hide_failed_condition)
        {
            Ok(applied) => changes.extend(applied),
            Err(error) if changes.is_empty() => return Err(error),
            Err(error) => return Err(parts::interrupted(error)),
        }
    }
    changes.iter_mut().for_each(|change| permissions.redact(change));
    Ok(changes)
}

fn outdated(store: &Store) -> ApiError {
    ApiError::new(101, "the keys have changed since the review: review the write again", store.index())
}
