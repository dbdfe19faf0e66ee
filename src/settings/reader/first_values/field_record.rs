//! [`FieldRecord`]: which fields a settings directory has had.
//!
//! The record is a hidden key in the directory itself. So it needs no further permission and no new server,
//! earlier versions ignore it, and a backup or a revert keeps it in step with the values. It is text, with
//! one line per field:
//!
//! ```text
//!   format 1
//!   type shop::Settings
//!   set current 0 /
//!   unset current 0 /banner
//!   set former 0 /legacy
//!   set current 0 /pool
//!   set current 0 /pool/max
//! ```
//! The number is unused, but version 0.5 expects it. An empty value is a record without fields, so an
//! operator can write an empty value to request the first values again.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::node::Node;

/// Name of the key that contains the record.
pub(crate) const FIELD_RECORD_NAME: &str = "_first_values";

const FIRST_LINE: &str = "format 1";
const RECONSTRUCTED_LINE: &str = "reconstructed";
const TYPE_PREFIX: &str = "type ";

/// Stands for a line break in a path. A literal `%` is always `%25` there, so this is not ambiguous.
const LINE_BREAK: &str = "%0A";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FieldRecord {
    /// The fields by their path, such as `/pool/max`.
    pub(crate) fields: BTreeMap<String, RecordedField>,
    /// True if no version has recorded its fields yet, so that it is not known which fields the previous
    /// version has read.
    pub(crate) is_reconstructed: bool,
    /// The names of the Rust types that have started. Empty unless replicas used the directory before it had
    /// a record.
    pub(crate) types: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordedField {
    /// Whether the field has had a value in the store.
    pub(crate) was_set: bool,
    /// Whether the version that has started last reads the field.
    pub(crate) is_current: bool,
}

impl FieldRecord {
    /// Returns the record of `directory`, or `None` if the record is missing, corrupt, or in a later format.
    pub(crate) fn read(directory: &Node) -> Option<Self> {
        let node = directory.child(FIELD_RECORD_NAME).filter(|node| !node.is_dir())?;
        let mut lines = node.text()?.split('\n').filter(|line| !line.trim().is_empty());
        if lines.next().is_some_and(|line| line != FIRST_LINE) {
            return None;
        }

        let mut record = Self::default();
        for line in lines {
            if line == RECONSTRUCTED_LINE {
                record.is_reconstructed = true;
                continue;
            }
            if let Some(name) = line.strip_prefix(TYPE_PREFIX) {
                record.types.insert(name.to_owned());
                continue;
            }

            let (value, rest) = line.split_once(' ')?;
            let (usage, rest) = rest.split_once(' ')?;
            let (_number, path) = rest.split_once(' ').filter(|(_, path)| path.starts_with('/'))?;
            let field = RecordedField { was_set: value != "unset", is_current: usage != "former" };
            record.fields.insert(path.trim_end_matches('/').replace(LINE_BREAK, "\n"), field);
        }
        Some(record)
    }

    /// Whether the record of `directory` is in a later format, which this version must leave alone.
    pub(crate) fn is_in_later_format(directory: &Node) -> bool {
        let first_line = directory.child(FIELD_RECORD_NAME).and_then(|node| node.text()?.lines().next());
        let format = first_line.and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
        format > Some(1)
    }

    /// Returns a record for a directory about whose fields nothing is known.
    pub(crate) fn unknown() -> Self {
        Self { is_reconstructed: true, ..Self::default() }
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = format!("{FIRST_LINE}\n");
        if self.is_reconstructed {
            text += &format!("{RECONSTRUCTED_LINE}\n");
        }
        for name in &self.types {
            text += &format!("{TYPE_PREFIX}{name}\n");
        }
        for (path, field) in &self.fields {
            let value = if field.was_set { "set" } else { "unset" };
            let usage = if field.is_current { "current" } else { "former" };
            let path = if path.is_empty() { "/" } else { path };
            text += &format!("{value} {usage} 0 {}\n", path.replace('\n', LINE_BREAK));
        }
        text
    }

    /// Whether replicas have used the directory before it had a record, as with version 0.4.
    pub(crate) fn is_inherited(&self) -> bool {
        !self.types.is_empty()
    }

    pub(super) fn is_new(&self, path: &str) -> bool {
        !self.fields.contains_key(path)
    }

    pub(super) fn was_set(&self, path: &str) -> bool {
        self.fields.get(path).is_some_and(|field| field.was_set)
    }
}
