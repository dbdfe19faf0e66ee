//! Starts settings that have first values: finds out the [`Past`] of a directory without a record, and stores the first
//! values that are due. The settings start whether that write succeeds or not.

use super::search::StartSearch;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::error::Error;
use crate::settings::Origin;
use crate::settings::convert::content;
use crate::settings::edit::first_values::layer::Past;
use crate::settings::edit::first_values::record::{FieldRecord, RECORD_NAME, RecordedField};
use crate::settings::edit::first_values::{FirstValues, WHOLE, is_within};
use crate::settings::live::directory;
use crate::settings::live::shared::StartingValue;
use crate::store::{Store, View};

/// Maximum number of attempts to write the first values. A replica that loses the race against another
/// replica finds nothing left to write at its next attempt, so a few attempts are enough.
const RETRIES_MAX: usize = 20;

impl StartSearch<'_> {
    /// Like [`StartSearch::run`], but first writes the `first` values that are due. The settings start
    /// whether this write succeeds or not.
    pub(in crate::settings) async fn run_with_first_values(
        &self,
        own_record: &str,
        first: &FirstValues,
    ) -> Result<StartingValue, Error> {
        for _ in 0..RETRIES_MAX {
            let view = self.store.view();
            self.find_out_past(own_record, first, &view).await?;
            let Err(error) = self.write_first_values(&view).await else { break };
            if !matches!(error, Error::CompareFailed { .. } | Error::NotUpgraded { .. })
                || self.store.latest().await.is_err()
            {
                break;
            }
        }

        // Only a stored field record withholds first values. A process that cannot write the record would
        // otherwise mistake its own earlier runs for runs of version 0.4.
        let past = first.past();
        if past.record.is_inherited() {
            first.set_past(Past { record: FieldRecord::unknown(), may_store: false, ..past });
        }
        first.observe(&self.current_content().0);
        self.run(own_record).await.map_err(|error| self.with_way_out(error, first))
    }

    /// Tells `first` what to assume if the directory in `view` has no field record.
    pub(super) async fn find_out_past(
        &self,
        own_record: &str,
        first: &FirstValues,
        view: &View,
    ) -> Result<(), Error> {
        let stored = directory::find(view.root(), self.dir);
        first.set_past(Past::lost());
        if FieldRecord::read(&stored).is_none() && stored.is_dir() {
            if self.store.engine().is_mirror() && !self.has_leader {
                first.set_past(Past { record: FieldRecord::unknown(), ..Past::default() });
                self.cached.iter().for_each(|(_, content)| first.observe(content));
            } else if !self.has_lost_record(own_record, &stored).await? {
                let record = self.reconstruct_record(first, &stored, view).await?;
                first.set_past(Past { record, may_store: true, ..Past::default() });
            }
        }
        first.observe(&stored);
        Ok(())
    }

    /// Whether the directory `stored`, which has no readable field record, may have had a record before. A
    /// deleted directory of the same name counts too.
    async fn has_lost_record(&self, own_record: &str, stored: &Node) -> Result<bool, Error> {
        if !directory::is_missing(stored) {
            return Ok(stored.child(RECORD_NAME).is_some()
                || has_existed(self.store, self.dir, stored.created()).await?
                || has_existed(self.store, &content::below(self.dir, RECORD_NAME)?, self.store.index())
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
            record.fields.entry(WHOLE.to_owned()).or_default();
        }
        if was_used {
            record.types.insert(self.reader.type_name.to_owned());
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
                    crate::settings::live::trace::first_values(self.dir, written);
                }
            }
            return Ok(());
        }

        // The start is about to fail because of a missing key. Once the key is set, a process that writes
        // nothing may start first, which would make the directory look used. So record now that its first
        // values are still due.
        let lacks_key = !plan.added.is_empty() && self.reader.merge(&completed).missing_key().is_some();
        let needs_record = stored.child(RECORD_NAME).is_none() && plan.content.children().is_some();
        if lacks_key && needs_record && !plan.record_before.is_inherited() {
            let key = content::below(self.dir, RECORD_NAME)?;
            let transaction = self.store.txn().check(&key).at(Index::default());
            transaction.set(&key, plan.record_before.encode()).submit().await?;
        }
        Ok(())
    }

    /// Appends advice on how to correct the `error` of a start.
    fn with_way_out(&self, error: Error, first: &FirstValues) -> Error {
        let Error::Unreadable { key, reason } = error else { return error };
        let (stored, index) = self.current_content();
        let dir = self.dir;
        let without_a_server = format!(
            "if no server runs, set keys of a single store with `spinney import {dir} FILE --data-dir DIR`, or supply \
             the value in a variable with `environment`"
        );

        let plan = self.reader.plan_first_values(&stored);
        let Some(plan) = plan.filter(|plan| !plan.added.is_empty() || plan.rename.is_some()) else {
            let way_out = match self.reader.merge(&stored).origin(&key) {
                Origin::Default
                    if first.past().is_lost && FieldRecord::read(&stored).is_none() && stored.is_dir() =>
                {
                    format!(
                        "; the directory or its `{RECORD_NAME}` was deleted, so to start afresh with the first values, run \
                     `spinney set {dir}/{RECORD_NAME} ''`; {without_a_server}"
                    )
                }
                Origin::Default | Origin::Store(_) => format!("; {without_a_server}"),
                // Any other layer is named already.
                _ => String::new(),
            };
            return Error::Unreadable { key, reason: reason + &way_out };
        };
        if let Some(Refusal { key, reason }) = plan.rename {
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
