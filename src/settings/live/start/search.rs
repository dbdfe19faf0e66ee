//! [`StartSearch`]: finds the values that settings start with, and stores the first values that are due.
//!
//! If the current state of the directory is invalid, the search tries the earlier states of a fallback
//! [plan](super::plan).

use std::time::Duration;

use super::on_member;
#[cfg(feature = "connect")]
use super::on_mirror;
use super::plan::ReplicaKind;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackRequest, SettingsProgress, StateSource,
};
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::engine::{Clock, KeyRefusal};
use crate::error::Error;
use crate::settings::layers::merge::Origin;
use crate::settings::layers::stack::is_within;
use crate::settings::live::shared::StartingValue;
use crate::settings::reader::SettingsReader;
use crate::settings::reader::first_values::field_record::{FIELD_RECORD_NAME, FieldRecord, RecordedField};
use crate::settings::reader::first_values::{FirstValues, MissingRecordPolicy, WHOLE_VALUE_PATH};
use crate::settings::reader::value::CheckedValue;
use crate::settings::reports::fleet::history::{file_at, files};
use crate::settings::reports::record;
use crate::state::tree::is_permanent;
use crate::store::{Store, View};
use crate::typed::convert::content;
use crate::typed::directory;

/// Maximum time to wait for the running replicas to report on a state that this replica cannot read. Their
/// reports decide whether this replica may fall back.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The first delay between two polls for the reports. It doubles each time, so that many starting mirrors do
/// not flood their member.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// Maximum number of retries of a failed search during which the directory or its records have changed.
const SEARCH_RETRIES_MAX: usize = 10;

