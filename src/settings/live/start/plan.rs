//! Decides which earlier states of the settings a replica may start with when it cannot read the current one.
//! This module does no I/O, and is used for both members and mirrors.

use std::cmp::Reverse;

use crate::base::collections::sort;
use crate::base::model::ids::Index;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackQuestion, SettingsProgress, StateSource,
};
use crate::settings::Problem;
use crate::settings::reports::fleet::timeline::{DirectoryEdit, Timeline};
use crate::settings::reports::fleet::{Fleet, Presence};

/// The maximum number of edits that a starting replica steps back through in search of readable settings. On
/// a mirror, each step can cost a round trip.
const UNDONE_EDITS_MAX: usize = 100;

/// A starting process checks whether others refuse the settings with the same error message as it does. It
/// compares only this many leading bytes, because long messages are truncated when they are published.
const COMPARED_REASON_BYTES: usize = 1_000;

/// The kind of process that is starting its settings. A store without a cluster counts as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::settings) enum Starter {
    Member,
    Mirror,
}

/// Lists the earlier versions of the settings that a starting process may use when the current ones are
/// invalid, newest first. `fleet` says what other processes have applied, which limits how far back it may
/// go. `timeline` contains the directory's edits, and must end at the index at which the invalid content was
/// read.
pub(in crate::settings) fn plan(
    question: &FallbackQuestion,
    starter: Starter,
    fleet: &Fleet,
    timeline: &Timeline,
) -> FallbackPlan {
    let floor = floor(question, fleet, timeline);
    let candidates = match floor {
        Some(floor) => states_down_to(floor, question, fleet, timeline),
        // The current settings are invalid, and no process is known to have used this directory. So a mirror
        // can start with the values from before the bad edit without falling behind anyone. The store records
        // such use for a limited number of directories, so trust this only below that limit
        // (`are_marks_full`).
        None if starter == Starter::Mirror && !fleet.are_marks_full => {
            states_before_the_bad_key(question, timeline)
        }
        None => Vec::new(),
    };
    FallbackPlan { floor, awaits_reports: fleet.awaits_report_on(timeline.last_change()), candidates }
}

