//! [`FieldRecord`]: which fields a settings directory has had.
//!
//! The record is a hidden key in the directory itself. So it needs no further permission and no new server, earlier
//! versions ignore it, and a backup or a revert keeps it in step with the values. It is text, with one line per field:
//!
//! ```text
//!   format 1
//!   set current /
//!   unset current /banner
//!   set former /legacy
//!   set current /pool
//!   set current /pool/max
//! ```
//! An empty value is a record without fields, with which an operator can ask for the first values again.

use std::collections::BTreeMap;

use crate::base::node::Node;

/// Name of the key that contains the record.
pub(crate) const RECORD_NAME: &str = "_first_values";

const FIRST_LINE: &str = "format 1";

/// Stands for a line break in a path. A literal `%` is always `%25` there, so this is not ambiguous.
const LINE_BREAK: &str = "%0A";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FieldRecord {
    /// The fields by their path, such as `/pool/max`.
    pub(crate) fields: BTreeMap<String, RecordedField>,
    /// True if the directory has no record, so that it is not known which fields the previous version has read.
    pub(crate) is_reconstructed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordedField {
    /// Whether the field has had a value in the store.
    pub(crate) was_set: bool,
    /// Whether the version that has started last reads the field.
    pub(crate) is_current: bool,
}

impl FieldRecord {
    /// Returns the record of `directory`, or `None` if it has none in a known format.
    pub(crate) fn read(directory: &Node) -> Option<Self> {
        let node = directory.child(RECORD_NAME).filter(|node| !node.is_dir())?;
        let mut lines = node.text()?.split_terminator('\n');
        if lines.next().is_some_and(|line| line != FIRST_LINE) {
            return None;
        }

        let mut record = Self::default();
        for line in lines {
            let (value, rest) = line.split_once(' ')?;
            let (usage, path) = rest.split_once(' ')?;
            let field = RecordedField { was_set: value != "unset", is_current: usage != "former" };
            record.fields.insert(path.trim_end_matches('/').replace(LINE_BREAK, "\n"), field);
        }
        Some(record)
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = format!("{FIRST_LINE}\n");
        for (path, field) in &self.fields {
            let value = if field.was_set { "set" } else { "unset" };
            let usage = if field.is_current { "current" } else { "former" };
            let path = if path.is_empty() { "/" } else { path };
            text += &format!("{value} {usage} {}\n", path.replace('\n', LINE_BREAK));
        }
        text
    }

    pub(super) fn is_new(&self, path: &str) -> bool {
        !self.fields.contains_key(path)
    }

    pub(super) fn was_set(&self, path: &str) -> bool {
        self.fields.get(path).is_some_and(|field| field.was_set)
    }
}