/// Maximum number of attempts to write the first values. A replica that loses the race against another
/// replica finds nothing left to write at its next attempt, so a few attempts are enough.
const WRITE_ATTEMPTS_MAX: usize = 20;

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
            let problem = match self.reader.read_stored(content.clone(), index) {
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

    /// Whether any replica, running or stopped, has used this directory without first values since it was
    /// `created`. `index` is the store's index.
    async fn was_used(&self, index: Index, created: Index) -> Result<bool, Error> {
        let request = FallbackRequest::usage_query(self.dir, index);
        let shows_use = |plan: FallbackPlan| plan.floor >= Some(created) || plan.awaits_reports;

        #[cfg(feature = "connect")]
        if let Some(mirror) = self.store.engine().mirror() {
            return match mirror.fallback_plan(request).await {
                Ok(plan) if plan.floor.is_some() => Ok(shows_use(plan)),
                Ok(plan) => {
                    Ok(plan.awaits_reports || self.cached.iter().any(|(cached, _)| cached.active >= created))
                }
                Err(error) => Err(error),
            };
        }
        Ok(shows_use(on_member::read_plan(self.store, &request, ReplicaKind::Member, None)))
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
            if let Ok(checked) = self.reader.read_stored(content, candidate.index) {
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

    /// Like [`StartSearch::run`], but first writes the `first` values that are due. The settings start
    /// whether this write succeeds or not.
    pub(in crate::settings) async fn run_with_first_values(
        &self,
        own_record: &str,
        first: &FirstValues,
    ) -> Result<StartingValue, Error> {
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let view = self.store.view();
            self.choose_record_policy(own_record, first, &view).await?;
            let Err(error) = self.write_first_values(&view).await else { break };
            if !matches!(error, Error::CompareFailed { .. }) || self.store.latest().await.is_err() {
                break;
            }
        }

        // Only a stored field record withholds first values. A process that cannot write the record would
        // otherwise mistake its own earlier runs for runs of version 0.4.
        let record_policy = first.record_policy();
        if record_policy.record.is_inherited() {
            first.set_record_policy(MissingRecordPolicy {
                record: FieldRecord::unknown(),
                may_store: false,
                ..record_policy
            });
        }
        first.observe(&self.current_content().0);
        self.run(own_record).await.map_err(|error| self.with_advice(error, first))
    }

    /// Tells `first` what to assume if the directory in `view` has no field record.
    pub(super) async fn choose_record_policy(
        &self,
        own_record: &str,
        first: &FirstValues,
        view: &View,
    ) -> Result<(), Error> {
        let stored = directory::find(view.root(), self.dir);
        first.set_record_policy(MissingRecordPolicy::lost());
        if FieldRecord::read(&stored).is_none() && stored.is_dir() {
            if self.store.engine().is_mirror() && !self.has_leader {
                first.set_record_policy(MissingRecordPolicy {
                    record: FieldRecord::unknown(),
                    ..MissingRecordPolicy::default()
                });
                self.cached.iter().for_each(|(_, content)| first.observe(content));
            } else if !self.has_lost_record(own_record, &stored).await? {
                let record = self.reconstruct_record(first, &stored, view).await?;
                first.set_record_policy(MissingRecordPolicy {
                    record,
                    may_store: true,
                    ..MissingRecordPolicy::default()
                });
            }
        }
        first.observe(&stored);
        Ok(())
    }

    /// Whether the directory `stored`, which has no readable field record, may have had a record before. A
    /// deleted directory of the same name counts too.
    async fn has_lost_record(&self, own_record: &str, stored: &Node) -> Result<bool, Error> {
        if !directory::is_missing(stored) {
            return Ok(stored.child(FIELD_RECORD_NAME).is_some()
                || has_existed(self.store, self.dir, stored.created()).await?
                || has_existed(
                    self.store,
                    &content::below(self.dir, FIELD_RECORD_NAME)?,
                    self.store.index(),
                )
                .await?);
        }
        if has_existed(self.store, self.dir, self.store.index()).await? {
            return Ok(true);
        }

        // The last good values can outlast the edit log's entries.
        match self.run(own_record).await {
            Ok(start) => Ok(start.problem.is_some()),
            Err(Error::Unreadable { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reconstructs the missing field record of a directory that is new, or that an operator or version 0.4
    /// has filled. If a replica has run with the directory, the absence of a key is an active setting, so no
    /// field counts as new.
    async fn reconstruct_record(
        &self,
        first: &FirstValues,
        stored: &Node,
        view: &View,
    ) -> Result<FieldRecord, Error> {
        if directory::is_missing(stored) {
            return Ok(FieldRecord::default());
        }

        let was_used = self.was_used(view.index(), stored.created()).await?;
        let mut record = FieldRecord::unknown();
        for path in first.fields() {
            let was_deleted = stored.descendant(path).is_none()
                && has_existed(self.store, &content::below(self.dir, path)?, view.index()).await?;
            if was_used || was_deleted {
                record.fields.insert(path.clone(), RecordedField { was_set: was_deleted, is_current: true });
            }
        }
        if !record.fields.is_empty() {
            record.fields.entry(WHOLE_VALUE_PATH.to_owned()).or_default();
        }
        if was_used {
            record.types.insert(self.reader.recorded_type_name());
        }
        Ok(record)
    }

    /// Writes the values and the field record in one transaction. Writes no value unless the result is valid.
    async fn write_first_values(&self, view: &View) -> Result<(), Error> {
        let stored = directory::find(view.root(), self.dir);
        let Some(plan) = self.reader.plan_first_values(&stored) else { return Ok(()) };
        if !self.has_leader || plan.rename.is_some() {
            return Ok(());
        }

        let completed = plan.content.to_node(self.dir);
        if self.reader.read_and_check(completed.clone(), view.index()).is_ok() {
            if let Some(transaction) = plan.transaction(self.store, self.dir, view)? {
                transaction.submit().await?;
                #[cfg(feature = "tracing")]
                if let written @ [_, ..] = &plan.written()[..] {
                    crate::settings::live::events::first_values(self.dir, written);
                }
            }
            return Ok(());
        }

        // The start is about to fail because of a missing key. Once the key is set, a process that writes
        // nothing may start first, which would make the directory look used. So record now that its first
        // values are still due.
        let lacks_key = !plan.added.is_empty() && self.reader.merge(&completed).missing_key().is_some();
        let needs_record = stored.child(FIELD_RECORD_NAME).is_none() && plan.content.children().is_some();
        if lacks_key && needs_record && !plan.record_before.is_inherited() {
            let key = content::below(self.dir, FIELD_RECORD_NAME)?;
            let transaction = self.store.txn().check(&key).at(Index::default());
            transaction.set(&key, plan.record_before.encode()).submit().await?;
        }
        Ok(())
    }

    /// Appends advice on how to correct the `error` of a start.
    fn with_advice(&self, error: Error, first: &FirstValues) -> Error {
        let Error::Unreadable { key, reason } = error else { return error };
        let (stored, index) = self.current_content();
        let dir = self.dir;
        let without_a_server = format!(
            "if no server runs, set keys of a single store with `spinney import {dir} FILE --data-dir DIR`, or supply \
             the value in a variable with `environment`"
        );

        let plan = self.reader.plan_first_values(&stored);
        let Some(plan) = plan.filter(|plan| !plan.added.is_empty() || plan.rename.is_some()) else {
            let advice = match self.reader.merge(&stored).origin(&key) {
                Origin::Default
                    if first.record_policy().is_lost
                        && FieldRecord::read(&stored).is_none()
                        && stored.is_dir() =>
                {
                    format!(
                        "; the directory or its `{FIELD_RECORD_NAME}` was deleted, so to start afresh with the first values, run \
                     `spinney set {dir}/{FIELD_RECORD_NAME} ''`; {without_a_server}"
                    )
                }
                Origin::Default | Origin::Store(_) => format!("; {without_a_server}"),
                // Any other layer is named already.
                _ => String::new(),
            };
            return Error::Unreadable { key, reason: reason + &advice };
        };
        if let Some(KeyRefusal { key, reason }) = plan.rename {
            return Error::Unreadable { key, reason };
        }

        let completed = plan.content.to_node(dir);
        let Err(problem) = self.reader.read_and_check(completed.clone(), index) else {
            return Error::Unreadable { key, reason };
        };
        let key = problem.key;
        let path = format!("/{}", key::below(&key, dir).unwrap_or_default());
        let advice = match self.reader.merge(&completed).origin(&key) {
            // A check validates the whole value, so it does not tell which key is wrong.
            _ if key == *dir && completed.is_dir() => {
                "correct `first_values`, or a value that replaces them in the store, the file or a variable"
                    .to_owned()
            }
            Origin::Default => format!("set {key} in the store; {without_a_server}"),
            Origin::Store(_) if plan.added.iter().any(|added| is_within(&path, added)) => {
                format!("correct {key} in `first_values`")
            }
            Origin::Store(_) => format!("correct {key} in the store; {without_a_server}"),
            origin => format!("correct the {origin}"),
        };
        Error::Unreadable { key, reason: format!("{}; no first value was written; {advice}", problem.reason) }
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

/// Whether `key` existed before any of the edits up to the index `until` that the store remembers.
async fn has_existed(store: &Store, key: &Key, until: Index) -> Result<bool, Error> {
    // The edits include the deletion of a directory above `key`, even if that directory did not contain it.
    let edits = store.edits(key).await?;
    for edit in edits.into_iter().rev().filter(|edit| edit.previous < until) {
        match store.node_at(key, edit.previous).await {
            Ok(Some(_)) => return Ok(true),
            Ok(None) => {}
            Err(Error::HistoryGone { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
