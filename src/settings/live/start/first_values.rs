//! Starts settings that have first values: collects the inputs of a [`FirstValuesPlan`], and carries it out.

use super::search::StartSearch;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::error::Error;
use crate::settings::convert::content::{self, Content};
use crate::settings::edit::first_values::plan::{FirstValuesPlan, FirstValuesPlanner};
use crate::settings::edit::first_values::record::{FieldRecord, RECORD_NAME, RecordedField};
use crate::settings::edit::first_values::{FirstValues, WHOLE, is_within, without_a_server};
use crate::settings::edit::write::{Changes, Depends};
use crate::settings::live::directory;
use crate::settings::live::shared::StartingValue;
use crate::settings::{Origin, Problem};
use crate::store::{Store, View};

/// How often the write is repeated after a conflict or an unknown outcome. A replica that loses the race against
/// another one finds nothing left to write at its next attempt, so a few are enough.
const RETRIES_MAX: usize = 20;

impl StartSearch<'_> {
    /// Like [`StartSearch::run`], but first writes those of the `first` values that are due.
    pub(super) async fn run_with_first_values(
        &self,
        own_record: &str,
        first: &FirstValues,
    ) -> Result<StartingValue, Error> {
        let mut retries = 0;
        loop {
            let view = self.store.view();
            let stored = directory::find(view.root(), self.dir);
            let found = match self.run(own_record).await {
                Err(error) if !matches!(error, Error::Unreadable { .. }) => return Err(error),
                found => found,
            };
            let goes_back = found.as_ref().is_ok_and(|start| start.problem.is_some());

            // Waiting for a leader is worthwhile only for a member that has no settings to run with. A mirror has a
            // cache so that it can start during an outage.
            let is_mirror = self.store.engine().is_mirror();
            let has_settings = found.is_ok() && !directory::is_missing(&stored);
            let may_write = self.has_leader || !(is_mirror || has_settings);
            let written = match self.plan_first_values(first, &view, goes_back).await {
                Ok(Some(plan)) => self.write_first_values(plan, &view, may_write).await,
                Ok(None) => Ok(false),
                Err(error) => Err(error),
            };

            // The write has a condition, so it is safe to repeat even if its outcome is unknown.
            let is_overtaken = || Content::of(&self.current_content().0) != Content::of(&stored);
            let cause = match written {
                Ok(true) => return self.run(own_record).await,
                Ok(false) if found.is_ok() => return found,
                Ok(false) | Err(Error::Unreadable { .. }) if retries < RETRIES_MAX && is_overtaken() => None,
                Ok(false) => return found.map_err(|error| self.with_way_out(error, &stored)),
                Err(error) if retries < RETRIES_MAX && (is_conflict(&error) || error.may_have_applied()) => {
                    self.store.latest().await.err()
                }
                Err(error) => Some(error),
            };
            let Some(cause) = cause else {
                retries += 1;
                continue;
            };

            // Fields that this process cannot write stay new, and get their first values at a later start.
            let only_reads =
                matches!(cause.root_cause(), Error::Unauthorized { .. } | Error::ReadOnly { .. });
            if only_reads || (is_outage(&cause) && (!may_write || has_settings || found.is_err())) {
                return found
                    .map_err(|error| without_first_values(error, &cause, self.reader.missing_key(&stored)));
            }
            return Err(cause);
        }
    }

    /// Returns the plan that a start would carry out in `view`.
    pub(super) async fn predict_first_values(
        &self,
        first: &FirstValues,
        view: &View,
    ) -> Result<Option<FirstValuesPlan>, Error> {
        // A dry run is no replica, so no member's record is its own.
        let goes_back = match self.run("").await {
            Ok(start) => start.problem.is_some(),
            Err(Error::Unreadable { .. }) => false,
            Err(error) => return Err(error),
        };
        let plan = self.plan_first_values(first, view, goes_back).await?;
        if let Some(plan) = &plan {
            Changes::new(self.store, self.dir, view.root(), &plan.content)?;
        }
        Ok(plan)
    }

    /// Returns `None` if the directory has to stay as it is. `goes_back` says that the current content is a bad edit,
    /// and that this replica could start with the last good values. Those take precedence over first values, except
    /// for a field that the record shows to be new.
    async fn plan_first_values(
        &self,
        first: &FirstValues,
        view: &View,
        goes_back: bool,
    ) -> Result<Option<FirstValuesPlan>, Error> {
        let stored = directory::find(view.root(), self.dir);
        let record = match FieldRecord::read(&stored) {
            Some(record) => record,
            None if goes_back || !stored.is_dir() => return Ok(None),
            None if self.store.engine().is_mirror() && !self.has_leader => return Err(Error::NoLeader),
            None if !directory::is_missing(&stored) => self.reconstruct_record(first, &stored, view).await?,
            // The record was deleted with its directory. If that was an accident, it must not reset all values.
            None if has_existed(self.store, self.dir).await? => return Ok(None),
            None => FieldRecord::default(),
        };

        let plan = FirstValuesPlanner { first, reader: self.reader, stored: &stored, record: &record }.plan();
        Ok((!goes_back || plan.adds_new_field).then_some(plan))
    }

    /// Makes up for the missing record of a directory that an operator or version 0.4 has filled. If a replica has
    /// run with it, the absence of a key is an active setting, so no field counts as new.
    async fn reconstruct_record(
        &self,
        first: &FirstValues,
        stored: &Node,
        view: &View,
    ) -> Result<FieldRecord, Error> {
        let was_used = self.was_used(view.index()).await?;
        let mut record = FieldRecord { is_reconstructed: true, ..FieldRecord::default() };
        for path in first.fields() {
            let was_deleted = stored.descendant(path).is_none()
                && has_existed(self.store, &content::below(self.dir, path)?).await?;
            if was_used || was_deleted {
                let field = RecordedField { was_set: was_deleted, is_current: true, generation: 0 };
                record.fields.insert(path.clone(), field);
            }
        }
        if !record.fields.is_empty() {
            record.fields.entry(WHOLE.to_owned()).or_default();
        }
        if was_used {
            record.types.insert(self.reader.type_name.to_owned());
        }
        Ok(record)
    }

    /// Writes the values and the record in one transaction, which fails if anyone else has changed the directory
    /// since `view`. Writes no value unless the result is valid. Returns whether it has written a value.
    async fn write_first_values(
        &self,
        plan: FirstValuesPlan,
        view: &View,
        may_write: bool,
    ) -> Result<bool, Error> {
        if let Some(Refusal { key, reason }) = plan.rename {
            return Err(Error::Unreadable { key, reason });
        }
        let completed = plan.content.to_node(self.dir);
        match self.reader.read_and_check(completed.clone(), view.index()).err() {
            Some(_) if plan.added.is_empty() => return Ok(false),
            Some(problem) => {
                if may_write && self.reader.missing_key(&completed).is_some() {
                    // The missing key is the error to report, even if this write fails too.
                    let _ = self.keep_fields_new(&plan, view).await;
                }
                return Err(self.blame_layer(problem, &completed, &plan.added));
            }
            None => {}
        }

        // A single value has no room for a record. A record in an unknown format may be that of a later version.
        let stored = directory::find(view.root(), self.dir);
        let old_record = stored.child(RECORD_NAME);
        let writes_record = match FieldRecord::read(&stored) {
            Some(record) => record != plan.record,
            None => old_record.is_none() && plan.content.children().is_some(),
        };
        if plan.added.is_empty() && !writes_record {
            return Ok(false);
        }
        if !may_write {
            return Err(Error::NoLeader);
        }

        let changes = Changes::new(self.store, self.dir, view.root(), &plan.content)?;
        let mut transaction = if changes.is_empty() {
            // Other writers in a busy directory must not hold up a start that only updates the record.
            self.store.txn().check(self.dir).exists()
        } else {
            changes.add_to(self.store.txn(), self.dir, view, Depends::OnAllKeys)
        };
        if writes_record {
            let key = content::below(self.dir, RECORD_NAME)?;
            let modified = old_record.map(Node::modified).unwrap_or_default();
            transaction = transaction.check(&key).at(modified).set(&key, plan.record.encode());
        }
        match transaction.submit().await {
            Ok(_) if changes.is_empty() => Ok(false),
            Ok(_) => {
                #[cfg(feature = "tracing")]
                crate::settings::live::trace::first_values(self.dir, &plan.added);
                Ok(true)
            }
            // The settings are complete, so a full store must not keep them from starting.
            Err(error) if plan.added.is_empty() && !matches!(error, Error::CompareFailed { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Records that the first values of an unused directory are still due, before the start asks for a missing key.
    /// Once that key is set, a process that writes nothing may start first, which would make the directory look used.
    async fn keep_fields_new(&self, plan: &FirstValuesPlan, view: &View) -> Result<(), Error> {
        let has_record = directory::find(view.root(), self.dir).child(RECORD_NAME).is_some();
        if has_record || plan.record_before.is_inherited() || plan.content.children().is_none() {
            return Ok(());
        }

        let key = content::below(self.dir, RECORD_NAME)?;
        let transaction = self.store.txn().check(&key).at(Index::default());
        transaction.set(&key, plan.record_before.encode()).submit().await?;
        Ok(())
    }

    fn way_out(&self) -> String {
        format!("{}, or supply the value in a variable with `environment`", without_a_server(self.dir))
    }

    /// Extends the `error` of a start if the directory `stored` is at fault. Any other layer is named already.
    fn with_way_out(&self, error: Error, stored: &Node) -> Error {
        let Error::Unreadable { key, mut reason } = error else { return error };
        if let Origin::Default | Origin::Store(_) =
            self.reader.origin(stored, &self.reader.with_file(stored), &key)
        {
            reason += &format!("; {}", self.way_out());
        }
        Error::Unreadable { key, reason }
    }

    /// Says where to correct the `problem` of the directory `completed`, which has first values at the paths `added`.
    fn blame_layer(&self, Problem { key, reason, .. }: Problem, completed: &Node, added: &[String]) -> Error {
        let path = format!("/{}", key::below(&key, self.dir).unwrap_or_default());
        let advice = match self.reader.origin(completed, &self.reader.with_file(completed), &key) {
            // A check judges the whole value, so it does not tell which key is wrong.
            _ if key == *self.dir && completed.is_dir() => {
                "correct `first_values`, or a value that replaces them in the store, the file or a variable"
                    .to_owned()
            }
            Origin::Default => format!("set {key} in the store; {}", self.way_out()),
            Origin::Store(_) if added.iter().any(|added| is_within(&path, added)) => {
                format!("correct {key} in `first_values`")
            }
            Origin::Store(_) => format!("correct {key} in the store; {}", self.way_out()),
            origin => format!("correct the {origin}"),
        };
        Error::Unreadable { key, reason: format!("{reason}; no first value was written; {advice}") }
    }
}

fn is_conflict(error: &Error) -> bool {
    matches!(error, Error::CompareFailed { .. } | Error::NotUpgraded { .. })
}

fn is_outage(error: &Error) -> bool {
    matches!(error.root_cause(), Error::NoLeader | Error::TimedOut | Error::NotConnected { .. })
}

/// Explains in the `error` of a start that its first values could not be written because of `cause`. `missing` is
/// a required key that the directory lacks.
fn without_first_values(error: Error, cause: &Error, missing: Option<Key>) -> Error {
    let Error::Unreadable { key, reason } = error else { return error };
    let not_written = format!("this process cannot write first values: {:#}", cause.root_cause());
    if missing.as_ref() != Some(&key) {
        return Error::Unreadable { key, reason: format!("{reason}; {not_written}") };
    }

    // Replace the usual advice about a bad edit, because it would distract from the cause.
    let remedy = if is_outage(cause) { "start again when the cluster is back" } else { "set the key" };
    let reason = format!(
        "the key is missing, and {not_written}; {remedy}, or, if the field is new, give it `#[serde(default)]` so \
         that it needs no key"
    );
    Error::Unreadable { key, reason }
}

/// Whether `key` existed before any of the edits that the store remembers.
async fn has_existed(store: &Store, key: &Key) -> Result<bool, Error> {
    // The edits include the deletion of a directory above `key`, even if that directory did not contain it.
    for edit in store.edits(key).await?.into_iter().rev() {
        match store.node_at(key, edit.previous).await {
            Ok(Some(_)) => return Ok(true),
            Ok(None) => {}
            Err(Error::HistoryGone { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
