//! Looks up earlier settings in a member's own store, for when the member or one of its mirrors starts and
//! cannot read the current ones.

use super::plan::{Starter, plan};
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackQuestion, SavedState};
use crate::base::node::Node;
use crate::settings::reports::fleet::timeline::Timeline;
use crate::settings::reports::fleet::{Fleet, copies};
use crate::settings::reports::record::{self, StoredRecord};
use crate::store::Store;

/// Tells a mirror that cannot read its current settings which earlier states it may start with.
#[cfg(feature = "http")]
pub(crate) fn plan_for_mirror(store: &Store, question: &FallbackQuestion) -> FallbackPlan {
    read_plan(store, question, Starter::Mirror, None)
}

/// Reads the replicas' reports from the store, and lists the earlier states that a replica may start with. A
/// starting member passes the key of its record as `own_record`, so that the report of its previous process
/// is recognized.
pub(super) fn read_plan(
    store: &Store,
    question: &FallbackQuestion,
    starter: Starter,
    own_record: Option<&str>,
) -> FallbackPlan {
    // Check for unwritten mirror reports before reading the stored ones. In the opposite order, a report
    // written between the two steps would be missed by both.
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

/// Lists the earlier states that a replica may start with, given the reports in `fleet`. The directory's
/// edits are read back to the oldest state that a report or the mirror's cache refers to.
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

/// Loads an earlier state of `dir` from a member's record, or from a copy saved for mirrors. Returns `None`
/// if it has since been replaced or deleted.
pub(crate) fn load_saved(store: &Store, dir: &Key, saved: &SavedState) -> Option<Node> {
    let Some(name) = &saved.record else {
        return copies::load(&store.view(), dir, saved.index);
    };
    let records = store.get(record::directory_of(dir)).ok()?;
    let record = StoredRecord::decode(records.child(name)?)?.record;
    if record.index != saved.index || !record.has_values() {
        return None;
    }
    Some(record.node(store, dir))
}
