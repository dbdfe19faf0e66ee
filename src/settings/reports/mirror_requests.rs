//! Handles the requests with which a mirror learns about other replicas, whose reports only members receive.

use super::members::{Applied, members};
use super::record;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::SavedState;
use crate::engine::mirror::protocol::{CallOutput, MemberSettingsState, ReportedSettings};
use crate::error::Error;
use crate::store::Store;
use crate::typed::directory;

/// Runs on a member, and handles a mirror's request for the status of all replicas that follow `dir`.
pub(crate) fn member_states(store: &Store, dir: &Key) -> Vec<MemberSettingsState> {
    let state = |Applied { member, mirrors, index, problem, has_guard, is_reachable }| {
        let state = ReportedSettings { index, problem, has_guard, keys: Vec::new() };
        MemberSettingsState { member, mirrors, state, is_reachable }
    };
    members(store, dir).into_iter().map(state).collect()
}

/// Runs on a member, and handles a starting mirror's request for the earlier state `saved` of `dir`. The
/// response has the content, or is `CallOutput::Done` if the directory did not exist then. Fails with
/// [`Error::HistoryGone`] if the state is no longer stored.
pub(crate) fn saved_state(store: &Store, dir: &Key, saved: &SavedState) -> Result<CallOutput, Error> {
    match record::load_saved(store, dir, saved) {
        Some(content) if directory::is_missing(&content) => Ok(CallOutput::Done),
        Some(content) => Ok(CallOutput::Node(content)),
        None => Err(Error::HistoryGone { oldest: store.index() }),
    }
}
