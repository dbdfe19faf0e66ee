//! Implements [`SettingsBuilder::first_values`](crate::settings::SettingsBuilder::first_values).
//!
//! **Until a directory's [`FieldRecord`] lists a field, the first value of that field is a layer below the
//! store.** A key can be missing because its field is new, or because somebody has deleted the key. Only the
//! field record can tell the two cases apart:
//!
//! - A field that is not in the record gets its first value.
//! - A field that has had a value never gets its first value again.
//! - If replicas have run without a key for a field, the field gets no key until a version of the type
//!   requires it.
//!
//! Start reading at [`SettingsReader::with_first_values`], which adds to each state of the directory the
//! values that [`plan`] finds due. The plan also stops a version whose new field may be a renamed field. A
//! start writes the values and the field record if it can, so that operators see them.

pub(crate) mod field_record;
mod plan;

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SettingsReader;
use super::value::ValueInfo;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::error::Error;
use crate::settings::layers::settings_type::{AnyValue, SAME_TYPE};
use crate::settings::layers::stack::is_within;
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::shape::ShapeKind;
use crate::typed::convert::source::Layer;
use crate::typed::convert::{de, ser};
use crate::typed::directory;
use crate::typed::write::{ROUND_TRIP_ERROR, refuse_at};
use field_record::{FIELD_RECORD_NAME, FieldRecord};
use plan::{FirstValuesPlan, FirstValuesPlanner, without};

/// The path of the whole value. It counts as a field, because settings can also be one map, list or number.
pub(crate) const WHOLE_VALUE_PATH: &str = "";

/// The first values of a settings directory, in the form of keys.
pub(crate) struct FirstValues {
    content: Content,
    /// The paths of the fields, such as `/pool/max`. They do not depend on the stored values, so a version
    /// that restarts never finds a new field.
    fields: BTreeSet<String>,
    serialize: fn(&AnyValue) -> Option<Content>,
    record_policy: Mutex<MissingRecordPolicy>,
}

impl FirstValues {
    /// Converts `value` to keys below `dir`. Fails if the value cannot be represented as keys, or if the keys
    /// would be read back as another value.
    pub(crate) fn new<T: Serialize + DeserializeOwned + 'static>(
        dir: &Key,
        value: &T,
    ) -> Result<Self, Error> {
        let serialize =
            |value: &T| ser::content_with_marked_secrets(value).map_err(|error| error.refusal(dir));
        let mut content = serialize(value)?;

        // The keys need not be readable on their own, because a field that is not serialized may come from
        // the environment. They are checked together with the other layers before they are written.
        if let Ok(read_back) = de::read::<T>(&content.to_node(dir)) {
            refuse_at(dir, content.difference(&serialize(&read_back)?), ROUND_TRIP_ERROR)?;
        }
        remove_empty_secrets(&mut content);

        // Treat a field that `skip_serializing_if` has left out as `None`.
        let mut fields = ser::field_paths(value).map_err(|error| error.refusal(dir))?;
        for path in &fields {
            if !content.contains(path) {
                content.put(path, Content::Missing(0));
            }
        }
        fields.insert(WHOLE_VALUE_PATH.to_owned());
        let serialize = |value: &AnyValue| ser::content(value.downcast_ref::<T>().expect(SAME_TYPE)).ok();
        Ok(Self { content, fields, serialize, record_policy: Mutex::default() })
    }

    pub(crate) fn fields(&self) -> &BTreeSet<String> {
        &self.fields
    }

    pub(crate) fn record_policy(&self) -> MissingRecordPolicy {
        self.record_policy.lock().clone()
    }

    pub(crate) fn set_record_policy(&self, record_policy: MissingRecordPolicy) {
        *self.record_policy.lock() = record_policy;
    }

    /// Updates the [`MissingRecordPolicy`] from a current state of the directory. Call this before reading
    /// the state.
    pub(crate) fn observe(&self, stored: &Node) {
        let mut record_policy = self.record_policy.lock();
        if let Some(mut record) = FieldRecord::read(stored) {
            // A field that never had a key has lost nothing, so it stays without a key.
            record.fields.retain(|_, field| !field.was_set);
            record.is_reconstructed = true;
            *record_policy = MissingRecordPolicy { record, ..MissingRecordPolicy::lost() };
        } else if record_policy.created.is_some_and(|created| created != stored.created()) {
            // Somebody may still be filling the new directory.
            *record_policy = MissingRecordPolicy { may_store: false, ..MissingRecordPolicy::lost() };
        }
        if !directory::is_missing(stored) {
            record_policy.created = Some(stored.created());
        }
    }

    /// Whether `record` lists all fields, and none of them can get a value any more, which is the usual case.
    fn is_settled_by(&self, record: &FieldRecord) -> bool {
        let is_settled =
            |path: &String| record.was_set(path) || !record.is_new(path) && !self.content.contains(path);
        self.fields.iter().all(is_settled)
    }
}

