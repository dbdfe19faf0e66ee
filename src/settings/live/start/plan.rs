//! Decides which earlier states of the settings a replica may start with when it cannot read the current one.
//! This module does no I/O, and is used for both members and mirrors.

use std::cmp::Reverse;

use crate::base::model::ids::Index;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackQuestion, Standing, StateSource,
};
use crate::settings::Problem;
use crate::settings::reports::fleet::timeline::Timeline;
use crate::settings::reports::fleet::{Fleet, Presence};

/// The maximum number of edits that a starting replica steps back through in search of readable settings. On
/// a mirror, each step can cost a round trip.
const UNDONE_EDITS_MAX: usize = 100;

/// Only this many leading bytes are compared when deciding whether two replicas give the same reason for a
/// refusal, because reports truncate long reasons.
const COMPARED_REASON_BYTES: usize = 1_000;

/// The kind of replica that is starting. A single store counts as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::settings) enum Starter {
    Member,
    Mirror,
}

/// Lists the earlier states that a replica may start with. `timeline` must end at the index of the replica's
/// problem.
pub(in crate::settings) fn plan(
    question: &FallbackQuestion,
    starter: Starter,
    fleet: &Fleet,
    timeline: &Timeline,
) -> FallbackPlan {
    let floor = floor(question, fleet, timeline);
    let candidates = match floor {
        Some(floor) => states_down_to(floor, question, fleet, timeline),
        // No replica is known to have applied any values, so a mirror cannot end up with older values than
        // another. This holds only while the store has room for marks, since otherwise a replica may have run
        // without leaving one.
        None if starter == Starter::Mirror && !fleet.are_marks_full => {
            states_before_the_bad_key(question, timeline)
        }
        None => Vec::new(),
    };
    FallbackPlan { floor, awaits_reports: fleet.awaits_report_on(timeline.last_change()), candidates }
}

/// Returns the floor: the index of the oldest state that the replica may start with. Returns `None` if no
/// replica is known to have used the directory.
fn floor(question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> Option<Index> {
    // If other replicas refuse the current content for the same reason, this one may use the values that they
    // kept. Otherwise an old version could not restart in the middle of a deploy, and a single tool that
    // accepts any content would block all starts after a typo.
    let shares_the_problem = |standing: &&Standing| {
        standing.refusal().is_some_and(|problem| {
            problem.index >= timeline.last_change() && is_same_problem(problem, &question.problem)
        })
    };
    let others =
        fleet.groups_that_are(&[Presence::Running, Presence::Predecessor]).map(|group| &group.standing);
    let kept =
        others.chain(&question.cached).filter(shares_the_problem).map(|standing| standing.active).max();
    if kept.is_some() {
        return kept;
    }

    // In all other cases, the floor is the newest index that any replica has ever applied.
    let cached = question.cached.iter().map(|standing| standing.active);
    fleet.applied_indexes().chain(cached).max()
}

fn is_same_problem(one: &Problem, other: &Problem) -> bool {
    one.key == other.key
        && one.reason.bytes().take(COMPARED_REASON_BYTES).eq(other.reason.bytes().take(COMPARED_REASON_BYTES))
}

/// Lists the directory's earlier states, newest first, back to and including the state at the index `floor`.
/// The current state is not listed.
fn states_down_to(
    floor: Index,
    question: &FallbackQuestion,
    fleet: &Fleet,
    timeline: &Timeline,
) -> Vec<Candidate> {
    let mut states = Vec::new();

    // List the state before each recent edit. Beyond the limit, list only the oldest allowed state, so that
    // the state at the floor is tried no matter how many edits have followed it.
    let mut oldest_beyond_limit = None;
    for edit in timeline.edits.iter().rev() {
        if edit.previous < floor {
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

    // A mirror's cache, saved copies and members' records may contain states that the history has already
    // dropped.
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

    // Several sources can supply the same state. Records should be tried last, because they omit values that
    // may be secret. They were added last, and the stable sort preserves that order.
    states.sort_by_key(|(index, _)| Reverse(*index));
    let candidate = |(index, source)| Candidate {
        index,
        source,
        may_be_missing: is_in_use(index, question, fleet, timeline),
    };
    states.into_iter().map(candidate).collect()
}

/// Whether a replica runs with the state at `index`, or has saved that state for its next start.
///
/// A replica may fall back to a state in which the directory did not exist only if this is true. Otherwise, a
/// typo in the very first edit would make the program start with its defaults.
fn is_in_use(index: Index, question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> bool {
    let running = fleet.groups_that_are(&[Presence::Running]).map(|group| group.standing.active);
    let recorded = fleet.saved.iter().filter(|saved| saved.record.is_some()).map(|saved| saved.index);
    let kept = question.cached.iter().filter(|cached| cached.refusal().is_some()).map(|cached| cached.active);
    let state = timeline.state_number(index);
    running.chain(recorded).chain(kept).any(|used| timeline.state_number(used) == state)
}

/// Lists the earlier states that a mirror may start with when no replica is known to have used the directory.
/// It steps back through the newest edits only as long as they wrote the unreadable key, so that no unrelated
/// edit is lost.
fn states_before_the_bad_key(question: &FallbackQuestion, timeline: &Timeline) -> Vec<Candidate> {
    let bad_key = &question.problem.key;
    // A failed check blames the whole directory, which every edit touches. In that case, go back by only one
    // edit.
    let edits_max = if *bad_key == question.directory { 1 } else { UNDONE_EDITS_MAX };
    let edits = timeline.edits.iter().rev().take_while(|edit| edit.touches(bad_key)).take(edits_max);
    edits
        .map(|edit| Candidate { index: edit.previous, source: StateSource::History, may_be_missing: false })
        .collect()
}
