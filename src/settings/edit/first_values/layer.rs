//! Adds the first values that are due to a state of the directory. This module does no I/O.

use super::FirstValues;
use super::plan::{FirstValuesPlan, FirstValuesPlanner};
use super::record::FieldRecord;
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::live::directory;
use crate::settings::live::reader::SettingsReader;

/// What a replica knows about the past of its directory. It decides about the states that have no record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    /// Stands in for the missing record.
    pub(crate) record: FieldRecord,
    /// Whether the record was deleted or damaged, alone or with its directory. That may have been an accident, which
    /// must not reset the settings. So first values then only take the place of the type's defaults.
    pub(crate) is_lost: bool,
    /// Whether running settings may store `record` and the first values. If not, that is left to the next start.
    pub(crate) may_store: bool,
    /// The index at which the directory was created, once it has been seen.
    pub(crate) created: Option<Index>,
}

impl Past {
    pub(crate) fn lost() -> Self {
        Self { record: FieldRecord::unknown(), is_lost: true, may_store: true, created: None }
    }
}

impl FirstValues {
    pub(crate) fn past(&self) -> Past {
        self.past.lock().clone()
    }

    pub(crate) fn set_past(&self, past: Past) {
        *self.past.lock() = past;
    }

    /// Learns from a current state of the directory. Call this before reading that state.
    pub(crate) fn observe(&self, stored: &Node) {
        let mut past = self.past.lock();
        if let Some(mut record) = FieldRecord::read(stored) {
            // A field that never had a key has lost nothing, so it keeps running without one.
            record.fields.retain(|_, field| !field.was_set);
            record.is_reconstructed = true;
            *past = Past { record, ..Past::lost() };
        } else if past.created.is_some_and(|created| created != stored.created()) {
            // Somebody may still be filling the new directory.
            *past = Past { may_store: false, ..Past::lost() };
        }
        if !directory::is_missing(stored) {
            past.created = Some(stored.created());
        }
    }

    /// Whether `record` lists all fields, and none of them can get a value any more. That is the usual case.
    fn is_settled_by(&self, record: &FieldRecord) -> bool {
        let is_settled =
            |path: &String| record.was_set(path) || !record.is_new(path) && !self.content.contains(path);
        self.fields.iter().all(is_settled)
    }
}

impl SettingsReader {
    /// Returns `stored` with the first values that are due. Fails if a field may have been renamed.
    pub(crate) fn with_first_values(&self, stored: &Node) -> Result<Node, Refusal> {
        let Some(first) = &self.first_values else { return Ok(stored.clone()) };
        if FieldRecord::read(stored).is_some_and(|record| first.is_settled_by(&record)) {
            return Ok(stored.clone());
        }
        match self.plan_first_values(stored) {
            Some(FirstValuesPlan { rename: Some(rename), .. }) => Err(rename),
            Some(plan) if !plan.added.is_empty() => Ok(plan.content.to_node(stored.key())),
            _ => Ok(stored.clone()),
        }
    }

    /// Returns `None` if `stored` has to stay as it is.
    pub(crate) fn plan_first_values(&self, stored: &Node) -> Option<FirstValuesPlan> {
        let first = self.first_values.as_ref()?;
        if !stored.is_dir() || FieldRecord::is_in_later_format(stored) {
            return None;
        }
        let record = FieldRecord::read(stored).or_else(|| self.assumed_record(first.past(), stored))?;
        Some(FirstValuesPlanner { first, reader: self, stored, record: &record }.plan())
    }

    fn assumed_record(&self, past: Past, stored: &Node) -> Option<FieldRecord> {
        let stays = if directory::is_missing(stored) {
            past.is_lost || past.created.is_some()
        } else {
            past.is_lost && self.read(stored, &self.with_file(stored)).is_err()
        };
        if stays { None } else { Some(past.record) }
    }
}