/// How a replica treats the states of its directory that have no field record, based on what it has seen of
/// the directory so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct MissingRecordPolicy {
    /// Stands in for the missing record.
    pub(crate) record: FieldRecord,
    /// Whether the record was deleted or corrupted, alone or with its directory. An accidental deletion must
    /// not reset the settings, so first values then replace only the type's defaults.
    pub(crate) is_lost: bool,
    /// Whether running settings may store `record` and the first values. Otherwise the next start stores
    /// them.
    pub(crate) may_store: bool,
    /// The index at which the directory was created, once it has been seen.
    pub(crate) created: Option<Index>,
}

impl MissingRecordPolicy {
    pub(crate) fn lost() -> Self {
        Self { record: FieldRecord::unknown(), is_lost: true, may_store: true, created: None }
    }
}

impl SettingsReader {
    /// Returns `stored` with the first values that are due. Fails if a field may have been renamed.
    pub(crate) fn with_first_values(&self, stored: &Node) -> Result<Node, KeyRefusal> {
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

    /// Plans the first values for the directory `stored`. Returns `None` if the directory has to stay as it
    /// is.
    pub(crate) fn plan_first_values(&self, stored: &Node) -> Option<FirstValuesPlan> {
        let first = self.first_values.as_ref()?;
        if !stored.is_dir() || FieldRecord::is_in_later_format(stored) {
            return None;
        }
        let record =
            FieldRecord::read(stored).or_else(|| self.assumed_record(first.record_policy(), stored))?;
        Some(FirstValuesPlanner { first, reader: self, stored, record: &record }.plan())
    }

    /// Returns what an update has to store. `edited` is the content of `plan` after the update, so it
    /// includes the first values that are to stay in memory. These values are removed again, unless the
    /// update has changed them.
    pub(crate) fn without_unedited_first_values(
        &self,
        plan: &FirstValuesPlan,
        edited: Content,
        stored: &Node,
    ) -> Content {
        let Some(first) = self.first_values.as_ref().filter(|_| !plan.in_memory.is_empty()) else {
            return edited;
        };
        let dir = stored.key();
        let is_unedited = |path: &&String| has_same_text(edited.at(path), plan.content.at(path));
        let is_in_memory = |path: &&String| plan.in_memory.iter().any(|outer| is_within(path, outer));

        let fields = Vec::from_iter(first.fields.iter().filter(is_in_memory).filter(is_unedited).cloned());
        let smallest = without(&edited, &fields, stored);
        let mut with_record = smallest.clone();
        with_record.put(FIELD_RECORD_NAME, Content::untyped(plan.record.encode()));
        if let Ok(completed) = self.with_first_values(&with_record.to_node(dir))
            && self.reads_the_same(first, &completed, &edited.to_node(dir))
        {
            return smallest;
        }

        // Once a part of a struct is stored, its optional fields would lose their first values. So store the
        // whole struct.
        without(&edited, &Vec::from_iter(plan.in_memory.iter().filter(is_unedited).cloned()), stored)
    }

    /// Returns the stored keys of the `active` value that have their first value, and hide another value in a
    /// file or a variable.
    pub(crate) fn hiding_first_values(&self, active: &ValueInfo) -> Vec<Key> {
        let Some(first) = self.first_values.as_ref().filter(|_| self.has_files_or_default_variables) else {
            return Vec::new();
        };
        // The merged layers have the stored names instead of aliases, but have lost their other variants.
        let given = self.stack();
        let mut local = Vec::from_iter(active.merged.stack().iter().chain(given.iter()));
        local.retain(|values| values.layer().is_file() || values.layer() == Layer::EnvironmentDefault);
        let stored = &active.node;
        let content = Content::of(stored);

        let mut keys = Vec::new();
        let mut open = vec![(String::new(), &first.content)];
        while let Some((path, first_value)) = open.pop() {
            let Some(hidden) = local.iter().rev().find_map(|values| values.at(&path)) else { continue };
            // Without a common name, the two directories may be different variants of an enum.
            if let Content::Directory(children) = first_value
                && children
                    .keys()
                    .any(|name| local.iter().any(|values| values.at(&format!("{path}/{name}")).is_some()))
            {
                open.extend(children.iter().rev().map(|(name, child)| (format!("{path}/{name}"), child)));
                continue;
            }
            if !has_same_text(content.at(&path), Some(first_value))
                || has_same_text(Some(hidden), Some(first_value))
            {
                continue;
            }

            // Different texts can mean the same value, as `60s` and `1m` do.
            let deleted = without(&content, std::slice::from_ref(&path), stored).to_node(stored.key());
            let is_replaced = first_value.as_directory().and(hidden.as_directory()).is_none()
                || matches!(
                    self.settings_type.shape_for_report(&Vec::from_iter(key::parts(&path))).kind,
                    ShapeKind::Enum(_)
                );
            if is_replaced && !self.reads_the_same(first, stored, &deleted) {
                keys.extend(content::below(stored.key(), &path));
            }
        }
        keys
    }

    /// Whether the two directories give the same valid value.
    fn reads_the_same(&self, first: &FirstValues, left: &Node, right: &Node) -> bool {
        let value = |node| (first.serialize)(&self.merge(node).read().ok()?.value);
        value(left).zip(value(right)).is_some_and(|(left, right)| left.difference(&right).is_none())
    }

    fn assumed_record(&self, record_policy: MissingRecordPolicy, stored: &Node) -> Option<FieldRecord> {
        let stays = if directory::is_missing(stored) {
            record_policy.is_lost || record_policy.created.is_some()
        } else {
            record_policy.is_lost && self.merge(stored).read().is_err()
        };
        if stays { None } else { Some(record_policy.record) }
    }
}

/// Removes the fields that are empty secrets, as `Secret::default()` is. Such a value only fills a field of
/// the struct. If it were stored, a service whose password was never set would run with an empty password.
pub(crate) fn remove_empty_secrets(content: &mut Content) {
    match content {
        Content::Value(leaf) if leaf.is_secret && leaf.bytes.is_empty() => *content = Content::Missing(0),
        Content::Directory(children) => children.values_mut().for_each(remove_empty_secrets),
        Content::List(items) => {
            // An item that is a secret itself stays, because a list cannot have a gap.
            for item in items {
                if !matches!(item, Content::Value(_)) {
                    remove_empty_secrets(item);
                }
            }
        }
        _ => {}
    }
}

/// Whether both values exist, and would be stored as the same keys.
fn has_same_text(left: Option<&Content>, right: Option<&Content>) -> bool {
    match left.zip(right) {
        Some((Content::Value(left), Content::Value(right))) => left.bytes == right.bytes,
        Some((left, right)) => left.children().zip(right.children()).is_some_and(|(left, right)| {
            left.len() == right.len()
                && left.iter().all(|(name, child)| has_same_text(Some(child), right.get(name).copied()))
        }),
        None => false,
    }
}
