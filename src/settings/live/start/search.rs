//! [`StartSearch`]: finds the values that settings start with.
//!
//! If the current state of the directory is invalid, the search tries the earlier states of a fallback
//! [plan](super::plan).

use std::time::Duration;

use super::on_member;
#[cfg(feature = "connect")]
use super::on_mirror;
use super::plan::ReplicaKind;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackRequest, SettingsProgress, StateSource,
};
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::engine::Clock;
use crate::error::Error;
use crate::settings::layers::merge::Origin;
use crate::settings::live::shared::StartingValue;
use crate::settings::reader::SettingsReader;
use crate::settings::reader::value::CheckedValue;
use crate::settings::reports::fleet::history::{file_at, files};
use crate::settings::reports::record;
use crate::state::tree::is_permanent;
use crate::store::Store;
use crate::typed::directory;

/// Maximum time to wait for the running replicas to report on a state that this replica cannot read. Their
/// reports decide whether this replica may fall back.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The first delay between two polls for the reports. It doubles each time, so that many starting mirrors do
/// not flood their member.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// Maximum number of retries of a failed search during which the directory or its records have changed.
const SEARCH_RETRIES_MAX: usize = 10;

/// Searches for the values that a replica starts with: the current state if it is valid, and otherwise an
/// earlier state.
pub(in crate::settings) struct StartSearch<'a> {
    pub(in crate::settings) store: &'a Store,
    pub(in crate::settings) dir: &'a Key,
    pub(in crate::settings) reader: &'a SettingsReader,
    /// The earlier settings in a mirror's cache, as pairs of status and directory content. Empty on a member.
    pub(in crate::settings) cached: Vec<(SettingsProgress, Node)>,
    /// Whether a leader has confirmed that the local data is up to date. Without a leader, other replicas
    /// cannot publish reports, so the search does not wait for them.
    pub(in crate::settings) has_leader: bool,
}

