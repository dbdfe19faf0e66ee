//! Decides which earlier states a replica may start with. This file is pure, and serves members and mirrors alike.

use std::cmp::Reverse;

use crate::base::model::ids::Index;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackQuestion, Standing, StateSource,
};
use crate::settings::Problem;
use crate::settings::reports::fleet::timeline::Timeline;
use crate::settings::reports::fleet::{Fleet, Presence};

/// Maximum number of edits that a start undoes one by one. Each can cost a mirror a round trip.
const UNDONE_EDITS_MAX: usize = 100;

/// Number of bytes by which two reasons are compared. Reports cut longer ones.
const COMPARED_REASON_BYTES: usize = 1_000;

/// The kind of replica that is starting. A single store counts as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::settings) enum Starter {
    Member,
    Mirror,
}

/// Lists the earlier states that a replica may start with. `timeline` must end at the index of the replica's problem.
pub(in crate::settings) fn plan(
    question: &FallbackQuestion,
    starter: Starter,
    fleet: &Fleet,
    timeline: &Timeline,
) -> FallbackPlan {
    let floor = floor(question, fleet, timeline);
    let candidates = match floor {
        Some(floor) => states_down_to(floor, question, fleet, timeline),
        // No replica is known to have run, so there is no fleet to fall behind. That is uncertain if marks were left out.
        None if starter == Starter::Mirror && !fleet.are_marks_full => {
            states_before_the_bad_key(question, timeline)
        }
        None => Vec::new(),
    };
    FallbackPlan { floor, awaits_reports: fleet.awaits_report_on(timeline.last_change()), candidates }
}

/// Returns the index behind which the replica must not start.
fn floor(question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> Option<Index> {
    // A replica may join those that refuse the current content for the same reason. Otherwise an old replica could not
    // restart in the middle of a deploy, and one tool that accepts any content would stop all starts after a typo.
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

    let cached = question.cached.iter().map(|standing| standing.active);
    fleet.applied_indexes().chain(cached).max()
}

fn is_same_problem(one: &Problem, other: &Problem) -> bool {
    one.key == other.key
        && one.reason.bytes().take(COMPARED_REASON_BYTES).eq(other.reason.bytes().take(COMPARED_REASON_BYTES))
}

/// Lists the state at `floor` and those after it, newest first, without the current one.
fn states_down_to(
    floor: Index,
    question: &FallbackQuestion,
    fleet: &Fleet,
    timeline: &Timeline,
) -> Vec<Candidate> {
    let mut states = Vec::new();

    // Take the states before the newest edits, and the one at the floor however many edits have followed it.
    let before_edits = timeline.edits.iter().rev().map(|edit| edit.previous);
    let mut before_edits = before_edits.take_while(|index| *index >= floor).fuse();
    states.extend(before_edits.by_ref().take(UNDONE_EDITS_MAX).map(|index| (index, StateSource::History)));
    states.extend(before_edits.last().map(|index| (index, StateSource::History)));

    // The cache, copies and records still have states that the history has dropped.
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

    // Several sources can have the same state. The stable sort keeps records last, because they leave some values out.
    states.sort_by_key(|(index, _)| Reverse(*index));
    let candidate = |(index, source)| Candidate {
        index,
        source,
        may_be_missing: is_in_use(index, question, fleet, timeline),
    };
    states.into_iter().map(candidate).collect()
}

/// Whether a replica runs with the state at `index`, or has stored that state in order to start with it again. Only then
/// does a missing directory count as a state: if the very first edit is bad, defaults must not take its place.
fn is_in_use(index: Index, question: &FallbackQuestion, fleet: &Fleet, timeline: &Timeline) -> bool {
    let running = fleet.groups_that_are(&[Presence::Running]).map(|group| group.standing.active);
    let recorded = fleet.saved.iter().filter(|saved| saved.record.is_some()).map(|saved| saved.index);
    let kept = question.cached.iter().filter(|cached| cached.refusal().is_some()).map(|cached| cached.active);
    let state = timeline.state_number(index);
    running.chain(recorded).chain(kept).any(|used| timeline.state_number(used) == state)
}

/// Lists the states for a mirror that knows no floor. It undoes only the newest edits, and only if they have written the
/// key that it cannot read, so that no unrelated edit is lost.
fn states_before_the_bad_key(question: &FallbackQuestion, timeline: &Timeline) -> Vec<Candidate> {
    let bad_key = &question.problem.key;
    // A failed check names the whole directory, which each edit touches.
    let edits_max = if *bad_key == question.directory { 1 } else { UNDONE_EDITS_MAX };
    let edits = timeline.edits.iter().rev().take_while(|edit| edit.touches(bad_key)).take(edits_max);
    edits
        .map(|edit| Candidate { index: edit.previous, source: StateSource::History, may_be_missing: false })
        .collect()
}
