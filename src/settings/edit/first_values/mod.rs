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

pub(crate) mod layer;
pub(crate) mod plan;
pub(crate) mod record;
mod renames;
pub(crate) mod write;

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::round_trip::READS_DIFFERENTLY;
use super::write::refuse_at;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::settings::convert::content::Content;
use crate::settings::convert::{de, ser};
use crate::settings::live::value::{AnyValue, ONE_TYPE};
use layer::Past;

/// The path of the whole value. It counts as a field, because settings can also be one map, list or number.
pub(crate) const WHOLE: &str = "";

/// The first values of a settings directory, in the form of keys.
pub(crate) struct FirstValues {
    content: Content,
    /// The paths of the fields, such as `/pool/max`. They do not depend on the stored values, so a version
    /// that restarts never finds a new field.
    fields: BTreeSet<String>,
    serialize: fn(&AnyValue) -> Option<Content>,
    past: Mutex<Past>,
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

        // The keys need not be readable on their own, because a field that is not serialized may come from the
        // environment. They are checked together with the other layers before they are written.
        if let Ok(read_back) = de::read::<T>(&content.to_node(dir)) {
            refuse_at(dir, content.difference(&serialize(&read_back)?), READS_DIFFERENTLY)?;
        }
        remove_empty_secrets(&mut content);

        // Treat a field that `skip_serializing_if` has left out as `None`.
        let mut fields = ser::field_paths(value).map_err(|error| error.refusal(dir))?;
        for path in &fields {
            if !content.contains(path) {
                content.put(path, Content::Missing(0));
            }
        }
        fields.insert(WHOLE.to_owned());
        let serialize = |value: &AnyValue| ser::content(value.downcast_ref::<T>().expect(ONE_TYPE)).ok();
        Ok(Self { content, fields, serialize, past: Mutex::default() })
    }

    pub(crate) fn fields(&self) -> &BTreeSet<String> {
        &self.fields
    }
}

/// Whether `path` is `outer`, or lies below it.
pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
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
