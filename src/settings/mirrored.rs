//! The state of settings in the frames between a mirror and its member.

use super::{Applied, Problem};
use crate::mirror::{Followed, MemberState, SettingsProblem};

/// Returns the rows of [`Live::members`](super::Live::members) for a mirror.
#[cfg(feature = "http")]
pub(crate) fn member_states(store: &crate::store::Store, dir: &crate::model::key::Key) -> Vec<MemberState> {
    let state = |Applied { member, mirrors, index, problem, has_guard, is_reachable }| {
        let state = Followed { index, problem: problem.map(Into::into), has_guard };
        MemberState { member, mirrors, state, is_reachable }
    };
    super::members(store, dir).into_iter().map(state).collect()
}

impl From<MemberState> for Applied {
    fn from(MemberState { member, mirrors, state, is_reachable }: MemberState) -> Self {
        let Followed { index, problem, has_guard } = state;
        Self { member, mirrors, index, problem: problem.map(Into::into), has_guard, is_reachable }
    }
}

impl From<Problem> for SettingsProblem {
    fn from(Problem { key, index, reason }: Problem) -> Self {
        Self { key, index, reason }
    }
}

impl From<SettingsProblem> for Problem {
    fn from(SettingsProblem { key, index, reason }: SettingsProblem) -> Self {
        Self { key, index, reason }
    }
}
