//! Plans a fallback from a member's own store, when the member or one of its mirrors starts and cannot read
//! the current state. The [parent module](super) defines *state* and *floor*.

use super::plan::{ReplicaKind, plan};
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackRequest, SavedState};
use crate::settings::reports::fleet::history::{DirectoryHistory, file_at, files};
use crate::settings::reports::fleet::{Fleet, high_water_mark};
use crate::settings::reports::record;
use crate::settings::reports::summary::MirrorSummary;
use crate::state::tree::is_permanent;
use crate::store::Store;
#[cfg(feature = "http")]
use {
    crate::base::model::ids::Index, crate::settings::reports::keys::KeyReport,
    crate::settings::reports::origin::ReportedOrigin,
};

/// Handles a mirror's request for a fallback plan.
#[cfg(feature = "http")]
pub(crate) fn plan_for_mirror(store: &Store, request: &FallbackRequest) -> FallbackPlan {
    // With this reason, a mirror of 0.11 asks whether the directory was used without `first_values`. It would take
    // the real floor for a yes, and withhold the first values with which other mirrors run.
    if request.problem.reason == "was this directory used?" && uses_first_values(store, &request.directory) {
        return FallbackPlan { floor: Some(Index::default()), awaits_reports: false, candidates: Vec::new() };
    }
    read_plan(store, request, ReplicaKind::Mirror, None)
}

/// Whether a replica of 0.11 has reported that it reads a first value of `dir` from memory.
#[cfg(feature = "http")]
fn uses_first_values(store: &Store, dir: &Key) -> bool {
    let has_one = |bytes: &[u8]| {
        KeyReport::decode_all(bytes)
            .any(|report| report.origins.values().any(|origin| *origin == ReportedOrigin::FirstValue))
    };
    let summaries = MirrorSummary::read_all(store, dir);
    summaries.iter().flat_map(|(_, summary)| &summary.keys).any(|(_, bytes)| has_one(bytes))
        || record::read_all(store, dir).iter().any(|stored| has_one(stored.record.keys()))
}

/// Plans a fallback from the reports in the store. A starting member passes the key of its settings record as
/// `own_record`, so that the record is attributed to its previous run.
pub(super) fn read_plan(
    store: &Store,
    request: &FallbackRequest,
    kind: ReplicaKind,
    own_record: Option<&str>,
) -> FallbackPlan {
    // Mirrors' reports wait in this member's memory before they are written to the store. Check the memory
    // first and the store second. In the opposite order, a report written between the two steps would be
    // missed by both.
    #[cfg(feature = "http")]
    let is_pending =
        crate::settings::reports::mirror_reporter::pending_directories(store).contains(&request.directory);
    #[cfg(not(feature = "http"))]
    let is_pending = false;

    let fleet = Fleet::read(store, &request.directory, own_record);
    let mut plan = plan_with(store, request, kind, &fleet);
    plan.awaits_reports |= is_pending;
    plan
}

/// Whether `store` is a single store, and no mirror follows `dir` or has applied newer values than the
/// store's own application.
pub(super) fn is_single_process(store: &Store, dir: &Key) -> bool {
    #[cfg(feature = "cluster")]
    if store.cluster().is_some() {
        return false;
    }
    if store.engine().is_mirror() || !MirrorSummary::read_all(store, dir).is_empty() {
        return false;
    }
    let applied_by_anyone = high_water_mark::read(&store.view(), dir);
    let applied_here = record::read_all(store, dir).iter().map(|stored| stored.record.index).max();
    applied_by_anyone <= applied_here
}

/// Plans a fallback from the reports in `fleet`. Reads the directory's history back to the oldest state that
/// `fleet` or a starting mirror's cache mentions.
pub(in crate::settings) fn plan_with(
    store: &Store,
    request: &FallbackRequest,
    kind: ReplicaKind,
    fleet: &Fleet,
) -> FallbackPlan {
    let cached = request.cached.iter().map(|progress| progress.active);
    let oldest = fleet.applied_indexes().chain(cached).min().unwrap_or_default();
    let mut history = DirectoryHistory::read(store, &request.directory, oldest, request.problem.index);

    // A key that expired before the watch history begins is left only in the states that replicas have saved.
    let mut older = fleet.saved.iter().filter(|saved| saved.index < history.watched_since);
    if !history.has_ttl_keys && older.any(|saved| has_unlogged_key(store, &request.directory, saved)) {
        history.has_ttl_keys = true;
    }
    plan(request, kind, fleet, &history)
}

/// Whether the state `saved` has a key whose end the listed edits may not show, because it expires or was kept alive.
fn has_unlogged_key(store: &Store, dir: &Key, saved: &SavedState) -> bool {
    let (Some(whole), Ok(rebuilt)) = (record::load_saved(store, dir, saved), store.get_at(dir, saved.index))
    else {
        return false;
    };
    files(&whole).any(|file| {
        !rebuilt.as_ref().and_then(|rebuilt| file_at(rebuilt, file.key())).is_some_and(is_permanent)
    })
}