impl StartSearch<'_> {
    /// Returns the current state if it is valid, and otherwise the newest earlier state that this replica may
    /// start with. Fails if no state is usable. `own_record` is the key of this member's settings record.
    pub(super) async fn run(&self, own_record: &str) -> Result<StartingValue, Error> {
        let deadline = Clock::deadline(REPORT_WAIT_MAX);
        let mut backoff = INITIAL_BACKOFF;
        let mut retries = 0;
        loop {
            let (content, index) = self.current_content();
            let problem = match self.reader.read_and_check(content.clone(), index) {
                Ok(checked) => return Ok(StartingValue { checked, problem: None, content, index }),
                Err(problem) => problem,
            };

            // Right after an edit, the other replicas' reports may still be in flight, so wait for them. If
            // the others applied the edit, this replica must not fall back to older values. If they refuse it
            // too, it may.
            let plan = self.plan(&self.request(problem.clone()), own_record).await?;
            let time_left = Clock::until(deadline);
            if plan.awaits_reports && self.has_leader && !time_left.is_zero() {
                self.store.engine().timers().sleep(backoff.min(time_left)).await?;
                backoff *= 2;
                continue;
            }

            if let Some(checked) = self.first_readable(&plan).await? {
                return Ok(StartingValue { checked, problem: Some(problem), content, index });
            }

            // No usable settings were found. If the directory was edited during the search, try again. That
            // edit may have repaired the content, and may even be why the search failed: once another process
            // has applied it, nobody may start with earlier values.
            // Likewise, a replica that has restarted meanwhile has replaced the record that the plan names.
            let has_changed = self.current_content().0 != content
                || self.plan(&self.request(problem.clone()), own_record).await?.candidates != plan.candidates;
            if !has_changed || retries == SEARCH_RETRIES_MAX {
                return Err(self.start_error(problem, &plan).await);
            }
            retries += 1;
        }
    }

    /// Builds the error for a replica that can use neither the current settings nor any state in `plan`.
    async fn start_error(&self, Problem { key, mut reason, .. }: Problem, plan: &FallbackPlan) -> Error {
        if self.is_oldest_state_lost(plan).await {
            reason += "; some of the last good values are no longer stored";
        }
        if let Some(floor) = plan.floor
            && !on_member::is_single_process(self.store, self.dir)
        {
            reason += &format!(
                "; a replica has already used the settings of index {floor}, so this one must not start with older values"
            );
        }
        let (stored, _) = self.current_content();
        let merged = self.reader.merge(&stored);
        match (merged.origin(&key), merged.sources(&key)) {
            // A check validates the whole value, so it does not tell which layer is wrong.
            (_, Some(sources)) if key == *self.dir => {
                reason += &format!("; the values come from {sources}; correct them")
            }
            (Origin::Store(_), _) | (_, None) => reason += &format!("; correct {key}"),
            _ => reason += "; correct the value at its source",
        }
        reason += " and start again";

        // The application is the only server of such a store, and cannot start.
        let may_be_stored = matches!(merged.origin(&key), Origin::Store(_) | Origin::Default);
        if self.store.engine().is_standalone_on_disk() && may_be_stored && !directory::is_missing(&stored) {
            reason += "; while the program is stopped, edit the store with `spinney set --data-dir DIR KEY VALUE` or \
                       `spinney rm --data-dir DIR KEY`";
        }
        Error::Unreadable { key, reason }
    }

    /// Whether no source can supply the oldest state in `plan`, which is the state that replicas have used.
    async fn is_oldest_state_lost(&self, plan: &FallbackPlan) -> bool {
        let Some(oldest) = plan.candidates.last() else { return false };
        for candidate in &plan.candidates {
            if candidate.index == oldest.index && !matches!(self.load(candidate).await, Ok(None)) {
                return false;
            }
        }
        true
    }

    fn current_content(&self) -> (Node, Index) {
        let view = self.store.view();
        (directory::find(view.root(), self.dir), view.index())
    }

    fn request(&self, problem: Problem) -> FallbackRequest {
        let cached = self.cached.iter().map(|(progress, _)| progress.clone()).collect();
        FallbackRequest { directory: self.dir.clone(), problem, cached }
    }

    /// Returns the fallback plan. A mirror requests the plan from its member if it can.
    async fn plan(&self, request: &FallbackRequest, own_record: &str) -> Result<FallbackPlan, Error> {
        #[cfg(feature = "connect")]
        if let Some(mirror) = self.store.engine().mirror() {
            if self.has_leader {
                return on_mirror::request_plan(mirror, request).await;
            }
            // The cluster has no leader, but the mirror may still reach its member, which knows more than the
            // mirror's cache.
            if self.store.engine().is_connected()
                && let Ok(plan) = on_mirror::request_plan(mirror, request).await
            {
                return Ok(plan);
            }
            return Ok(on_mirror::plan_without_member(self.store, request));
        }
        Ok(on_member::read_plan(self.store, request, ReplicaKind::Member, Some(own_record)))
    }

    /// Returns the first state in `plan` that deserializes and passes the application's checks, if any. Skips
    /// states that are no longer stored, and states in which the directory did not exist, unless `plan`
    /// allows them. A failure to load a state is an error if there is a leader. Otherwise the state is
    /// skipped too.
    pub(in crate::settings) async fn first_readable(
        &self,
        plan: &FallbackPlan,
    ) -> Result<Option<CheckedValue>, Error> {
        for candidate in &plan.candidates {
            let content = match self.load(candidate).await {
                Ok(Some(content)) => content,
                Err(error) if self.has_leader => return Err(error),
                // This state is gone, or could not be fetched while there is no leader. The next state may be
                // in the local cache.
                Ok(None) | Err(_) => continue,
            };
            if directory::is_missing(&content) && !candidate.may_be_missing {
                continue;
            }
            if let Ok(checked) = self.reader.read_and_check(content, candidate.index) {
                return Ok(Some(checked));
            }
        }
        Ok(None)
    }

    /// Loads the state `candidate` from its source. Returns `None` if the state is no longer stored there.
    async fn load(&self, candidate: &Candidate) -> Result<Option<Node>, Error> {
        match &candidate.source {
            StateSource::History => match self.store.node_at(self.dir, candidate.index).await {
                Ok(node) => {
                    let content = node.unwrap_or_else(|| directory::empty(self.dir));
                    let is_partial = lacks_a_key(&content, candidate.index, &self.current_content().0);
                    Ok((!is_partial).then_some(content))
                }
                Err(Error::HistoryGone { .. }) => Ok(None),
                Err(error) => Err(error),
            },
            StateSource::Cache(position) => {
                let Some((progress, content)) = self.cached.get(*position) else { return Ok(None) };
                let is_deleted = is_recreated(content, progress.active, &self.current_content().0);
                Ok((!is_deleted).then(|| content.clone()))
            }
            StateSource::Saved(saved) => {
                #[cfg(feature = "connect")]
                if let Some(mirror) = self.store.engine().mirror() {
                    return on_mirror::load_saved(mirror, self.dir, saved).await;
                }
                Ok(record::load_saved(self.store, self.dir, saved))
            }
        }
    }
}

/// Whether `earlier`, the rebuilt state at `index`, lacks a key of `current` that existed by then. This
/// happens to keys with a TTL if the watch history has moved on since the plan was made, or if a member up to
/// version 0.6 made the plan.
fn lacks_a_key(earlier: &Node, index: Index, current: &Node) -> bool {
    let mut with_ttl = files(current).filter(|file| !is_permanent(file));
    with_ttl.any(|file| file.created() <= index && file_at(earlier, file.key()).is_none())
}

/// Whether the directory `earlier`, which was read at `index`, was deleted, and `current` has taken its name.
fn is_recreated(earlier: &Node, index: Index, current: &Node) -> bool {
    // The indexes in `earlier` say nothing if it was rebuilt from a member's record.
    let exists = |node: &Node| node.is_dir() && !directory::is_missing(node);
    exists(earlier) && exists(current) && index < current.created()
}
