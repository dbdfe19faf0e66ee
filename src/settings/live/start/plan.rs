//! Decides which earlier states a replica may start with when it cannot read the current state. The [parent
//! module](super) defines *state* and *floor*. This module does no I/O, and is used for both members and
//! mirrors.

use std::cmp::Reverse;

use crate::base::collections::sort;
use crate::base::model::ids::Index;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackRequest, SettingsProgress, StateSource,
};
use crate::base::model::settings_problem::Problem;
use crate::settings::reports::fleet::history::{DirectoryEdit, DirectoryHistory};
use crate::settings::reports::fleet::{Fleet, Liveness};

/// The maximum number of edits that a starting replica steps back through in search of readable settings. On
/// a mirror, each step can cost a round trip.
const UNDONE_EDITS_MAX: usize = 100;

/// Only this many leading bytes of two problems' reasons are compared, because long reasons are truncated
/// when they are published.
const COMPARED_REASON_BYTES: usize = 1_000;

/// The kind of replica that is starting its settings. A store without a cluster counts as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::settings) enum ReplicaKind {
    Member,
    Mirror,
}

/// Lists the earlier states that a starting replica may use, newest first. `history` must end at the index
/// at which the invalid content was read.
pub(in crate::settings) fn plan(
    request: &FallbackRequest,
    kind: ReplicaKind,
    fleet: &Fleet,
    history: &DirectoryHistory,
) -> FallbackPlan {
    let floor = floor(request, fleet, history);
    let candidates = match floor {
        Some(floor) => states_down_to(floor, request, fleet, history),
        // No replica is known to have used this directory, so a mirror can start with the values from before
        // the bad edit without falling behind anyone. The number of high-water marks is limited, so a missing
        // high-water mark is evidence only below the limit.
        None if kind == ReplicaKind::Mirror && !fleet.are_marks_full => {
            states_before_the_bad_key(request, history)
        }
        None => Vec::new(),
    };
    FallbackPlan { floor, awaits_reports: fleet.awaits_report_on(history.last_change()), candidates }
}

/// Returns the floor, or `None` if no replica is known to have used the directory.
fn floor(request: &FallbackRequest, fleet: &Fleet, history: &DirectoryHistory) -> Option<Index> {
    // If other replicas refuse the current settings for the same reason, this replica may start with the
    // earlier values that they still use, even if somebody has applied newer values. Otherwise an old version
    // of the application could not restart in the middle of a deploy. And after a typo, a single tool that
    // accepts any content would keep all other applications from starting.
    let shares_the_problem = |progress: &&SettingsProgress| {
        progress.refusal().is_some_and(|problem| {
            problem.index >= history.last_change() && is_same_problem(problem, &request.problem)
        })
    };
    let others =
        fleet.groups_that_are(&[Liveness::Running, Liveness::PreviousRun]).map(|group| &group.progress);
    let kept = others.chain(&request.cached).filter(shares_the_problem).map(|progress| progress.active).min();
    if kept.is_some() {
        return kept;
    }

    newest_applied(request, fleet)
}

fn newest_applied(request: &FallbackRequest, fleet: &Fleet) -> Option<Index> {
    let cached = request.cached.iter().map(|progress| progress.active);
    fleet.applied_indexes().chain(cached).max()
}

fn is_same_problem(one: &Problem, other: &Problem) -> bool {
    one.key == other.key
        && one.reason.bytes().take(COMPARED_REASON_BYTES).eq(other.reason.bytes().take(COMPARED_REASON_BYTES))
}

