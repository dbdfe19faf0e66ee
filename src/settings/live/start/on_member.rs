//! Finds earlier states in a member's own store, for its own start and for the starts of its mirrors.

use super::plan::{Starter, plan};
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackQuestion, SavedState};
use crate::base::node::Node;
use crate::settings::reports::fleet::timeline::Timeline;
use crate::settings::reports::fleet::{Fleet, copies};
use crate::settings::reports::record::{self, StoredRecord};
use crate::store::Store;

/// Answers the question of a mirror that cannot read its settings.
#[cfg(feature = "http")]
pub(crate) fn plan_for_mirror(store: &Store, question: &FallbackQuestion) -> FallbackPlan {
    read_plan(store, question, Starter::Mirror, None)
}

/// Reads the reports and the edits, and plans a start. A member passes the key of its `own_record`.
pub(super) fn read_plan(
    store: &Store,
    question: &FallbackQuestion,
    starter: Starter,
    own_record: Option<&str>,
) -> FallbackPlan {
    // Ask this first: a report that is written meanwhile is then either pending here, or in the fleet below.
    #[cfg(feature = "http")]
    let is_pending =
        crate::settings::reports::mirror_reporter::pending_directories(store).contains(&question.directory);
    #[cfg(not(feature = "http"))]
    let is_pending = false;

    let fleet = Fleet::read(store, &question.directory, own_record);
    let mut plan = plan_with(store, question, starter, &fleet);
    plan.awaits_reports |= is_pending;
    plan
}

/// Reads as many edits as the reports of `fleet` refer to, and plans a start.
pub(in crate::settings) fn plan_with(
    store: &Store,
    question: &FallbackQuestion,
    starter: Starter,
    fleet: &Fleet,
) -> FallbackPlan {
    let cached = question.cached.iter().map(|standing| standing.active);
    let oldest = fleet.applied_indexes().chain(cached).min().unwrap_or_default();
    let timeline = Timeline::read(store, &question.directory, oldest, question.problem.index);
    plan(question, starter, fleet, &timeline)
}

/// Returns the content of a copy or record of `dir`. Returns `None` if that was replaced or deleted meanwhile.
pub(crate) fn load_saved(store: &Store, dir: &Key, saved: &SavedState) -> Option<Node> {
    let Some(name) = &saved.record else {
        return copies::load(&store.view(), dir, saved.index);
    };
    let records = store.get(record::directory_of(dir)).ok()?;
    let record = StoredRecord::decode(records.child(name)?)?.record;
    (record.index == saved.index && record.has_values()).then(|| record.node(store, dir))
}
