//! The requests with which a mirror learns about other replicas, whose reports only members receive. This
//! module contains both the mirror's and the member's side.

use crate::engine::mirror::protocol::{MemberSettingsState, ReportedSettings};
use crate::error::Error;
use crate::settings::Applied;
use crate::store::Store;
#[cfg(feature = "connect")]
use {
    crate::base::model::ids::Index, crate::engine::MirrorEngine, crate::settings::Problem,
    crate::settings::live::shared::SharedSettings, std::sync::Arc,
};
#[cfg(feature = "http")]
use {
    crate::base::model::key::Key, crate::base::model::settings_fallback::SavedState,
    crate::engine::mirror::protocol::CallOutput,
};

/// Runs on a member, and handles a mirror's request for the status of all replicas that follow `dir`.
#[cfg(feature = "http")]
pub(crate) fn member_states(store: &Store, dir: &Key) -> Vec<MemberSettingsState> {
    let state = |Applied { member, mirrors, index, problem, has_guard, is_reachable }| {
        let state = ReportedSettings { index, problem, has_guard, keys: Vec::new() };
        MemberSettingsState { member, mirrors, state, is_reachable }
    };
    super::members::members(store, dir).into_iter().map(state).collect()
}

/// Runs on a member, and handles a starting mirror's request for the earlier state `saved` of `dir`. The
/// response has the content, or is `CallOutput::Done` if the directory did not exist then. Fails with
/// [`Error::HistoryGone`] if the state is no longer stored.
#[cfg(feature = "http")]
pub(crate) fn saved_state(store: &Store, dir: &Key, saved: &SavedState) -> Result<CallOutput, Error> {
    match crate::settings::live::start::on_member::load_saved(store, dir, saved) {
        Some(content) if crate::settings::live::directory::is_missing(&content) => Ok(CallOutput::Done),
        Some(content) => Ok(CallOutput::Node(content)),
        None => Err(Error::HistoryGone { oldest: store.index() }),
    }
}

/// Implements [`Live::applied`](crate::Live::applied) on a mirror, with a request that makes its member wait
/// for the change `index`. A request that times out is retried, so that the call as a whole has no deadline,
/// just as on a member.
#[cfg(feature = "connect")]
pub(crate) async fn applied(
    store: &Store,
    mirror: &MirrorEngine,
    settings: &Arc<SharedSettings>,
    index: Index,
) -> Result<(), Error> {
    while let Err(error) = mirror.wait_until_applied(settings.dir.clone(), index).await {
        if !matches!(error.root_cause(), Error::TimedOut | Error::NoLeader | Error::NotConnected { .. }) {
            return Err(error);
        }
    }

    // The member has confirmed the edit for the mirrors whose status it has published, but this mirror may
    // not be among them yet. The caller expects the local value to be up to date too, so update and check it
    // here.
    settings.catch_up(store, &store.view());
    let edit = super::members::last_change(store, &settings.dir, index);
    if let Some(problem) = settings.problem()
        && settings.current.info().version.index < edit
        && edit <= problem.index
    {
        let Problem { key, reason, .. } = problem;
        return Err(Error::Refused { key, reason: format!("this mirror: {reason}") });
    }
    Ok(())
}

impl From<MemberSettingsState> for Applied {
    fn from(MemberSettingsState { member, mirrors, state, is_reachable }: MemberSettingsState) -> Self {
        let ReportedSettings { index, problem, has_guard, .. } = state;
        Self { member, mirrors, index, problem, has_guard, is_reachable }
    }
}