/// Lists the earlier states, newest first, back to and including the state at `floor`. Of the states that
/// only the history contains, at most the newest [`UNDONE_EDITS_MAX`] and the oldest allowed state are
/// listed.
fn states_down_to(
    floor: Index,
    request: &FallbackRequest,
    fleet: &Fleet,
    history: &DirectoryHistory,
) -> Vec<Candidate> {
    // A replica that has fallen back without the edit log, or in version 0.5, may report an index inside a
    // transaction.
    let floor = history.next_edit(floor).map_or(floor, |edit| floor.min(edit.previous));
    let mut states = Vec::new();

    // The oldest allowed state must be tried no matter how many edits have followed it.
    let mut oldest_beyond_limit = None;
    for edit in history.edits.iter().rev() {
        if edit.previous < floor.max(history.rebuildable_since()) {
            break;
        }
        if states.len() < UNDONE_EDITS_MAX {
            states.push((edit.previous, StateSource::History));
        } else {
            oldest_beyond_limit = Some(edit.previous);
        }
    }
    if let Some(index) = oldest_beyond_limit {
        states.push((index, StateSource::History));
    }

    // Add the states in the mirror's cache, in copies and in settings records, which the history may already
    // have dropped.
    let cached =
        request.cached.iter().enumerate().map(|(n, progress)| (progress.active, StateSource::Cache(n)));
    let saved = fleet.saved.iter().map(|saved| (saved.index, StateSource::Saved(saved.clone())));
    for (index, source) in cached.chain(saved) {
        if let Some(end) = history.end_of_state(index)
            && end >= floor
        {
            states.push((end, source));
        }
    }

    // A recreated directory may belong to somebody else, so the values of the deleted directory stay out of
    // reach unless they are still in use. The same goes for a deleted directory that nobody has used. While
    // the directory exists, a mirror checks its cache itself, because only the mirror knows whether the
    // cached state is empty.
    let is_deleted = history.edits.last().is_some_and(|edit| edit.deletes(&request.directory));
    let is_unused = is_deleted && newest_applied(request, fleet) < Some(history.created);
    states.retain(|(index, source)| match source {
        StateSource::Cache(_) if !is_deleted => true,
        StateSource::Saved(saved) if fleet.empty.contains(saved) => true,
        _ => *index >= history.created && !is_unused || is_running_with(*index, fleet, history),
    });

    // If a state is available from several sources, a settings record should be tried last, because it omits
    // values that may be secret. Records were added last, and the stable sort preserves this order.
    sort::by_key(&mut states, |(index, _)| Reverse(*index));
    let candidate = |(index, source)| Candidate {
        index,
        source,
        may_be_missing: is_in_use(index, request, fleet, history),
    };
    states.into_iter().map(candidate).collect()
}

/// Returns true if some replica runs with the state at `index`, or has saved the state for its next start. A
/// mirror's cache counts only if the mirror was refusing a newer edit.
///
/// A replica may fall back to a time before the directory existed only if that state is in use. Otherwise, a
/// typo in the very first edit would make the application start with its defaults.
fn is_in_use(index: Index, request: &FallbackRequest, fleet: &Fleet, history: &DirectoryHistory) -> bool {
    let recorded = fleet.saved.iter().filter(|saved| saved.record.is_some()).map(|saved| saved.index);
    let kept = request.cached.iter().filter(|cached| cached.refusal().is_some()).map(|cached| cached.active);
    let running = fleet.groups_that_are(&[Liveness::Running]).map(|group| group.progress.active);
    running.chain(recorded).chain(kept).any(|used| history.state_number(used) == history.state_number(index))
}

/// Whether a running replica is known to use the state at `index`.
fn is_running_with(index: Index, fleet: &Fleet, history: &DirectoryHistory) -> bool {
    // A deletion before the known history leaves no trace, so an earlier index may mean any state.
    let state = if index < history.rebuildable_since() { None } else { Some(history.state_number(index)) };
    let is_same = |active| {
        let has_missed_a_write = active < history.last_unwatched_write;
        active == index || (Some(history.state_number(active)) == state && !has_missed_a_write)
    };
    fleet.copies_in_use.contains(&index)
        || fleet.groups_that_are(&[Liveness::Running]).any(|group| is_same(group.progress.active))
}

/// Lists the states that a mirror may start with if there is no floor. The search steps back through the
/// newest edits only as long as they wrote the unreadable key, so that no unrelated edit and no deletion is
/// undone. It goes back at most [`UNDONE_EDITS_MAX`] edits, or just one if the error blames the whole
/// directory.
fn states_before_the_bad_key(request: &FallbackRequest, history: &DirectoryHistory) -> Vec<Candidate> {
    let bad_key = &request.problem.key;
    // An error from the application's validation function names the whole directory as the bad key, so every
    // edit would look like its cause. In that case, go back by only one edit.
    let edits_max = if *bad_key == request.directory { 1 } else { UNDONE_EDITS_MAX };
    let may_undo = |edit: &&DirectoryEdit| {
        let deletes = edit.changes.iter().any(|change| change.action.is_removal());
        edit.touches(bad_key) && !deletes && edit.previous >= history.created.max(history.rebuildable_since())
    };
    let edits = history.edits.iter().rev().take_while(may_undo).take(edits_max);
    edits
        .map(|edit| Candidate { index: edit.previous, source: StateSource::History, may_be_missing: false })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_inside_a_transaction_allows_the_state_before_it() {
        let [previous, inside, index] = [10, 11, 12].map(Index::new);
        let directory = crate::base::model::key::Key::from_canonical("/app");
        let problem = Problem { key: directory.clone(), index, reason: String::new() };
        let request = FallbackRequest { directory, problem, cached: Vec::new() };
        let edits = vec![DirectoryEdit { previous, index, changes: Vec::new() }];
        let history = DirectoryHistory { edits, ..DirectoryHistory::default() };
        assert_eq!(states_down_to(inside, &request, &Fleet::default(), &history)[0].index, previous);
    }
}