/// When the current settings are invalid, a starting process may fall back to earlier ones. Returns the store
/// index of the oldest settings that it may use, or `None` if no process is known to have used the directory.
fn floor(question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> Option<Index> {
    // If other processes refuse the current settings for the same reason, this one may start with the earlier
    // values that they still use, even if somebody has applied newer ones. Otherwise an old version of the
    // program could not restart in the middle of a deploy. And after a typo, a single tool that accepts any
    // content would keep all other programs from starting.
    let shares_the_problem = |standing: &&SettingsProgress| {
        standing.refusal().is_some_and(|problem| {
            problem.index >= timeline.last_change() && is_same_problem(problem, &question.problem)
        })
    };
    let others =
        fleet.groups_that_are(&[Presence::Running, Presence::Predecessor]).map(|group| &group.standing);
    let kept =
        others.chain(&question.cached).filter(shares_the_problem).map(|standing| standing.active).min();
    if kept.is_some() {
        return kept;
    }

    // This starting process finds the current settings invalid, and no other process is known to refuse them
    // for the same reason. So it may fall back only as far as the newest settings that any process has ever
    // applied.
    newest_applied(question, fleet)
}

fn newest_applied(question: &FallbackQuestion, fleet: &Fleet) -> Option<Index> {
    let cached = question.cached.iter().map(|standing| standing.active);
    fleet.applied_indexes().chain(cached).max()
}

fn is_same_problem(one: &Problem, other: &Problem) -> bool {
    one.key == other.key
        && one.reason.bytes().take(COMPARED_REASON_BYTES).eq(other.reason.bytes().take(COMPARED_REASON_BYTES))
}

/// Lists the earlier versions of the settings directory that a starting process can try, newest first, back
/// to and including the version at the store index `floor`. The current version is not listed. Of the
/// versions that only the history contains, at most the newest [`UNDONE_EDITS_MAX`] and the oldest allowed
/// one are listed.
fn states_down_to(
    floor: Index,
    question: &FallbackQuestion,
    fleet: &Fleet,
    timeline: &Timeline,
) -> Vec<Candidate> {
    // A replica that has stepped back without the edit log, or in version 0.5, may report an index inside a transaction.
    let floor = timeline.next_edit(floor).map_or(floor, |edit| floor.min(edit.previous));
    let mut states = Vec::new();

    // List the version of the settings before each of the last `UNDONE_EDITS_MAX` edits. Of the older
    // versions, list only the oldest allowed one, at `floor`, so that it is tried no matter how many edits
    // have followed it.
    let mut oldest_beyond_limit = None;
    for edit in timeline.edits.iter().rev() {
        if edit.previous < floor.max(timeline.whole_since()) {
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

    // Add the versions of the settings that are stored outside the history, which may already have dropped
    // them: in the mirror's cache, in copies, and in members' status records.
    let cached =
        question.cached.iter().enumerate().map(|(n, standing)| (standing.active, StateSource::Cache(n)));
    let saved = fleet.saved.iter().map(|saved| (saved.index, StateSource::Saved(saved.clone())));
    for (index, source) in cached.chain(saved) {
        if let Some(end) = timeline.end_of_state(index)
            && end >= floor
        {
            states.push((end, source));
        }
    }

    // A directory that was made again may belong to somebody else, so the values of the deleted one stay out of reach
    // unless they are still in use. The same goes for a deleted directory that nobody has used. While the directory
    // exists, a mirror checks its cache itself, because only it knows whether that is empty.
    let is_deleted = timeline.edits.last().is_some_and(|edit| edit.deletes(&question.directory));
    let is_unused = is_deleted && newest_applied(question, fleet) < Some(timeline.created);
    states.retain(|(index, source)| match source {
        StateSource::Cache(_) if !is_deleted => true,
        StateSource::Saved(saved) if fleet.empty.contains(saved) => true,
        _ => *index >= timeline.created && !is_unused || is_running_with(*index, fleet, timeline),
    });

    // Sort the versions of the settings, newest first. If one is available from several sources, a member's
    // status record should be tried last, because it omits values that may be secret. Records were added
    // last, and the stable sort preserves that order.
    sort::by_key(&mut states, |(index, _)| Reverse(*index));
    let candidate = |(index, source)| Candidate {
        index,
        source,
        may_be_missing: is_in_use(index, question, fleet, timeline),
    };
    states.into_iter().map(candidate).collect()
}

/// Returns true if some process runs with the settings as they were at `index`, or has saved them for its
/// next start. A mirror's cache counts only if the mirror was refusing a newer edit.
///
/// A process that finds the current settings invalid falls back to earlier ones. It may go back to a time
/// before the directory existed only if this returns true. Otherwise, a typo in the very first edit would
/// make the program start with its defaults.
fn is_in_use(index: Index, question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> bool {
    let recorded = fleet.saved.iter().filter(|saved| saved.record.is_some()).map(|saved| saved.index);
    let kept = question.cached.iter().filter(|cached| cached.refusal().is_some()).map(|cached| cached.active);
    let running = fleet.groups_that_are(&[Presence::Running]).map(|group| group.standing.active);
    running
        .chain(recorded)
        .chain(kept)
        .any(|used| timeline.state_number(used) == timeline.state_number(index))
}

/// Whether a running replica is known to use the state at `index`.
fn is_running_with(index: Index, fleet: &Fleet, timeline: &Timeline) -> bool {
    // A deletion before the timeline leaves no trace, so an earlier index may mean any state.
    let state = if index < timeline.whole_since() { None } else { Some(timeline.state_number(index)) };
    let is_same = |active| active == index || Some(timeline.state_number(active)) == state;
    fleet.copies_in_use.contains(&index)
        || fleet.groups_that_are(&[Presence::Running]).any(|group| is_same(group.standing.active))
}

/// Lists the earlier versions of the settings that a mirror may start with when the current ones are invalid
/// and no process is known to have used the directory. It steps back through the newest edits only as long as
/// they wrote the unreadable key, so that no unrelated edit and no deletion is undone. It goes back at most
/// [`UNDONE_EDITS_MAX`] edits, or just one if the error blames the whole directory.
fn states_before_the_bad_key(question: &FallbackQuestion, timeline: &Timeline) -> Vec<Candidate> {
    let bad_key = &question.problem.key;
    // An error from the program's validation function names the whole directory as the bad key, so every edit
    // would look like its cause. In that case, go back by only one edit.
    let edits_max = if *bad_key == question.directory { 1 } else { UNDONE_EDITS_MAX };
    let may_undo = |edit: &&DirectoryEdit| {
        let deletes = edit.changes.iter().any(|change| change.action.is_removal());
        edit.touches(bad_key) && !deletes && edit.previous >= timeline.created.max(timeline.whole_since())
    };
    let edits = timeline.edits.iter().rev().take_while(may_undo).take(edits_max);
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
        let question = FallbackQuestion { directory, problem, cached: Vec::new() };
        let edits = vec![DirectoryEdit { previous, index, changes: Vec::new() }];
        let timeline = Timeline { edits, ..Timeline::default() };
        assert_eq!(states_down_to(inside, &question, &Fleet::default(), &timeline)[0].index, previous);
    }
}
