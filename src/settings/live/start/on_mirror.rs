//! Plans a fallback for a mirror that starts and cannot read the current state. A mirror does not receive the
//! reports of other replicas, so it requests the plan from its member.

use super::plan::{ReplicaKind, plan};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackRequest, SavedState, StateSource};
use crate::base::node::Node;
use crate::engine::MirrorEngine;
use crate::engine::mirror::protocol::REASON_CHARS_MAX;
use crate::error::Error;
use crate::settings::reports::fleet::Fleet;
use crate::settings::reports::fleet::history::DirectoryHistory;
use crate::store::Store;
use crate::typed::directory;

/// Requests a fallback plan from the mirror's member.
pub(super) async fn request_plan(
    mirror: &MirrorEngine,
    request: &FallbackRequest,
) -> Result<FallbackPlan, Error> {
    // Truncate the error messages in the request, because the application's validation can return a message
    // of any length, and the size of a request is limited.
    let mut request = request.clone();
    let cached = request.cached.iter_mut().filter_map(|progress| progress.problem.as_mut());
    for problem in cached.chain([&mut request.problem]) {
        problem.reason = problem.reason.chars().take(REASON_CHARS_MAX).collect();
    }

    mirror.fallback_plan(request).await
}

/// Plans a fallback from the mirror's own cache and history, when no member responds.
pub(in crate::settings) fn plan_without_member(store: &Store, request: &FallbackRequest) -> FallbackPlan {
    let history = DirectoryHistory::read(store, &request.directory, Index::default(), request.problem.index);
    let mut plan = plan(request, ReplicaKind::Mirror, &Fleet::default(), &history);

    // No member is reachable, so the application should start with the cached settings that it last ran with.
    // Allow this even if the settings directory did not exist then, and the application ran with its
    // defaults.
    for candidate in &mut plan.candidates {
        candidate.may_be_missing |= matches!(candidate.source, StateSource::Cache(_));
    }
    plan
}

/// Fetches the state `saved` from the mirror's member. Returns `None` if the member no longer stores the
/// state, and an empty directory if `dir` did not exist then.
pub(super) async fn load_saved(
    mirror: &MirrorEngine,
    dir: &Key,
    saved: &SavedState,
) -> Result<Option<Node>, Error> {
    match mirror.saved_state(dir.clone(), saved.clone()).await {
        Ok(Some(node)) => Ok(Some(node)),
        Ok(None) => Ok(Some(directory::empty(dir))),
        Err(Error::HistoryGone { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
