//! How a settings record lists the fields that variants have inherited since an
//! [upgrade](crate::settings::live::start::upgrade) from version 0.6.
//!
//! ```text
//!   /_spinney/variants-1                 this record lists its inheritances, in format 1
//!   /_spinney/variants-1/kept/ID         ID is a decimal `FieldId`
//!   /_spinney/variants-1/unknown/ID
//! ```
//! These are hidden directories among the record's values, which earlier versions ignore.

use super::record::SettingsRecord;
use crate::base::model::key::{self, Key};
use crate::settings::layers::merge::MergedLayers;
use crate::settings::layers::variant_change::{FieldId, Inheritance, Inheritances};

const LIST_NAME: &str = "/_spinney/variants-1";

/// Returns the entries with which a settings record lists the inheritances in `merged`.
pub(super) fn record_entries(merged: &MergedLayers) -> Vec<Key> {
    let mut entries = vec![Key::from_canonical(LIST_NAME)];
    let Inheritances::Listed(list) = &merged.stack().rules.inheritances else { return entries };
    for (id, inheritance) in list.iter() {
        let name = match inheritance {
            Inheritance::Kept => "kept",
            Inheritance::Unknown => "unknown",
        };
        entries.push(Key::from_canonical(&format!("{LIST_NAME}/{name}/{id}")));
    }
    entries
}

/// Whether a start would read other values without `record`.
pub(super) fn keeps_inherited_fields(record: &SettingsRecord) -> bool {
    listed_in(record).into_iter().flatten().any(|(_, inheritance)| inheritance == Inheritance::Kept)
}

/// The inverse of [`record_entries`]. Returns `None` for a record of version 0.7 or earlier.
pub(crate) fn listed_in(record: &SettingsRecord) -> Option<Vec<(FieldId, Inheritance)>> {
    record.entries().find(|entry| **entry == LIST_NAME)?;
    let decode = |entry: &Key| {
        let (name, id) = key::below(entry, LIST_NAME)?.split_once('/')?;
        let inheritance = if name == "kept" { Inheritance::Kept } else { Inheritance::Unknown };
        Some((id.parse().ok()?, inheritance))
    };
    Some(record.entries().filter_map(decode).collect())
}
